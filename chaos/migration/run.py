"""One seed of `kvstore chaos migration`: today's nodes start from old disks, and migrate them under faults."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

import msgspec

from chaos.migration.faults import MigrationNemesis, StepTrigger
from chaos.migration.load import Load
from chaos.migration.records import OldCluster, OldDisk
from chaos.migration.verdict import unfinished_work, wrong_data, wrong_service
from chaos.migration.writer import Writer
from chaos.runner.sim_cluster import SimTestbed
from kvstore.core.errors import KvError
from kvstore.core.ids import Incarnation, NodeId
from kvstore.faults import Crash, Heal, WipeDisk
from kvstore.faults.units import SECOND
from kvstore.partitioning.member_list import MemberList
from kvstore.sim.cluster import SimSettings, Simulator
from kvstore.sim.machine import DiskCopy, Machine, NodeFailed
from kvstore.sim.scheduler import Trace
from kvstore.storage.engine import DiskBatch
from kvstore.storage.memory_engine import MemoryEngine

OLD_LEVELS: Final = range(1, 9)
LOST_DISK_SHARE: Final = 0.3
DOWNTIME_S: Final = 60
PATIENCE_S: Final = 60
"""For the end of the migration, for the replicas to agree, and for each call of the checks."""
POLL_INTERVAL_S: Final = 0.25
VIOLATIONS_SHOWN: Final = 5


@dataclass(slots=True)
class MigrationReport:
    """The result of one seed."""

    seed: int
    level: int
    nodes: int
    circumstances: list[str]
    """What the old cluster was doing, and whether a disk was lost."""
    rounds: int = 0
    rounds_before_rise: int = 0
    violations: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        verdict = "INVALID" if self.violations else "valid"
        faults = f"{self.rounds} rounds of faults, {self.rounds_before_rise} before the rise had ended"
        head = f"seed {self.seed}, level {self.level}, {self.nodes} nodes: {verdict}; {faults}"
        circumstances = f"; {', '.join(self.circumstances)}" if self.circumstances else ""
        return "\n    ".join([head + circumstances, *self.violations[:VIOLATIONS_SHOWN]])


def restore_old_disks(cluster: Simulator, old: OldCluster) -> None:
    """Put the old disks into the machines of a new simulator, and set its time to after the power cut."""
    cluster.run_for(round((old.seconds + DOWNTIME_S) * SECOND))
    for name, machine in cluster.machines.items():
        _restore_disk(machine, old.disks[name])


def _restore_disk(machine: Machine, disk: OldDisk) -> None:
    engine = MemoryEngine()
    batch = DiskBatch()
    for key, value in disk.rows:
        batch.put(key, value)
    engine.commit(batch)

    members = msgspec.convert(disk.member_list, MemberList | None)
    machine.copy = DiskCopy(engine, Incarnation(disk.incarnation), disk.founders, disk.format_level, members)
    machine.restore_disk()


class _Migration:
    def __init__(self, old: OldCluster, report: MigrationReport, on_line: Callable[[str], None] | None) -> None:
        name = f"migration {report.seed}"
        trigger = StepTrigger()
        self._old = old
        self._report = report
        self._rng = Random(name)
        self._cluster = Simulator(SimSettings(seed=name, nodes=report.nodes), trigger, Trace(on_line))
        self._testbed = SimTestbed(self._cluster)
        self._nemesis = MigrationNemesis(self._testbed, trigger, self._rng)

    def execute(self) -> None:
        report = self._report
        try:
            self._migrate_under_faults()
            report.violations = self._testbed.run(self._check(), 10 * PATIENCE_S)
        except (NodeFailed, KvError, TimeoutError) as error:
            report.violations.append(f"{type(error).__name__}: {error}")
        finally:
            self._testbed.close()
        report.rounds = self._nemesis.rounds
        report.rounds_before_rise = self._nemesis.rounds_before_rise

    def _migrate_under_faults(self) -> None:
        restore_old_disks(self._cluster, self._old)
        if self._old.spare_disk and self._rng.random() < LOST_DISK_SHARE:
            self._cluster.inject(WipeDisk(NodeId(self._old.spare_disk)))
            self._report.circumstances.append("lost disk")

        async def start_load() -> Load:
            load = Load(self._testbed.client(), self._old.ledger, "new")
            load.start()
            return load

        load = self._testbed.run(start_load(), PATIENCE_S)
        self._nemesis.run()
        self._testbed.run(load.stop(), PATIENCE_S)

    async def _check(self) -> list[str]:
        """Return the violations of the first check that has any."""
        cluster = self._cluster
        if violations := await self._await_end():
            return violations

        # What the nodes have only in memory must not count.
        cluster.inject(Crash(tuple(cluster.names), torn=False))
        cluster.inject(Heal())
        if violations := await self._await_end() or await self._await_right_data():
            return violations

        db = self._testbed.new_client(NodeId(""), timeout_s=PATIENCE_S)
        return [each async for each in wrong_service(db, self._old.ledger)]

    async def _await_end(self) -> list[str]:
        for _ in range(round(PATIENCE_S / POLL_INTERVAL_S)):
            if not (unfinished := list(unfinished_work(self._cluster))):
                break
            await asyncio.sleep(POLL_INTERVAL_S)
        return unfinished

    async def _await_right_data(self) -> list[str]:
        """Read through every node. Hints and multi-leader writes may still be on their way."""
        gives_up_at = self._testbed.now() + PATIENCE_S
        db = self._testbed.new_client(NodeId(""), timeout_s=PATIENCE_S)
        for node in self._cluster.names:
            await db.route_to(node=node)
            while wrong := [f"at {node}: {each}" async for each in wrong_data(db, self._old.ledger)]:
                if self._testbed.now() >= gives_up_at:
                    return wrong
                await asyncio.sleep(1)
        return []


def run_migration_seed(seed: int, write: Writer, on_line: Callable[[str], None] | None = None) -> MigrationReport:
    """Run a seed. Consecutive seeds take turns in the old levels. `on_line` receives the trace of today's nodes."""
    level = OLD_LEVELS[seed % len(OLD_LEVELS)]
    old = write(level, seed)
    report = MigrationReport(seed, level, len(old.disks), list(old.unfinished))
    _Migration(old, report, on_line).execute()
    return report
