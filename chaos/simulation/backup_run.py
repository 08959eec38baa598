"""One seed of `kvstore chaos backup`: backups under load and faults, restored into a cluster of another size.

Two kinds of clients write meanwhile:

- *Transfers* move money between hot accounts and counters of two keyspaces. Each restored state has the same total.
- *Chains* write one numbered operation after the other, over all partitions of a keyspace. Each restored state is that
  after some number of operations: at least those that were acknowledged before its instant, and none that began later.

If a multileader or leaderless replica could not be read, or clocks differ, a chain is checked for each partition or
each key, as docs/operate/backup.md guarantees.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple, cast

from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.options import ReplicationMode
from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.replay import rows_at
from kvstore.client.backup.results import BackupInfo
from kvstore.client.backup.targets import open_target
from kvstore.client.basics.deadlines import clocks
from kvstore.client.values import codecs
from kvstore.clocks.encoding import decode
from kvstore.clocks.hybrid_clock import last_timestamp_at
from kvstore.core.errors import KvError, Unavailable
from kvstore.core.ids import Millis, NodeId
from kvstore.crdt import state as crdt
from kvstore.crdt.maps import value_at
from kvstore.crdt.updates import Type
from kvstore.faults import ClockJump
from kvstore.node.leader.group.closed_timestamps import AHEAD_MS
from kvstore.partitioning.hashing import partition_of
from kvstore.testing.sim_cluster import SimCluster

BANKS: Final = ("bank1", "bank2")
ACCOUNTS: Final = 6
CHAIN_KEYS: Final = 24
PARTITIONS: Final = 2
CHAINS: Final[dict[str, list[dict[str, Any]]]] = {
    "leader": [{}, {"history_versions": 0}],
    "multileader": [{"conflicts": "siblings"}, {"conflicts": "crdt"}, {"conflicts": "lww"}],
    "leaderless": [{"conflicts": "siblings"}, {"conflicts": "crdt"}, {"conflicts": "lww"}],
}
"""The settings that a seed draws from, for the chain of each mode."""
FAULTS: Final = ("kill", "kill all", "cut", "pause", "leader", "hand over", "move", "join")
SPLIT_SHARE: Final = 0.4
"""Share of the seeds in which the keyspaces are split."""
OUTAGE_FAULTS_MAX: Final = 8
"""Only the first faults may kill all nodes: a backup begins again after that, and would never end."""
SKEW_MS: Final = 150
PATIENCE_S: Final = 120.0
EARLIER_INSTANTS: Final = 5
State = dict[str, dict[bytes, list[bytes]]]
"""The values of each key, by keyspace."""


class Operation(NamedTuple):
    key: bytes
    deletes: bool
    began: float
    acknowledged: float = inf


@dataclass
class BackupReport:
    seed: int
    violations: list[str] = field(default_factory=list)
    kinds: list[str] = field(default_factory=list)
    """For each backup: full, incremental, or failed."""
    faults: int = 0
    splits: int = 0
    states: int = 0
    """Those that were checked."""
    writes: int = 0

    def __str__(self) -> str:
        counts = f"{self.writes} writes, {self.faults} faults, backups {' '.join(self.kinds)}, {self.states} states"
        counts += f", {self.splits} splits" * bool(self.splits)
        return "\n  ".join(
            [f"seed {self.seed}: {'FAILED' if self.violations else 'ok'}: {counts}", *self.violations[:3]]
        )


def _now() -> float:
    return clocks.get().wall()


class Chain:
    """One client that writes a keyspace, in a session. A key holds the number of its last put, or a set of all."""

    def __init__(self, mode: str, settings: dict[str, Any], rng: Random) -> None:
        self.mode = mode
        self.settings = settings
        self._rng = rng
        self.operations: list[Operation] = []

    async def write(self, space: AsyncSpace[bytes], is_running: Callable[[], bool]) -> None:
        session = space.session()
        while is_running():
            number = len(self.operations)
            key = b"key%02d" % self._rng.randrange(CHAIN_KEYS)
            adds = self.settings.get("conflicts") == "crdt" or (self.mode == "leader" and key < b"key08")
            self.operations.append(Operation(key, not adds and self._rng.random() < 0.2, _now()))
            if adds:
                await session.set(key).add(number)
            elif self.operations[-1].deletes:
                await session.delete(key)
            else:
                await session.put(key, b"%d" % number)
            self.operations[-1] = self.operations[-1]._replace(acknowledged=_now())
            await asyncio.sleep(self._rng.uniform(0.002, 0.04))

    def check(
        self, found: dict[bytes, list[bytes]], instant: float, skew_s: float, partitions: int, *, has_all: bool
    ) -> Iterator[str]:
        """Yield the violations of a restored state. `has_all`: all replicas could be read."""
        numbers = {key: _numbers_in(values) for key, values in found.items()}
        ahead_s = skew_s and skew_s + AHEAD_MS / 1000  # a new leader with a slow clock skips to the closed timestamp
        least = sum(each.acknowledged < instant - ahead_s - 0.002 for each in self.operations)
        most = sum(each.began <= instant + skew_s + 0.002 for each in self.operations)
        if self.mode == "multileader" and not has_all:
            least = 0
        scopes: dict[object, set[bytes]] = {}
        for key in sorted({each.key for each in self.operations} | set(found)):
            scope: object = partition_of(key, partitions, hash_tags=False) if skew_s or not has_all else None
            scopes.setdefault(key if self.mode == "leaderless" and scope is not None else scope, set()).add(key)
        for keys in scopes.values():
            restored = {key: numbers[key] for key in keys if key in numbers}
            if not any(restored == state for state in self._states(keys, found, least, most)):
                shown = {key.decode(): sorted(each)[-3:] for key, each in sorted(restored.items())}
                yield f"chain: {self.mode} {self.settings} is not the state after {least} to {most} operations: {shown}"

    def _states(
        self, keys: set[bytes], found: dict[bytes, list[bytes]], least: int, most: int
    ) -> Iterator[dict[bytes, set[int]]]:
        """Yield the state of some keys after each number of operations in a range."""
        state: dict[bytes, set[int]] = {}
        for number, operation in enumerate(self.operations[:most]):
            if number >= least:
                yield state
            key = operation.key
            if operation.deletes:
                state.pop(key, None)
            elif key in keys:
                is_set = found.get(key, [b""])[0].startswith(crdt.MAGIC)
                state[key] = {number} | (state.get(key, set()) if is_set else set())
        yield state


def _numbers_in(values: list[bytes]) -> set[int]:
    if values[0].startswith(crdt.MAGIC):
        return set(value_at(crdt.merged_all(map(crdt.decode, values)).fields, (), Type.SET))
    return set(map(int, values))


class BackupSimulation:
    """The source cluster of one seed, its clients and its faults."""

    def __init__(self, seed: int, cluster: SimCluster, rng: Random, target: Path) -> None:
        self._cluster = cluster
        self._rng = rng
        self._target = target
        self.report = BackupReport(seed)
        self.skew_s = SKEW_MS / 1000 if rng.random() < 0.3 else 0.0
        self.chains = [self._draw_chain(mode) for mode in CHAINS]
        self.backups: list[BackupInfo] = []
        self._is_running = True

    def _draw_chain(self, mode: str) -> Chain:
        choices = [each for each in CHAINS[mode] if not (self.skew_s and each.get("conflicts") == "lww")]
        return Chain(mode, self._rng.choice(choices), Random(self._rng.getrandbits(64)))

    async def run(self) -> None:
        cluster = self._cluster
        rng = self._rng
        db = cluster.async_client(timeout=PATIENCE_S)
        for name in BANKS:
            await db.create_keyspace(name, partitions=PARTITIONS, history_versions=rng.choice((0, 2, 16)))
            await db.keyspace(name).put_many({f"blank{n}": 100 * b"0" for n in range(12)})  # several pages
        for chain in self.chains:
            await db.create_keyspace(
                chain.mode, mode=cast(ReplicationMode, chain.mode), partitions=PARTITIONS, **chain.settings
            )
        await db.drop_keyspace("default")

        for node in cluster.nodes if self.skew_s else ():
            cluster.inject(ClockJump(NodeId(node), rng.randint(-SKEW_MS, SKEW_MS)))

        works = [self._transfer(cluster.async_client(keyspace=BANKS[0], timeout=3)) for _ in range(2)]
        for chain in self.chains:
            space = cluster.async_client(timeout=PATIENCE_S).keyspace(chain.mode)
            works.append(chain.write(space, lambda: self._is_running))
        split_rng = Random(f"backup splits {self.report.seed}")
        if split_rng.random() < SPLIT_SHARE:
            works.append(self._split(db, split_rng))

        await asyncio.gather(self._back_up(db), self._inject_faults(db), *works)
        self.report.writes += sum(len(chain.operations) for chain in self.chains)

    async def _transfer(self, db: AsyncClient) -> None:
        rng = Random(self._rng.getrandbits(64))
        while self._is_running:
            amount = rng.randint(1, 9)
            with suppress(KvError):
                async with db.transaction() as transaction:
                    for change in (amount, -amount):
                        bank = transaction.keyspace(rng.choice(BANKS))
                        number = rng.randrange(ACCOUNTS)
                        if number % 2:
                            await bank.counter(f"counter{number}").add(change)
                        else:
                            balance = int(await bank.get(f"account{number}", b"0"))
                            await bank.put(f"account{number}", b"%d" % (balance + change))
                self.report.writes += 1
            await asyncio.sleep(rng.uniform(0, 0.04))

    async def _back_up(self, db: AsyncClient) -> None:
        rng = self._rng
        for _ in range(3):
            await asyncio.sleep(rng.uniform(0.2, 1))
            follow = rng.choice((0, 1, 6))
            rate = rng.choice((1_500, 3_000))
            try:
                info = await db.backup(self._target, incremental=True, follow=follow, rate=rate, timeout=PATIENCE_S)
            except Unavailable:  # the faults have ended too many attempts
                self.report.kinds.append("failed")
            else:
                self.backups.append(info)
                self.report.kinds.append("incremental" if info.parent else "full")
        self._is_running = False

    async def _split(self, db: AsyncClient, rng: Random) -> None:
        """Split each keyspace once, during or between the backups."""
        left = rng.sample(("leader", "leaderless", "multileader"), 3)
        while left and self._is_running:
            await asyncio.sleep(rng.uniform(0.2, 4))
            with suppress(KvError):
                await db.alter_keyspace(left[-1], partitions=2 * PARTITIONS, timeout=10)
                left.pop()
                self.report.splits += 1

    async def _inject_faults(self, db: AsyncClient) -> None:
        cluster = self._cluster
        rng = Random(self._rng.getrandbits(64))
        kinds = rng.sample(FAULTS, rng.randint(1, 3))

        while self._is_running:
            await asyncio.sleep(rng.uniform(0.3, 2))
            kind = rng.choice(kinds)
            node = rng.choice(cluster.nodes)
            duration = rng.choice((0.1, 0.5, 1.5, 4))
            self.report.faults += 1
            if kind == "kill all" and self.report.faults > OUTAGE_FAULTS_MAX:
                kind = "kill"

            if kind.startswith("kill"):
                nodes = cluster.nodes if kind == "kill all" else [node]
                cluster.kill(*nodes)
                await asyncio.sleep(min(duration, 0.5) if kind == "kill all" else duration)
                for each in nodes:
                    cluster.start(each)
                await asyncio.sleep(3 if kind == "kill all" else 1)
            elif kind == "cut":
                cluster.partition([node])
                await asyncio.sleep(duration)
                cluster.heal()
            elif kind == "pause":
                cluster.pause(node)
                await asyncio.sleep(duration)
                cluster.resume(node)
            elif kind == "join":
                if len(cluster.nodes) < 5:
                    cluster.add_node()
            elif kind == "move":
                with suppress(KvError):
                    partition_id = rng.choice(await db.keyspace(rng.choice((*BANKS, *CHAINS))).partitions()).group
                    await db.cluster.move(partition_id, rng.sample(cluster.nodes, 3), timeout=3)
            else:
                with suppress(KvError):
                    partition_id = rng.choice(await db.keyspace(rng.choice((*BANKS, "leader"))).partitions()).group
                    change_leader = db.transfer_leader if kind == "leader" else db.hand_over
                    await change_leader(partition_id, node, timeout=3)

    def check(self, info: BackupInfo, instant_ms: int, state: State) -> None:
        """Check the state of a backup as of an instant."""
        self.report.states += 1
        manifest = Catalog(open_target(self._target)).get(info.name)
        partitions = {keyspace.name: len(keyspace.partitions) for keyspace in manifest.keyspaces}
        total = sum(int(crdt.to_plain_value(values[0])) for name in BANKS for values in state[name].values())
        violations = [f"bank: the total is {total}, not 0"] if total else []
        for chain in self.chains:
            has_all = not any(warning.startswith(f"{chain.mode}:") for warning in info.warnings)
            violations += chain.check(
                state[chain.mode], instant_ms / 1000, self.skew_s, partitions[chain.mode], has_all=has_all
            )
        self.report.violations += [f"{violation} ({info.name} at {instant_ms})" for violation in violations]


def _state_in_files(catalog: Catalog, name: str, instant_ms: int) -> State:
    """Return what a restore would write."""
    manifest = catalog.get(name)
    state = State()
    for keyspace in manifest.keyspaces:
        found = state[keyspace.name] = {}
        for number in range(len(keyspace.partitions)):
            layers = catalog.layers(manifest, keyspace.id, number)
            for rows, _ in rows_at(catalog.target, keyspace, layers, last_timestamp_at(Millis(instant_ms))):
                found |= {
                    row[0]: values for row in rows if (values := decode(row[1]).values if len(row) == 2 else [row[2]])
                }
    return state


async def _restored_state(cluster: SimCluster, target: Path, rng: Random) -> State:
    """Restore the newest backup while a node restarts."""
    db = cluster.async_client()
    state = State()
    has_begun = asyncio.Event()
    restoring = asyncio.create_task(db.restore(target, progress=lambda _: has_begun.set()))
    await has_begun.wait()
    await asyncio.sleep(rng.uniform(0, 0.05))
    cluster.kill(node := rng.choice(cluster.nodes))
    await asyncio.sleep(0.3)
    cluster.start(node)
    names = (await restoring).keyspaces
    await asyncio.sleep(2)
    for name in names:
        records = db.keyspace(name).space(codec=codecs.stored).scan_records()
        state[name] = {record.key: [each.value for each in record.siblings] async for record in records}
    return state


def run_backup_seed(seed: int) -> BackupReport:
    """Take three backups. Check each as of its instant and of earlier ones, and the last one in a new cluster."""
    rng = Random(f"backup {seed}")
    with TemporaryDirectory(prefix="kvstore-backup-") as folder:
        with SimCluster(rng.choice((3, 3, 4)), seed=f"source {seed}") as source:
            simulation = BackupSimulation(seed, source, rng, Path(folder))
            source.run(simulation.run(), patience=3_600)
        catalog = Catalog(open_target(folder))
        for info in simulation.backups:
            assert info.instant is not None and info.earliest is not None, "the backup is complete"
            first, last = (round(each.timestamp() * 1000) for each in (info.earliest, info.instant))
            for instant_ms in (last, *(rng.randint(first, last) for _ in range(EARLIER_INSTANTS))):
                simulation.check(info, instant_ms, _state_in_files(catalog, info.name, instant_ms))
            if info is simulation.backups[-1]:
                with SimCluster(rng.choice((1, 2, 5)), seed=f"restored {seed}") as restored:
                    simulation.check(info, last, restored.run(_restored_state(restored, Path(folder), rng)))
    return simulation.report
