"""One seed of `kvstore chaos month`: rounds of load and faults in one simulated cluster.

Heartbeats make a simulated second cost some hundredths of a real one. So the nodes run only for some seconds of each
round, and the rest is skipped: all clocks advance, as if every machine were suspended. Work that is due by a clock
happens in the next round. What grows with the number of heartbeats grows only in the seconds that are stepped.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from chaos.month.census import Figure, count_objects, count_rows, find_actors
from chaos.month.growth import Trend, trends_of
from chaos.month.load import Load
from chaos.runner.sim_cluster import SimTestbed
from kvstore.core.ids import NodeId
from kvstore.faults import Crash, Fault, FullDisk, Heal, Stop, WipeDisk, isolated
from kvstore.faults.units import SECOND
from kvstore.node.config import KIB, LeaderlessConfig, MultileaderConfig, RaftConfig, StorageConfig
from kvstore.sim.cluster import SimSettings, Simulator

DAY_S: Final = 86_400
DAYS: Final = 30
WARM_UP_DAYS: Final = 9
"""These are not judged, because a client is remembered for a week after its last write."""
ROUNDS_MIN: Final = 15
"""With fewer, a period has too few samples for a median."""
NODES: Final = 4
STEADY_NODES: Final = (NodeId("n1"), NodeId("n2"))
"""Their processes run for the whole month, so their memory is measured."""
AFTER_LOAD_S: Final = 1.0
QUIET_FROM_S: Final = 57
QUIET_S: Final = 6.0
"""The nodes run again from this second of a round on, and for this long. A skip causes elections, in which the work
that is due every minute can fail. So its next attempt must fall into a calm time.
"""
FAULTS: Final = 12
FAULT_SHARE_MAX: Final = 0.1
"""A run has about that many faults, or they begin in this share of its rounds if that is less."""
FAULT_ROUNDS: Final = (1, 1, 2, 4)


@dataclass(frozen=True, slots=True, kw_only=True)
class MonthReport:
    """The result of one seed."""

    seed: int
    stepped_s: float
    skipped_s: float
    faults: Counter[str]
    done: Counter[str]
    failed: Counter[str]
    trends: list[Trend]

    @property
    def violations(self) -> list[str]:
        growing = [f"keeps growing: {trend}" for trend in self.trends if trend.keeps_growing]
        # A load that fails leaves nothing behind, and so would prove nothing.
        failing = [f"mostly fails: {kind}" for kind, count in self.failed.items() if count > self.done[kind]]
        return growing + failing

    def __str__(self) -> str:
        verdict = "INVALID" if self.violations else "valid"
        time = f"{self.stepped_s:,.0f} s stepped and {self.skipped_s:,.0f} s skipped"
        faults = ", ".join(f"{count} {name}" for name, count in sorted(self.faults.items())) or "no faults"
        work = f"{self.done.total():,} pieces of work, {self.failed.total():,} failed"
        head = f"seed {self.seed}: {verdict}; {len(self.trends)} figures; {time}; {work}; {faults}"
        return "\n    ".join([head, *self.violations])


def _settings(seed: int) -> SimSettings:
    """Return default settings, except for the logs: light load would need years to reach their default limits."""
    return SimSettings(
        seed=f"month {seed}",
        nodes=NODES,
        raft=RaftConfig(log_entries_max=16),
        storage=StorageConfig(archive_age_s_max=2 * DAY_S),
        leaderless=LeaderlessConfig(log_bytes_max=4 * KIB),
        multileader=MultileaderConfig(log_bytes_max=4 * KIB),
    )


class _Month:
    def __init__(self, testbed: SimTestbed, on_line: Callable[[str], None]) -> None:
        self._testbed = testbed
        self._cluster = testbed.cluster
        self._on_line = on_line
        self._rng = self._cluster.streams.stream("faults")
        self._fault_ends_in: int | None = None
        """The round that heals the present fault."""
        self.load = Load(testbed)
        self.faults: Counter[str] = Counter()
        self.samples: list[Counter[Figure]] = []
        self.skipped_s = 0.0

    async def run(self, rounds: int) -> None:
        await self._testbed.wait_ready()
        await self.load.set_up()

        for number in range(rounds):
            began_s = self._testbed.now()
            await self._change_faults(number, min(FAULTS / rounds, FAULT_SHARE_MAX))
            await self.load.play_round(number)
            await asyncio.sleep(AFTER_LOAD_S)
            self._skip_to(began_s + QUIET_FROM_S)
            await asyncio.sleep(QUIET_S)

            day = self._testbed.now() / DAY_S
            self._on_line(f"day {day:.2f}: {self.load.done.total()} pieces of work, {self.load.failed.total()} failed")
            if day >= WARM_UP_DAYS:
                self.samples.append(self._measure())
            self._skip_to((number + 1) * DAYS * DAY_S / rounds)

    def _skip_to(self, second: float) -> None:
        duration = max(0, round(second * SECOND) - self._cluster.now)
        self._cluster.scheduler.skip(duration)
        self.skipped_s += duration / SECOND

    async def _change_faults(self, number: int, probability: float) -> None:
        if number == self._fault_ends_in:
            self._fault_ends_in = None
            self._cluster.inject(Heal())
            await self._testbed.wait_ready()
        elif self._fault_ends_in is None and self._rng.random() < probability:
            self._fault_ends_in = number + self._rng.choice(FAULT_ROUNDS)
            name, fault = self._draw_fault()
            self.faults[name] += 1
            self._on_line(f"until round {self._fault_ends_in}: {fault}")
            self._cluster.inject(fault)

    def _draw_fault(self) -> tuple[str, Fault]:
        names = self._cluster.names
        victim = self._rng.choice([name for name in names if name not in STEADY_NODES])
        faults: dict[str, Fault] = {
            "kill": Crash((victim,)),
            "stop": Stop(victim),
            "wipe": WipeDisk(victim),
            "full-disk": FullDisk(victim),
            "isolate": isolated(self._rng.choice(names), names),
        }
        return self._rng.choice(list(faults.items()))

    def _measure(self) -> Counter[Figure]:
        machines = self._cluster.machines
        sample = count_rows(machines.values())
        nodes = [node for name in STEADY_NODES if (node := machines[name].node) is not None]
        sample += count_objects("nodes", nodes, find_actors(nodes))
        sample += count_objects("client", (self.load.client,))
        sample[Figure("client", "tasks", "items")] = len(asyncio.all_tasks())
        return sample


def run_month(seed: int, rounds: int, on_line: Callable[[str], None] | None = None) -> MonthReport:
    """Run a seed with this many rounds. `on_line` receives a line for each round and each fault."""
    cluster = Simulator(_settings(seed))
    cluster.start()
    testbed = SimTestbed(cluster)
    try:
        month = _Month(testbed, on_line or (lambda line: None))
        testbed.run(month.run(rounds), inf)
    finally:
        testbed.close()

    return MonthReport(
        seed=seed,
        stepped_s=cluster.now / SECOND - month.skipped_s,
        skipped_s=month.skipped_s,
        faults=month.faults,
        done=month.load.done,
        failed=month.load.failed,
        trends=trends_of(month.samples),
    )
