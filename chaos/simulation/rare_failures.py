"""Failures that random faults of some seconds do not bring: an outage of hours, and a lost disk at a step of a move.

Some runs with default settings have them after `single_failures.py`, and they are judged in the same way: by what
clients see. Each is a single failure of a healthy cluster, so no acknowledged write may be lost.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from chaos.runner.sim_cluster import SimTestbed
from chaos.simulation.checked_writes import CheckedWrites
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import RunConfig
from chaos.simulation.single_failures import POLL_INTERVAL_S, RECOVERS, TIMEOUT_S, await_health
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults import Crash, Mend, MoveReplicas, Restart, WipeDisk, isolated
from kvstore.faults.units import SECOND
from kvstore.partitioning.replica_change import KIND_OF_MODE, STEPS, ReplicaChange
from kvstore.partitioning.ring import Ring

OUTAGE_S: Final = (3_700, 6 * 3_600, 9 * 86_400)
"""The last one is longer than clients are remembered."""
OUTAGE_PARTS: Final = 3
"""The time is skipped in parts. Ids and tombstones age by later writes, and only a flush deletes them."""
MOVES: Final = 3
STEP_POLL_S: Final = 0.0005
"""Shorter than a step of a move."""


class RareFailures:
    """The failures of one run."""

    def __init__(self, testbed: SimTestbed, config: RunConfig) -> None:
        self._testbed = testbed
        self._cluster = testbed.cluster
        self._config = config
        self._rng = testbed.cluster.streams.stream("rare failures")
        self._admin = testbed.client()
        self._writes = CheckedWrites(testbed, config.keyspace.mode, self._rng)

    def run(self) -> int:
        """Inject the failures, and return the number of keys that were checked. Raises Violation."""
        try:
            return self._testbed.run(self._run(), max(OUTAGE_S) + 20 * TIMEOUT_S)
        except KvError as error:
            raise Violation(RECOVERS, f"{type(error).__name__}: {error}") from error

    async def _run(self) -> int:
        await self._writes.set_up()
        if self._config.has_outage:
            await self._stay_away_for_hours()
        for _ in range(MOVES if self._config.loses_disk_in_move else 0):
            await self._lose_disk_in_move()

        await self._await_rest()
        return await self._writes.check()

    @property
    def _ring(self) -> Ring:
        ring = self._cluster.ring
        assert ring is not None, "at most one node is down"
        return ring

    def _draw_replica_set(self) -> tuple[ReplicaSetId, tuple[NodeId, ...]]:
        """Return a replica set that the writers use, and its nodes."""
        (partition,) = self._ring.keyspace(self._rng.choice(self._writes.keyspaces)).partitions
        return self._ring.keyspaces.shared_group_of(partition.id) or partition.id, partition.replicas

    async def _await_rest(self) -> None:
        await self._await(lambda: not self._ring.changes, "replicas still move")
        await await_health(self._testbed, self._admin)

    async def _await(self, is_done: Callable[[], bool], problem: str) -> None:
        deadline = self._testbed.now() + TIMEOUT_S
        while not is_done():
            if self._testbed.now() > deadline:
                changes = "; ".join(map(str, self._ring.changes))
                raise Violation(RECOVERS, f"{problem} after {TIMEOUT_S:g} s: {changes}")
            await asyncio.sleep(POLL_INTERVAL_S)

    # --- an outage ----------------------------------------------------------------------------------------------------

    async def _stay_away_for_hours(self) -> None:
        """Take a node away with the first attempts of some writes, which the others then get again and delete."""
        cluster = self._cluster
        writes = self._writes
        await self._await_rest()
        node = self._rng.choice(self._draw_replica_set()[1])
        await writes.connect_to(node)

        partition = isolated(node, cluster.names)
        async with writes.running(pause_s=0.005):
            await asyncio.sleep(0.1)
            cluster.inject(partition)
            await asyncio.sleep(0.03)
            cluster.inject(Crash((node,)))
        if self._rng.random() < 0.5:  # it spends the hours running, but cut off
            cluster.inject(Restart((node,)))
        await writes.delete_latest()
        await writes.fill()

        outage_s = self._rng.choice(OUTAGE_S)
        cluster.injected["Outage of hours"] += 1
        for _ in range(OUTAGE_PARTS):
            cluster.trace.log(cluster.now, f"*** {outage_s // OUTAGE_PARTS} s are skipped")
            cluster.scheduler.skip(outage_s * SECOND // OUTAGE_PARTS)
            async with writes.running(pause_s=1):
                await asyncio.sleep(cluster.settings.storage.flush_interval_ms / 1000 + 1)

        async with writes.running(pause_s=0.1):
            cluster.inject(Restart((node,)))
            cluster.inject(Mend(partition))
            await asyncio.sleep(1)

    # --- a lost disk --------------------------------------------------------------------------------------------------

    async def _lose_disk_in_move(self) -> None:
        """Move a replica. At a drawn step, the node that it leaves, its new node or another replica loses its disk."""
        cluster = self._cluster
        replicas = max(self._ring.keyspace(name).settings.replicas for name in self._writes.keyspaces)
        if len(cluster.names) == replicas:
            added = cluster.add_machine().name
            await self._await(lambda: added in self._serving_nodes(), f"{added} has not joined")
        await self._await_rest()
        await self._writes.connect_to(self._rng.choice(self._draw_replica_set()[1]))
        if not cluster.injected["WipeDisk in move"]:
            await self._writes.fill()

        *steps, _cancelling = STEPS[KIND_OF_MODE[self._config.keyspace.mode]]
        async with self._writes.running(pause_s=0.02):
            change = await self._move_until(self._rng.randrange(len(steps)))
            await asyncio.sleep(self._rng.uniform(0, 0.005))

            node = self._rng.choice(self._rng.choice((change.leaving, change.arriving, change.after)) or change.before)
            cluster.injected["WipeDisk in move"] += 1
            cluster.inject(Crash((node,)))
            cluster.inject(WipeDisk(node))
            await asyncio.sleep(self._rng.choice((0, 0.2, 2)))
            cluster.inject(Restart((node,)))

    def _serving_nodes(self) -> list[NodeId]:
        return [node.id for node in self._ring.nodes.values() if node.may_hold_replicas]

    async def _move_until(self, step: int) -> ReplicaChange:
        """Return a move that has reached this step. A request is dropped if the cluster begins a move of its own."""
        deadline = self._testbed.now() + TIMEOUT_S
        while self._testbed.now() < deadline:
            replica_set_id, replicas = self._draw_replica_set()
            after = list(replicas)
            spare = [node for node in self._serving_nodes() if node not in replicas]
            after[self._rng.randrange(len(after))] = self._rng.choice(spare)
            self._cluster.inject(MoveReplicas(replica_set_id, tuple(after)))

            begins_by = self._testbed.now() + 1
            while self._testbed.now() < (deadline if self._ring.changes else begins_by):
                for change in self._ring.changes:
                    if change.replica_set_id == replica_set_id and change.step >= step:
                        return change
                await asyncio.sleep(STEP_POLL_S)
        raise Violation(RECOVERS, f"no move has reached its step {step + 1} after {TIMEOUT_S:g} s")
