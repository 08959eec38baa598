"""Holds up the writes for which other replicas have no CPU time.

Followers may be slower than their leader, or serve several leaders. Writes that the leader began would then wait in the
followers' backlogs (`replication_backlog.py`) until their callers have given up. So heartbeats name the long backlogs,
and further writes wait in the leader's queue, where clients learn of the wait and late requests can still be refused.
The same holds for the coordinator of a leaderless partition.

For some seconds afterwards, the unanswered writes are limited too. The leader would otherwise begin its whole queue
before the next heartbeat arrives. A slow replica holds up no write whose quorum can do without it.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from kvstore.core.ids import Millis, NodeId, PartitionId, ReplicaSetId
from kvstore.node.requests.messages import Acks, WriteRequest
from kvstore.partitioning.keyspace_table import Place
from kvstore.replication.leaderless.configuration import quorum_of

LIMIT_MS: Final = 10_000
UNANSWERED_BYTES_MAX: Final = 512 << 10


@dataclass(slots=True)
class _Limit:
    until: int = 0
    unanswered: dict[int, int] = field(default_factory=dict)
    """The sizes of the writes that have begun, by their request ids. Answered ones are removed at the limit."""
    size_bytes: int = 0


class BusyReplicas:
    """The request queue asks `admits` before it begins a write, but only while this `is_active`."""

    def __init__(
        self,
        place_of: Callable[[PartitionId], Place | None],
        is_down: Callable[[NodeId], bool],
        is_open: Callable[[int], bool],
    ) -> None:
        self._place_of = place_of
        self._is_down = is_down
        self._is_open = is_open
        self._by_peer: dict[NodeId, list[ReplicaSetId]] = {}
        self._limits: dict[ReplicaSetId, _Limit] = {}
        self.is_active = False

    def on_heartbeat(self, now: Millis, peer: NodeId, busy_replica_sets: list[ReplicaSetId]) -> None:
        if not (busy_replica_sets or self.is_active):
            return

        reports = {**self._by_peer, peer: busy_replica_sets}
        self._by_peer = {node: busy for node, busy in reports.items() if busy and not self._is_down(node)}
        self._limits = {each: limit for each, limit in self._limits.items() if now < limit.until}
        self.is_active = bool(self._by_peer or self._limits)

    def admits(self, now: Millis, request_id: int, write: WriteRequest) -> bool:
        """Return whether a write may begin now. If so, count it as unanswered."""
        place = self._place_of(write.group)
        if place is None:
            return True

        replica_set_id = place.partition.shared_group or write.group
        running = [node for node in place.partition.replicas if not self._is_down(node)]
        ready = [node for node in running if replica_set_id not in self._by_peer.get(node, ())]
        if len(ready) < _replicas_needed(write, place) <= len(running):
            self._limits.setdefault(replica_set_id, _Limit()).until = now + LIMIT_MS
            return False

        limit = self._limits.get(replica_set_id)
        if limit is None or now >= limit.until:
            return True
        if self._is_reached(limit):
            return False

        limit.unanswered[request_id] = len(write.commands)
        limit.size_bytes += len(write.commands)
        return True

    def _is_reached(self, limit: _Limit) -> bool:
        if limit.size_bytes >= UNANSWERED_BYTES_MAX:
            limit.unanswered = {each: size for each, size in limit.unanswered.items() if self._is_open(each)}
            limit.size_bytes = sum(limit.unanswered.values())
        return limit.size_bytes >= UNANSWERED_BYTES_MAX


def _replicas_needed(write: WriteRequest, place: Place) -> int:
    """Return how many replicas must keep up. That is at least a majority, because reads and commits need one."""
    settings = place.keyspace.settings
    replicas = len(place.partition.replicas)
    if write.write_quorum or write.acks:
        asked = replicas if write.acks == Acks.ALL else write.write_quorum
    elif settings.mode == "leader":
        asked = replicas if settings.acks == "all" else 0
    else:
        asked = quorum_of(settings.write_quorum, replicas)
    return max(asked, replicas // 2 + 1)
