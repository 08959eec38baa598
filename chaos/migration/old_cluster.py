"""Writes the disks of a simulated cluster at an old format level, and cuts its power under load.

This program runs on the `kvstore` of 0.9, the last release that serves at every level (`writer.py`). So it must not
follow changes of today's internals. For each line `LEVEL SEED` of its input it prints an encoded `OldCluster`.
"""

import asyncio
import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from random import Random
from typing import Any, Final

import msgspec

from chaos.migration.load import (
    CRDT_KEYSPACES,
    LEADER_KEYSPACES,
    PLAIN_KEYSPACES,
    SETTLED_KEYS,
    SETTLED_VALUE,
    Load,
)
from chaos.migration.records import Ledger, OldCluster, OldDisk
from kvstore.core.errors import KvError
from kvstore.testing import SimCluster

SIZES: Final = (1, 3, 3, 4, 4, 4, 4, 5)
EARLY_FLUSHES: Final = {"storage": {"flush_interval_ms": 200}}
"""With the default interval, a cluster of this age has flushed almost nothing, and a start replays all its logs."""
MOVES_LEVEL: Final = 2
SPLITS_LEVEL: Final = 3
EXPIRING_CRDTS_LEVEL: Final = 5
FAILURE_DETECTION_S: Final = 2.0
RISE_S_MAX: Final = 10
POLL_INTERVAL_S: Final = 0.001
AFTER_ALL_KEYS: Final = b"\xff" * 8


