"""Knows the partitions whose other replicas have no CPU time for more writes.

Followers may be slower than their leader, or serve several leaders. Writes that the leader began would then wait in the
followers' backlogs (`replication_backlog.py`) until their callers have given up. So heartbeats name the long backlogs,
and further writes wait in the leader's queue, where clients learn of the wait and late requests can still be refused.
The same holds for the coordinator of a leaderless partition.

A single slow replica holds up no write while a majority can do without it.
"""

from collections.abc import Callable

from kvstore.core.ids import NodeId, PartitionId, ReplicaSetId
from kvstore.partitioning.keyspace_table import Place


class BusyReplicas:
    def __init__(self, place_of: Callable[[PartitionId], Place | None], is_down: Callable[[NodeId], bool]) -> None:
        self._place_of = place_of
        self._is_down = is_down
        self.by_peer: dict[NodeId, list[ReplicaSetId]] = {}
        """The busy replicas of the peers that have any."""

    def on_heartbeat(self, peer: NodeId, busy_replica_sets: list[ReplicaSetId]) -> None:
        if busy_replica_sets:
            self.by_peer[peer] = busy_replica_sets
        else:
            self.by_peer.pop(peer, None)

    def hold_up(self, partition: PartitionId) -> bool:
        """Return whether a majority for a write to this partition needs a busy replica."""
        place = self._place_of(partition)
        if place is None:
            return False

        replicas = place.partition.replicas
        replica_set_id = place.partition.shared_group or partition
        running = [node for node in replicas if not self._is_down(node)]
        ready = [node for node in running if replica_set_id not in self.by_peer.get(node, ())]
        majority = len(replicas) // 2 + 1
        return len(ready) < majority <= len(running)
