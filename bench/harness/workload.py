"""The load on a store and its result: the same for every store.

A load generator is a process. It takes a `LoadPlan` in JSON as its only argument, and prints a `LoadResult` in JSON as
its only line of output.
"""

import json
import os
import random
import time
from bisect import bisect
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from itertools import accumulate

from bench.harness.processes import MachineCpu, cpu_seconds, machine_cpu
from kvstore.benchmark.latencies import Latencies

OPS = ("put", "get", "mixed", "batch", "rmw")
"""Operations for every store; `rmw` reads a key and writes another value, if the key has not changed meanwhile."""
TRANSACTIONS = ("rmw", "transfer", "transfer-apart", "read-two")
"""Transactions of kvstore in leader mode (`kvstore_transactions.py`)."""
KEY_COUNT_DEFAULT = 100_000
VALUE_BYTES = 100
BATCH_PUTS = 100
_POOL_BYTES = 1 << 16

Operation = tuple[bytes, bytes | None]
"""A key and the value to write; None for a get."""


class LoadFailed(Exception):
    """The load cannot continue, or its result would be wrong."""


def key_of(number: int) -> bytes:
    """Return the key with this number. It has 16 bytes."""
    return b"key:%012d" % number


def as_loaded(key: bytes, found: bytes | None) -> bytes:
    """Return the value that a get found. Raises LoadFailed if it does not have the size of all values."""
    if found is None or len(found) != VALUE_BYTES:
        raise LoadFailed(f"{key!r} was loaded with {VALUE_BYTES} bytes, a get found {found!r}")
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadPlan:
    """The complete description of one load, for a generator process."""

    endpoints: tuple[str, ...]
    """`host:port` of every node, the preferred one first."""
    op: str
    outstanding: int
    seconds: float
    """The measured window. 0 loads the keys and measures nothing."""
    warmup_s: float = 1.5
    key_count: int = KEY_COUNT_DEFAULT
    preload: bool = True
    node_pids: tuple[int, ...] = ()
    """The processes whose CPU is measured at both ends of the window."""
    connections: int = 1
    """TCP connections of the etcd generator: with one, etcd answers more calls per write and is fastest. The kvstore
    client chooses its own number.
    """
    pipeline: int = 1
    """Calls that the Valkey generator sends together on one connection, with one WAITAOF for their writes."""
    partitions: int = 0
    """Partitions of the kvstore keyspace; 0: the cluster's default."""
    settings: dict[str, str | int] = field(default_factory=dict)
    """Settings of the kvstore keyspace, as `create_keyspace` takes them; other stores have none."""
    keyspace: str = ""
    """The name of the kvstore keyspace; empty: the usual one."""
    strategy: str = ""
    """The strategy of kvstore's transactions; empty: that of the keyspace."""
    skew: float = 0.0
    """The exponent of the zipfian distribution of keys; 0: uniform."""
    rate: float = 0.0
    """Calls per second of kvstore's generator in an open loop, `outstanding` at most in progress; 0: a closed loop."""
    seed: int = 1

    def __post_init__(self) -> None:
        ops = dict.fromkeys((*OPS, *TRANSACTIONS))
        if self.op not in ops:
            raise ValueError(f"op is one of {', '.join(ops)}, not {self.op!r}")
        if self.outstanding < 1 or self.connections < 1 or self.pipeline < 1:
            raise ValueError("outstanding, connections and pipeline are at least 1")
        if self.key_count < (BATCH_PUTS if self.op == "batch" else 1):
            raise ValueError(f"expected at least one key, and {BATCH_PUTS} for batches, whose keys are distinct")
        if self.op in ("transfer-apart", "read-two") and self.partitions == 1:
            raise ValueError(f"{self.op} needs at least two partitions")
        if not self.endpoints:
            raise ValueError("expected at least one endpoint")

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> "LoadPlan":
        values = json.loads(text)
        return cls(**{**values, "endpoints": tuple(values["endpoints"]), "node_pids": tuple(values["node_pids"])})


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadResult:
    """The result for the window. A batch of 100 puts is one call and 100 ops; latency is per call."""

    ops: int
    calls: int
    errors: int
    seconds: float
    p50_us: int
    p99_us: int
    p999_us: int
    cpu_seconds: float
    """User and system time of the generator itself."""
    node_cpu_seconds: float
    """User and system time of all nodes."""
    other_cpu_share: float
    """CPU used by all other processes, 0 to 1 of the machine, including time stolen by the hypervisor."""
    first_error: str = ""
    conflicts: int = 0
    """How often a transaction was repeated because of a conflict."""

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> "LoadResult":
        return cls(**json.loads(text))


