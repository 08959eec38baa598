"""One seed of `kvstore chaos liveness`: rounds of faults in a simulated cluster, beside the probes.

A round injects one or two faults, perhaps during a join or a split. Then it mends them, and waits for the calls.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

from chaos.liveness.offline_probe import start_offline_probe
from chaos.liveness.probes import DATA, TIMEOUT_S, Probes, wait_until
from chaos.liveness.stopwatch import STALL_S, Stopwatch
from kvstore.client.arguments.options import ReplicationMode
from kvstore.core.errors import KvError
from kvstore.faults.catalog import NETWORK_FAULTS, PARTITIONS, PROCESSES
from kvstore.testing import SimCluster

MODES: Final[tuple[ReplicationMode, ...]] = ("leader", "leaderless", "multileader")
SIZES: Final = (3, 3, 3, 9)
ROUNDS: Final = 4
FAULTS: Final = (*PROCESSES, *PARTITIONS, *NETWORK_FAULTS, "client-delay", "client-reset", "lagging-disk", "full-disk")
"""The default. A lost disk takes as long as its data needs, and a wrong clock lengthens leases. A client's connection
is one TCP stream, which breaks but loses no single message; nodes do lose frames while they redial.
"""
FAULT_SECONDS: Final = (0.3, 1, 2, 4, 8, 14)


@dataclass(frozen=True, slots=True, kw_only=True)
class LivenessReport:
    """The result of one seed."""

    seed: int
    mode: str
    nodes: int
    seconds: float
    faults: Counter[str]
    calls: int
    longest_s: float
    """The longest wait after a healing."""
    violations: list[str]

    def __str__(self) -> str:
        verdict = "INVALID" if self.violations else "valid"
        figures = f"{self.faults.total()} faults, {self.calls:,} calls, longest wait {self.longest_s:.1f} s"
        head = f"seed {self.seed}, {self.mode}, {self.nodes} nodes: {verdict}; {figures}"
        return "\n    ".join([head, *self.violations])


class _Run:
    def __init__(self, cluster: SimCluster, mode: ReplicationMode, rng: Random, faults: tuple[str, ...]) -> None:
        self._cluster = cluster
        self._mode = mode
        self._rng = rng
        self._kinds_of_fault = faults
        self.stopwatch = Stopwatch(lambda: cluster.now)
        self._probes = Probes(cluster, mode, rng, self.stopwatch)
        self.faults: Counter[str] = Counter()

    async def play(self, rounds: int) -> None:
        probes = self._probes
        await probes.start()
        if self._mode == "multileader":
            await start_offline_probe(self._cluster, probes)
        await asyncio.sleep(2)

        for number in range(rounds):
            await self._round(number + 1)

        self.stopwatch.on_fault("the last round")
        for task in probes.tasks:
            task.cancel()
        for task in probes.tasks:
            with suppress(asyncio.CancelledError):
                await task  # raises what has ended it early

        await probes.check_effects()
        for kind in sorted(probes.kinds - set(self.stopwatch.completed)):
            self.stopwatch.report(kind, "has never succeeded")

    async def _round(self, number: int) -> None:
        rng = self._rng
        cluster = self._cluster
        names = sorted(set(rng.choices(self._kinds_of_fault, k=rng.choice((1, 1, 2)))))
        seconds = rng.choice(FAULT_SECONDS)
        change = rng.choice(("", "", "", "", "join", "" if self._mode == "leader" else "split"))
        beside = f" beside a {change}" if change else ""
        self.stopwatch.on_fault(f"round {number} ({' and '.join(names)} for {seconds} s{beside})")

        if change:
            self._probes.tasks.append(asyncio.create_task(self._change_cluster(change)))
            await asyncio.sleep(rng.uniform(0, 3))
        for name in names:
            cluster.inject(name)
        self.faults.update(names)
        await asyncio.sleep(seconds)

        # A node that is still stopping, or about to crash at a failpoint, needs a second start.
        cluster.mend()
        await asyncio.sleep(0.25)
        cluster.mend()
        self.stopwatch.on_healed()

        # The first seconds show the stalls, and the later ones the errors that last.
        gives_up_at = cluster.now + 2 * TIMEOUT_S
        await asyncio.sleep(STALL_S + 2)
        await wait_until(lambda: self.stopwatch.is_recovered or cluster.now > gives_up_at)

    async def _change_cluster(self, change: str) -> None:
        db = self._cluster.async_client(timeout=TIMEOUT_S)
        with suppress(KvError):  # the fault may prevent it
            if change == "split":
                await db.splits.start(DATA, 2 * (await db.describe_keyspace(DATA)).partitions)
            else:
                self._cluster.add_node()
                await asyncio.sleep(2)
                await db.cluster.commit()


def run_liveness_seed(
    seed: int, *, nodes: int = 0, rounds: int = ROUNDS, faults: tuple[str, ...] = FAULTS
) -> LivenessReport:
    """Run a seed. Consecutive seeds take turns in the modes and, unless `nodes` is given, in the sizes."""
    mode = MODES[seed % len(MODES)]
    nodes = nodes or SIZES[seed % len(SIZES)]
    with SimCluster(nodes, seed=f"liveness {seed}") as cluster:
        run = _Run(cluster, mode, Random(f"liveness {seed}"), faults)
        cluster.run(run.play(rounds), patience=3_600)
        return LivenessReport(
            seed=seed,
            mode=mode,
            nodes=nodes,
            seconds=cluster.now,
            faults=run.faults,
            calls=run.stopwatch.completed.total(),
            longest_s=run.stopwatch.longest_s,
            violations=list(run.stopwatch.violations.values()),
        )
