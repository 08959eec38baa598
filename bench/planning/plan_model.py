"""The path of a put as a queueing network, and the latency that it predicts.

    client ──▶ leader ──▶ its disk ──────────────────────────┬──▶ leader, at the quorum ──▶ client
                     └──▶ follower ──▶ its disk ──▶ follower ─┘

A process pays an equal share of its cost for each arrow that leads to it.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import count, takewhile
from random import Random
from typing import NamedTuple

from bench.harness.arrivals import poisson_times
from bench.planning.plan_costs import Cost, System
from bench.planning.plan_measurements import Calibration
from bench.planning.queueing import CORES, DEVICES, Server, Source, simulate
from kvstore.benchmark.latencies import Latencies
from kvstore.client.rpc.connection import GATHER_FROM, GATHER_S_MAX

PUTS_MIN, SECONDS_MIN = 1_000, 2.0
"""The length of a simulation."""
LONE_PUTS = 200
VARIATIONS = (0.1, 0.3, 0.6, 1.0, 1.5)


class Prediction(NamedTuple):
    p50_ms: float
    p99_ms: float


@dataclass(slots=True)
class Connection:
    """The puts of the client for one leader. They are gathered by the rule of `kvstore.client.rpc.connection`."""

    queued: list[float] = field(default_factory=list)
    """The times at which they were due."""
    queued_since: float = 0.0
    unanswered: int = 0

    def should_send(self, now: float) -> bool:
        gathers = self.unanswered >= GATHER_FROM and len(self.queued) < self.unanswered
        return bool(self.queued) and (not gathers or now - self.queued_since >= GATHER_S_MAX * 1e6)


class Network:
    """The servers of a system, and the puts that pass through them. Times are microseconds."""

    def __init__(self, system: System, times: Sequence[float]) -> None:
        self._system, self._random = system, Random(0)
        self._client = Source(times, Cost(system.wake_up_us, system.client.per_op_us / 2), self._on_due)
        self._loops, self._threads, self._disks = (
            [Server(station, system.variation) for _ in range(system.nodes)] for station in (CORES, CORES, DEVICES)
        )
        self._connections = [Connection() for _ in range(system.leaders)]
        self._client_step = system.client.times(1 / 2)
        self._leader_step = system.leader.times(1 / (1 + system.replicas))
        self._follower_step = system.follower.times(1 / 2)
        self._latencies = Latencies()

    def run(self) -> Latencies:
        """Return the latencies of all puts."""
        simulate([self._client, *self._loops, *self._threads, *self._disks], self._system.cores)
        return self._latencies

    def _on_due(self, times: Sequence[float]) -> None:
        for due in times:
            connection = self._random.choice(self._connections)
            if not connection.queued:
                connection.queued_since = self._client.now
            connection.queued.append(due)
        self._send()

    def _send(self) -> None:
        for leader, connection in enumerate(self._connections):
            if connection.should_send(self._client.now):
                batch, connection.queued = connection.queued, []
                connection.unanswered += len(batch)
                self._client.submit(f"send {leader}", self._client_step, 0, partial(self._accept, leader, batch))

    def _accept(self, leader: int, batch: list[float]) -> None:
        self._loops[leader].submit("accept", self._leader_step, len(batch), partial(self._replicate, leader, batch))

    def _replicate(self, leader: int, batch: list[float]) -> None:
        ops, acknowledgements = len(batch), count(1)

        def on_acknowledged() -> None:
            if next(acknowledgements) == self._system.quorum:
                self._client.submit(f"reply {leader}", self._client_step, ops, partial(self._on_reply, leader, batch))

        def acknowledge(node: int) -> None:
            self._loops[leader].submit(f"acknowledged {node}", self._leader_step, ops, on_acknowledged)

        self._write(leader, ops, partial(acknowledge, leader))
        for offset in range(1, self._system.replicas):
            follower = (leader + offset) % self._system.nodes
            self._follow(follower, leader, ops, partial(acknowledge, follower))

    def _follow(self, node: int, leader: int, ops: int, then: Callable[[], None]) -> None:
        submit, cost = self._loops[node].submit, self._follower_step
        on_written = partial(submit, f"written {leader}", cost, ops, then)
        submit(f"append {leader}", cost, ops, partial(self._write, node, ops, on_written))

    def _write(self, node: int, ops: int, then: Callable[[], None]) -> None:
        self._disks[node].submit("write", self._system.fsync, ops, then)
        self._threads[node].submit("write", self._system.threads, ops)

    def _on_reply(self, leader: int, batch: list[float]) -> None:
        self._connections[leader].unanswered -= len(batch)
        ended = self._client.now + self._system.delay_us
        for due in batch:
            self._latencies.add(round(ended - due))
        self._send()


@cache
def predict(system: System, rate: float) -> Prediction:
    """Return the latency of puts that arrive as a Poisson process."""
    end_ns = max(SECONDS_MIN, PUTS_MIN / rate) * 1e9
    times = [due / 1e3 for due in takewhile(lambda due: due < end_ns, poisson_times(rate, 0, seed=0))]
    latencies = Network(system, times).run()
    return Prediction(latencies.percentile(0.5) / 1e3, latencies.percentile(0.99) / 1e3)


def lone_puts(system: System) -> Latencies:
    """Return the latencies of puts that are ten seconds apart."""
    return Network(system, [number * 1e7 for number in range(LONE_PUTS)]).run()


def tuned(system: System, lone: Calibration) -> System:
    """Return the system with the variation and the delay that come closest to the calibration run of single puts."""
    runs = {variation: lone_puts(replace(system, variation=variation, wake_up_us=0.0)) for variation in VARIATIONS}
    spread_us = lone.p90_us - lone.p50_us
    variation = min(runs, key=lambda tried: abs(runs[tried].percentile(0.9) - runs[tried].percentile(0.5) - spread_us))
    return replace(system, variation=variation, delay_us=max(0.0, lone.p50_us - runs[variation].percentile(0.5)))