class _OldRun:
    """The last seconds of an old cluster."""

    def __init__(self, cluster: Any, level: int, rng: Random) -> None:
        self._cluster = cluster
        self._machines = cluster._cluster.machines
        self._level = level
        self._rng = rng
        self._ledger = Ledger()
        self._unfinished: list[str] = []
        self._absent = rng.choice(cluster.nodes[1:]) if len(cluster.nodes) > 1 and rng.random() < 0.7 else ""
        """A node that fails before the others, so that it lags and leaderless writes leave hints."""

    @property
    def _node(self) -> Any:
        return self._machines["n1"].node

    def execute(self) -> OldCluster:
        self._fill()
        self._cluster.run(self._load_until_power_cut())
        disks = {name: read_disk(machine) for name, machine in self._machines.items()}
        return OldCluster(disks, self._cluster.now, self._ledger, self._unfinished, self._absent)

    def _fill(self) -> None:
        db = self._cluster.client(near="n1")
        ledger = self._ledger
        replicas = min(3, len(self._machines))
        db.create_keyspace("bank", partitions=2, replicas=replicas)
        for name in (*PLAIN_KEYSPACES[1:], *CRDT_KEYSPACES):
            mode, _, conflicts = name.partition("-")
            options = {"sloppy": True} if name == "leaderless" and replicas > 1 else {}
            db.create_keyspace(
                name, mode=mode, conflicts=conflicts or "siblings", replicas=replicas, partitions=1, **options
            )

        for name in PLAIN_KEYSPACES:
            db.keyspace(name).put_many(dict.fromkeys(SETTLED_KEYS, SETTLED_VALUE))
            db.keyspace(name).put("expiring", b"7", ttl="1d")
            ledger.values[name] = {key: [SETTLED_VALUE] for key in SETTLED_KEYS}
            ledger.values[name]["expiring"] = [b"7"]
            ledger.expiries[name] = str(db.keyspace(name).read("expiring").expires)
        for name in CRDT_KEYSPACES if self._node.ring.level >= EXPIRING_CRDTS_LEVEL else ():
            db.keyspace(name).increment("expiring", 7, ttl="1d")
            ledger.expiries[name] = str(db.keyspace(name).read("expiring").expires)

        bank = db.keyspace("bank")
        ledger.version = str(bank.put("versioned", b"old"))
        with bank.watch(prefix="feed:") as watch:
            bank.put("feed:1", b"before the cursor")
            next(watch)
            ledger.cursor = watch.cursor
        bank.put("feed:2", b"after the cursor")
        self._cluster.sleep(0.5)

    async def _load_until_power_cut(self) -> None:
        cluster = self._cluster
        rng = self._rng
        db = cluster.async_client(near="n1", timeout=3)
        load = Load(db, self._ledger, "old")
        load.start(("default", "leaderless", "leaderless-crdt"))
        await asyncio.sleep(0.3)

        # A cluster that began at level 1 rises now. Its partitions are then on their way to shared groups.
        set_newest_level(self._level)
        await self._wait_until(lambda: self._node.ring.level == self._level, RISE_S_MAX)
        assert self._node.ring.level == self._level, "nothing holds the level"
        if rng.random() < 0.5:
            await db.hold_level()  # as `cluster apply` does
            self._unfinished.append("hold")

        # One disk acknowledges a multi-leader write. These begin late, so that none is on the absent node alone.
        if self._absent:
            cluster.kill(self._absent)
        load.start(("multileader", "multileader-crdt"))
        await asyncio.sleep(FAILURE_DETECTION_S if self._absent else 0.05)

        load.pause_s = 0.01
        change = asyncio.create_task(self._change_partitions(db))
        await asyncio.sleep(rng.uniform(0.02, 0.2))
        # Half of the power cuts wait for a moment between the two phases of a commit.
        await self._wait_until(self._has_prepared_transaction, rng.choice((0, 0.3)))

        self._note_unfinished_work()
        cluster.kill(*(name for name, machine in self._machines.items() if machine.is_up))
        change.cancel()
        await load.stop()

    async def _wait_until(self, is_done: Callable[[], bool], seconds: float) -> None:
        for _ in range(round(seconds / POLL_INTERVAL_S)):
            if is_done():
                return
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _change_partitions(self, db: Any) -> None:
        """Begin a split or a move, if the level has them."""
        rng = self._rng
        name = rng.choice(("bank", *PLAIN_KEYSPACES, *CRDT_KEYSPACES))
        partition = rng.choice(self._node.ring.keyspace(name).partitions)
        spares = [each for each in self._machines if each not in partition.replicas]
        with suppress(KvError):  # a hand-over or the absent node may prevent it
            if self._level >= SPLITS_LEVEL and name not in LEADER_KEYSPACES and rng.random() < 0.5:
                await db.splits.start(name, 2)
                self._unfinished.append("split")
            elif self._level >= MOVES_LEVEL and spares:
                await db.cluster.move(partition.id, [*partition.replicas[1:], rng.choice(spares)])

    def _running_nodes(self) -> list[Any]:
        return [machine.node for machine in self._machines.values() if machine.is_up]

    def _leader_partitions(self) -> list[Any]:
        return [each for name in LEADER_KEYSPACES for each in self._node.ring.keyspace(name).partitions]

    def _has_prepared_transaction(self) -> bool:
        partitions = self._leader_partitions()
        replicas = (node.replicas.partition(each.id) for node in self._running_nodes() for each in partitions)
        return any(each and each.state and each.state.open.locks.prepared for each in replicas)

    def _note_unfinished_work(self) -> None:
        metadata = self._node.replicas.metadata
        hinted = [each.id for each in self._node.ring.keyspace("leaderless").partitions]
        found = {
            "prepared transaction": self._has_prepared_transaction(),
            "hints": any(each in node.replicas.hint_stores for node in self._running_nodes() for each in hinted),
            "move": metadata.changes,
            "hand-over": metadata.hand_over,
            "groups of level 1": not all(each.shared_group for each in self._leader_partitions()),
        }
        self._unfinished += [kind for kind, is_found in found.items() if is_found]


def set_newest_level(level: int) -> None:
    vars(import_module("kvstore.core.format_levels"))["NEWEST_LEVEL"] = level


def read_disk(machine: Any) -> OldDisk:
    rows = [(bytes(key), bytes(value)) for key, value in machine.disk.engine.scan(b"", AFTER_ALL_KEYS)]
    members = msgspec.to_builtins(machine.member_list)
    return OldDisk(rows, machine.incarnation, machine.manifest, machine.format_level, members)


def write_old_cluster(level: int, seed: int) -> OldCluster:
    """Run a cluster at this level until its power is cut. A third of the clusters begin at level 1."""
    name = f"old cluster {level}/{seed}"
    rng = Random(name)
    set_newest_level(rng.choice((1, level, level)))
    nodes = rng.choice(SIZES)
    settings = EARLY_FLUSHES if seed % 2 == 0 else {}
    with SimCluster(nodes, seed=name, settings=settings, partitions=2) as cluster:
        return _OldRun(cluster, level, rng).execute()


if __name__ == "__main__":
    logging.getLogger("kvstore").setLevel(logging.ERROR)
    for line in sys.stdin:
        print(msgspec.json.encode(write_old_cluster(*map(int, line.split()))).decode(), flush=True)
