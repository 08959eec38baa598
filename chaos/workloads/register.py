"""Registers: get, put, delete and compare-and-set on a few shared keys. The history must be linearizable.

Keys are written alone, in batches that are not atomic (`many`), or in pairs: both keys of a pair always have the same
value, since only atomic batches write them. Reads that may be stale, and writes that only the leader acknowledges, are
not in the history; the simulator checks their receipts.

Each key is replaced by a new one after some hundred operations, so that its history stays short enough for the search,
however long the run.

The expiry of a value is recorded as an operation, too: a compare-and-set that replaces the value by nothing. Its
outcome is unknown, because clients do not know whether and when it happens.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import count
from typing import Any, Final, NamedTuple

from chaos.checkers.linearizable import check
from chaos.checkers.verdict import Checked, verdict_of
from chaos.history import Operation
from chaos.models.register import RegisterModel
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient, Request
from chaos.workloads.atomic_pairs import PARTITIONS_MAX
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig, check_readable, read_back
from kvstore.client.values.records import Record
from kvstore.clocks.versions import Version
from kvstore.core.errors import KvError, PreconditionFailed
from kvstore.partitioning.hashing import partition_of
from kvstore.sim.scheduler import happens

KEYS: Final = 6
TURNS_MAX: Final = 600
"""Approximate number of operations on each key."""
BATCH_MAX: Final = 3
EXPIRY_PROCESS: Final = "expiry of"
"""Begins the name of the process to which the expiry of a value belongs in the history."""
STALENESS_S: Final = (None, 0.1, 1.0, 10.0)
"""Limits of follower reads to draw from."""


class ObservedRegister(NamedTuple):
    """What a client knows of a key: from a read, or from its own acknowledged write."""

    value: str | None = None
    version: Version | None = None


ABSENT: Final = ObservedRegister()


class RegisterWrite(NamedTuple):
    """A write. A compare-and-set expects what its client saw last, so that it sometimes succeeds."""

    kind: str
    key: str
    value: str | None = None
    ttl_ms: int = 0
    seen: ObservedRegister = ABSENT

    @property
    def request(self) -> Request:
        return Request(self.kind, self.key, (self.seen.value, self.value) if self.kind == "cas" else self.value)

    @property
    def options(self) -> dict[str, Any]:
        """Return the options of the put."""
        ttl = self.ttl_ms / 1000 if self.ttl_ms else None
        if self.kind != "cas":
            return {"ttl": ttl}
        return {"ttl": ttl, "if_version": self.seen.version, "if_absent": self.seen.version is None}


class Registers(Workload):
    """Registers of mode leader."""

    name = "register"
    about = "get, put, delete and compare-and-set on a few keys: linearizable"
    modes = (LEADER,)
    read_only_clients = 2
    mix = (("get", 5), ("put", 4), ("cas", 3), ("delete", 1))

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._turns = self._written = 0
        self._all_keys: list[str] = []
        self._seen: dict[tuple[str, str], ObservedRegister] = {}
        self._pairs_read = 0
        self._torn_pairs: list[str] = []
        self._draw_new_keys()

    def _draw_new_keys(self) -> None:
        first = len(self._all_keys)
        profile = self.config.profile
        self.keys = [self.key_name("r", number) for number in range(first, first + (profile.keys or KEYS))]
        self.pairs = [self._pair(f"p{first}.{number}") for number in range(profile.pairs)]
        self._all_keys += [*self.keys, *(key for pair in self.pairs for key in pair)]

    def _pair(self, name: str) -> tuple[str, str]:
        """Return two keys of one partition, which no split of the run separates."""
        if self.config.profile.tags:
            return f"{{{name}}}.a", f"{{{name}}}.b"
        one = f"{name}.a"
        others = (f"{name}.b{number}" for number in count())
        return one, next(other for other in others if self._partition_of(other) == self._partition_of(one))

    def _partition_of(self, key: str) -> int:
        return partition_of(key.encode(), max(PARTITIONS_MAX, self.partitions), hash_tags=False)

    async def turn(self, me: RecordingClient) -> None:
        self._turns += 1
        if self._turns % ((self.config.profile.keys or KEYS) * TURNS_MAX) == 0:
            self._draw_new_keys()

        kind = self.draw_kind(me)
        key = me.rng.choice(self.keys)
        if me.is_read_only:
            kind = "pair read" if self.pairs and me.rng.random() < 0.25 else "get"

        match kind:
            case "get":
                await self._get(me, key)
            case "pair read":
                await self._get_pair(me)
            case "follower read" | "leader read":
                await self._read_stale(me, kind, key)
            case "weak put":
                await me.try_unrecorded(kind, me.db.write(f"u{me.rng.randrange(2)}", b"weak", acks="leader"))
            case "pair":
                await self._write_pair(me)
            case "many":
                keys = me.rng.sample(self.keys, min(len(self.keys), BATCH_MAX))  # their calls may span partitions
                if me.rng.random() < 0.7:
                    await self._write_many(me, keys)
                else:
                    await self._get_many(me, keys)
            case _:
                change = self._change(me, kind, key)
                await me.call(*change.request, self._send(me, change))

    # --- reads --------------------------------------------------------------------------------------------------------

    async def _get(self, me: RecordingClient, key: str) -> CallResult | None:
        return await me.call("get", key, None, self._read(me, key))

    async def _read(self, me: RecordingClient, key: str) -> CallResult:
        record = await me.db.read(key)
        return CallResult(self._remember(me, key, record).value, record.receipt)

    async def _get_pair(self, me: RecordingClient) -> None:
        pair = me.rng.choice(self.pairs)
        answers = await self._get_many(me, pair)
        values = [answer.output for answer in answers if answer is not None]
        self._pairs_read += len(values) > 1
        if len(set(values)) > 1:
            self._torn_pairs.append(f"{me.name} found {values} under {pair}")

    async def _get_many(self, me: RecordingClient, keys: Sequence[str]) -> Sequence[CallResult | None]:
        async def read() -> Sequence[CallResult]:
            records = await me.db.read_many(keys)
            return [CallResult(self._remember(me, key, records[key]).value) for key in keys]

        return await me.call_many([Request("get", key, None) for key in keys], read())

    async def _read_stale(self, me: RecordingClient, kind: str, key: str) -> None:
        if kind == "follower read":
            reading = me.db.read(key, consistency="follower", max_staleness=me.rng.choice(STALENESS_S))
        else:
            reading = me.db.read(key, consistency="leader")
        record = await me.try_unrecorded(kind, reading)
        if record is not None:
            self._remember(me, key, record)

    def _remember(self, me: RecordingClient, key: str, record: Record[bytes]) -> ObservedRegister:
        value = record.value
        seen = ObservedRegister(
            None if value is None else self.decoded(value), record.version if record.exists else None
        )
        self._seen[me.name, key] = seen
        return seen

    # --- writes -------------------------------------------------------------------------------------------------------

    def _change(
        self, me: RecordingClient, kind: str, key: str, value: str | None = None, ttl_ms: int | None = None
    ) -> RegisterWrite:
        """Return a write. Without a `value` it writes a new one; every value is unique in the run."""
        if kind == "delete":
            return RegisterWrite(kind, key)
        ttl_ms = self.draw_ttl_ms(me) if ttl_ms is None else ttl_ms
        change = RegisterWrite(kind, key, value or self._new_value(me), ttl_ms, self._seen.get((me.name, key), ABSENT))
        if ttl_ms:
            me.calls.history.invoke(
                f"{EXPIRY_PROCESS} {change.value}", "cas", key, (change.value, None), me.calls.now()
            )
        return change

    def _new_value(self, me: RecordingClient) -> str:
        self._written += 1
        return f"{me.name}.{self._written}"

    def _acks(self, me: RecordingClient) -> str | None:
        return "all" if happens(me.rng, self.config.profile.acks_all_per_mille) else None

    async def _send(self, me: RecordingClient, change: RegisterWrite) -> CallResult:
        try:
            if change.value is None:
                written = await me.db.erase(change.key, acks=self._acks(me))
            else:
                value = self.encoded(change.value)
                written = await me.db.write(change.key, value, acks=self._acks(me), **change.options)
        except PreconditionFailed:
            return self._refused(me, change)
        return self._written_answer(me, change, written.version)._replace(receipt=written.receipt)

    def _refused(self, me: RecordingClient, change: RegisterWrite) -> CallResult:
        """Return the answer to a compare-and-set that found another value."""
        self._seen.pop((me.name, change.key), None)
        return CallResult(False)

    def _written_answer(self, me: RecordingClient, change: RegisterWrite, version: Version | None) -> CallResult:
        self._seen[me.name, change.key] = ABSENT if change.value is None else ObservedRegister(change.value, version)
        return CallResult(True if change.kind == "cas" else None)

    async def _write_pair(self, me: RecordingClient) -> None:
        """Write the same value to both keys of a pair, atomically; sometimes only if both are unchanged."""
        pair = me.rng.choice(self.pairs)
        kind = me.rng.choice(("put", "put", "cas", "delete"))
        value = self._new_value(me)
        ttl_ms = self.draw_ttl_ms(me)
        changes = [self._change(me, kind, key, value, ttl_ms) for key in pair]
        await me.call_many([change.request for change in changes], self._send_batch(me, changes, atomic=True))

    async def _write_many(self, me: RecordingClient, keys: Sequence[str]) -> None:
        """Write several keys in a batch that is not atomic. Batches of plain puts take a path of their own."""
        if me.rng.random() < 0.4:
            changes = [self._change(me, "put", key, ttl_ms=0) for key in keys]
        else:
            changes = [self._change(me, me.rng.choice(("put", "delete", "cas")), key) for key in keys]
        await me.call_many([change.request for change in changes], self._send_batch(me, changes, atomic=False))

    async def _send_batch(
        self, me: RecordingClient, changes: Sequence[RegisterWrite], *, atomic: bool
    ) -> Sequence[CallResult | KvError]:
        batch = me.db.batch(atomic=atomic, acks=self._acks(me))
        for change in changes:
            if change.value is None:
                batch.delete(change.key)
            else:
                batch.put(change.key, self.encoded(change.value), **change.options)

        failure = None
        try:
            await batch.send()
        except KvError as error:
            failure = error

        # A write without a result of its own ends with the error of the whole batch.
        ends: list[CallResult | KvError] = []
        for change in changes:
            refusal = batch.failed.get(change.key, failure)
            if change.key in batch.versions:
                ends.append(self._written_answer(me, change, batch.versions[change.key]))
            elif isinstance(refusal, PreconditionFailed):
                ends.append(self._refused(me, change))
            else:
                assert refusal is not None, "the batch raises if a write has neither a version nor an error"
                ends.append(refusal)
        return ends

    # --- checks -------------------------------------------------------------------------------------------------------

    async def finish(self, me: RecordingClient) -> None:
        await read_back(me, self._all_keys, self._get)

    def looked_up_output(self, operation: Operation, written: bool) -> Hashable:
        return written if operation.kind == "cas" else None

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        yield from check_readable(history)
        if self.config.profile.pairs:
            pairs = verdict_of(tuple(self._torn_pairs), checked=Checked(self._pairs_read, "read"))
            yield CheckResult(check="batches are atomic", verdict=pairs)
        yield CheckResult(check="linearizable", verdict=check(history, RegisterModel(), out_of_time=out_of_time))