class OperationSource:
    """Keys, values and operations, drawn from a seed: uniform over the keys, with incompressible values.

    With a `skew` the first key is the most frequent one, and the n-th is drawn n**skew times less often.
    """

    def __init__(self, op: str, key_count: int, seed: int, skew: float = 0.0) -> None:
        self._op = op
        self._draw = random.Random(seed).random
        self._keys = [key_of(number) for number in range(key_count)]
        self._pool = random.Random(seed).randbytes(_POOL_BYTES)
        self._shares = list(accumulate(rank**-skew for rank in range(1, key_count + 1))) if skew else []

    def key(self) -> bytes:
        """Draw a key of 16 bytes."""
        keys, shares = self._keys, self._shares
        if shares:
            return keys[bisect(shares, self._draw() * shares[-1], hi=len(shares) - 1)]
        return keys[int(self._draw() * len(keys))]

    def value(self) -> bytes:
        """Draw a value of 100 bytes."""
        start = int(self._draw() * (_POOL_BYTES - VALUE_BYTES))
        return self._pool[start : start + VALUE_BYTES]

    def operations(self) -> Iterator[Operation]:
        """Yield single operations without end: only puts, only gets, or for `mixed` either with equal probability."""
        put_share = {"put": 1.0, "rmw": 1.0, "get": 0.0, "mixed": 0.5}[self._op]
        draw = self._draw
        while True:
            yield self.key(), (self.value() if draw() < put_share else None)

    def batches(self) -> Iterator[dict[bytes, bytes]]:
        """Yield batches of 100 puts to distinct keys, without end."""
        while True:
            batch: dict[bytes, bytes] = {}
            while len(batch) < BATCH_PUTS:
                batch[self.key()] = self.value()
            yield batch

    def every_key(self) -> Iterator[dict[bytes, bytes]]:
        """Yield all keys once, in batches, to load a store."""
        for start in range(0, len(self._keys), BATCH_PUTS):
            yield {key: self.value() for key in self._keys[start : start + BATCH_PUTS]}


class FailureCounter:
    """Counts failed calls. It has no window, which is enough for loading keys."""

    def __init__(self) -> None:
        self.errors = 0
        self.first_error = ""

    def advance(self, now: int) -> None:
        """Record the current time; called whenever the generator reads its clock."""

    def ended(self, latency_ns: int) -> None:
        """Record a successful call."""

    def conflicted(self) -> None:
        """Record a conflict, after which a transaction is repeated."""

    def failed(self, why: str) -> None:
        """Record a call that failed or got no response."""
        self.errors += 1
        self.first_error = self.first_error or why


class MeasuredWindow(FailureCounter):
    """The measured window of a load: begins after the warm-up, lasts `seconds`, samples CPU at both ends.

    The generator calls `begin` with the first request, `advance` whenever it reads its clock, and `ended` or `failed`
    for each call. Clock readings are nanoseconds of `time.perf_counter_ns`.
    """

    def __init__(self, plan: LoadPlan) -> None:
        super().__init__()
        self._plan = plan
        self._ops_per_call = BATCH_PUTS if plan.op == "batch" else 1
        self._latencies = Latencies()
        self._conflicts = 0
        self._opens_at = self._closes_at = 0
        self._opened: CpuSample | None = None
        self._closed: CpuSample | None = None
        self.over = False
        self.recording = False

    def begin(self, now: int) -> None:
        self._opens_at = now + int(self._plan.warmup_s * 1e9)
        self._closes_at = self._opens_at + int(self._plan.seconds * 1e9)

    def advance(self, now: int) -> None:
        """Open or close the window if it is time."""
        if self.over or now < self._opens_at:
            return
        if self._opened is None:
            self._opened = CpuSample.taken(self._plan.node_pids)
            self.recording = True
        elif now >= self._closes_at:
            self._closed = CpuSample.taken(self._plan.node_pids)
            self.recording, self.over = False, True

    def ended(self, latency_ns: int) -> None:
        """Count the call if the window is open. Failures count from `begin` to the end of the drain."""
        if self.recording:
            self._latencies.add(latency_ns // 1_000)

    def conflicted(self) -> None:
        """Count the conflict if the window is open."""
        self._conflicts += self.recording

    def result(self) -> LoadResult:
        if self._opened is None or self._closed is None:
            raise RuntimeError("the window never closed, so there is nothing to report")
        calls, seen = len(self._latencies), self._latencies
        spent = self._closed.since(self._opened)
        return LoadResult(
            ops=calls * self._ops_per_call,
            calls=calls,
            errors=self.errors,
            seconds=round(spent.at, 4),
            p50_us=seen.percentile(0.5),
            p99_us=seen.percentile(0.99),
            p999_us=seen.percentile(0.999),
            cpu_seconds=round(spent.own_cpu_s, 4),
            node_cpu_seconds=round(spent.nodes_cpu_s, 4),
            other_cpu_share=round(spent.other_share(), 4),
            first_error=self.first_error,
            conflicts=self._conflicts,
        )


@dataclass(frozen=True, slots=True)
class CpuSample:
    """Clock and CPU readings at one instant, or their increase between two."""

    at: float
    own_cpu_s: float
    nodes_cpu_s: float
    machine: MachineCpu

    @classmethod
    def taken(cls, node_pids: tuple[int, ...]) -> "CpuSample":
        return cls(time.perf_counter(), time.process_time(), cpu_seconds(node_pids), machine_cpu())

    def since(self, start: "CpuSample") -> "CpuSample":
        machine = self.machine.since(start.machine)
        return CpuSample(
            self.at - start.at, self.own_cpu_s - start.own_cpu_s, self.nodes_cpu_s - start.nodes_cpu_s, machine
        )

    def other_share(self) -> float:
        others = self.machine.busy_s + self.machine.stolen_s - self.own_cpu_s - self.nodes_cpu_s
        return max(0.0, others / (self.at * (os.cpu_count() or 1)))
