"""Holds up the requests for which other replicas have no CPU time.

Followers may be slower than their leader, or serve several leaders. Writes that the leader began would then wait in the
followers' backlogs (`replication_backlog.py`) until their callers have given up. So heartbeats name the long backlogs,
and further writes wait in the leader's queue, where clients learn of the wait and late requests can still be refused.
The same holds for the coordinator of a leaderless partition.

For some seconds afterwards, the unanswered writes are limited too. The leader would otherwise begin its whole queue
before the next heartbeat arrives. A slow replica holds up no write whose quorum can do without it.

Two kinds of requests are held up in a *lane* of their own, so that the rest of their keyspace passes:

- multi-leader writes that need several disks. Their unanswered ones are limited once the oldest is late;
- leaderless pages, of which a coordinator fetches only a few at a time.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from kvstore.core.ids import NEVER, Millis, NodeId, PartitionId, ReplicaSetId
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.members.liveness import Liveness
from kvstore.node.requests.messages import Acks, PageRequest, Request, WriteRequest
from kvstore.partitioning.keyspace_table import Place
from kvstore.partitioning.keyspaces import majority_of
from kvstore.replication.leaderless.configuration import quorum_of

LIMIT_MS: Final = 10_000
UNANSWERED_BYTES_MAX: Final = 512 << 10
LANE_BYTES_MAX: Final = 256 << 10
"""The same limit for a lane of multi-leader writes."""
CALL_BYTES: Final = 256
"""What a write counts besides its commands."""
LATE_MS: Final = 200
"""A multi-leader write is late after this time and two round trips."""

COMMON_LANE: Final = 0
PAGES_LANE: Final = 1
"""The lane of multi-leader writes is the number of disks that they need."""


@dataclass(slots=True)
class _Limit:
    until: int = 0
    unanswered: deque[tuple[int, int, Millis]] = field(default_factory=deque)
    """The request id, size and beginning of each write. Answered ones are removed only when that matters."""
    size_bytes: int = 0

    def add(self, now: Millis, request_id: int, write: WriteRequest) -> None:
        size_bytes = CALL_BYTES + len(write.commands)
        self.unanswered.append((request_id, size_bytes, now))
        self.size_bytes += size_bytes

    def is_reached(self, bytes_max: int, is_open: Callable[[int], bool]) -> bool:
        if self.size_bytes >= bytes_max:
            self.unanswered = deque(each for each in self.unanswered if is_open(each[0]))
            self.size_bytes = sum(size_bytes for _, size_bytes, _ in self.unanswered)
        return self.size_bytes >= bytes_max

    def oldest_at(self, is_open: Callable[[int], bool]) -> Millis:
        """Return when the oldest unanswered write began; NEVER if there is none."""
        while self.unanswered:
            request_id, size_bytes, began_at = self.unanswered[0]
            if is_open(request_id):
                return began_at
            self.unanswered.popleft()
            self.size_bytes -= size_bytes
        return NEVER


class BusyReplicas:
    """The request queue asks `admits` before it begins a request; in the common lane only while this `is_active`."""

    def __init__(
        self,
        place_of: Callable[[PartitionId], Place | None],
        partition_of: Callable[[PartitionId], object],
        liveness: Liveness,
        is_open: Callable[[int], bool],
    ) -> None:
        self._place_of = place_of
        self._partition_of = partition_of
        self._liveness = liveness
        self._is_down = liveness.is_down
        self._is_open = is_open
        self._by_peer: dict[NodeId, list[ReplicaSetId]] = {}
        self._limits: dict[ReplicaSetId, _Limit] = {}
        self._lane_limits: defaultdict[tuple[int, int], _Limit] = defaultdict(_Limit)
        """By keyspace and lane."""
        self.is_active = False

    def on_heartbeat(self, now: Millis, peer: NodeId, busy_replica_sets: list[ReplicaSetId]) -> None:
        for key, limit in list(self._lane_limits.items()):
            if now >= limit.until and limit.oldest_at(self._is_open) == NEVER:
                del self._lane_limits[key]

        if not (busy_replica_sets or self.is_active):
            return

        reports = {**self._by_peer, peer: busy_replica_sets}
        self._by_peer = {node: busy for node, busy in reports.items() if busy and not self._is_down(node)}
        self._limits = {each: limit for each, limit in self._limits.items() if now < limit.until}
        self.is_active = bool(self._by_peer or self._limits)

    def lane_of(self, request: Request) -> int:
        if type(request) is PageRequest:
            return PAGES_LANE if isinstance(self._partition_of(request.group), LeaderlessPartition) else COMMON_LANE

        if type(request) is WriteRequest:
            place = self._place_of(request.group)
            if place is not None and place.keyspace.settings.mode == "multileader":
                needed = _replicas_asked(request, place)
                return needed if needed > 1 else COMMON_LANE
        return COMMON_LANE

    def admits(self, now: Millis, request_id: int, request: Request, lane: int) -> bool:
        """Return whether a request may begin now. If so, count a write as unanswered."""
        if type(request) is PageRequest:
            partition = self._partition_of(request.group)
            return not (isinstance(partition, LeaderlessPartition) and partition.replica.pages.has_queued)

        if type(request) is not WriteRequest or (place := self._place_of(request.group)) is None:
            return True
        if lane == COMMON_LANE:
            return self._admits_to_quorum(now, request_id, request, place)
        return self._admits_to_lane(now, request_id, request, place, lane)

    def _admits_to_lane(self, now: Millis, request_id: int, write: WriteRequest, place: Place, needed: int) -> bool:
        running = [node for node in place.partition.replicas if not self._is_down(node)]
        if len(running) < needed:
            return True  # the replica has the right error for that

        limit = self._lane_limits[place.keyspace.id, needed]
        if now - limit.oldest_at(self._is_open) >= LATE_MS + 2 * self._liveness.longest_round_trip_ms(running):
            limit.until = now + LIMIT_MS
        if now < limit.until and limit.is_reached(LANE_BYTES_MAX, self._is_open):
            return False

        limit.add(now, request_id, write)
        return True

    def _admits_to_quorum(self, now: Millis, request_id: int, write: WriteRequest, place: Place) -> bool:
        # Reads and commits need a majority in any case.
        needed = max(_replicas_asked(write, place), majority_of(len(place.partition.replicas)))

        replica_set_id = place.partition.shared_group or write.group
        running = [node for node in place.partition.replicas if not self._is_down(node)]
        ready = [node for node in running if replica_set_id not in self._by_peer.get(node, ())]
        if len(ready) < needed <= len(running):
            self._limits.setdefault(replica_set_id, _Limit()).until = now + LIMIT_MS
            return False

        limit = self._limits.get(replica_set_id)
        if limit is None or now >= limit.until:
            return True
        if limit.is_reached(UNANSWERED_BYTES_MAX, self._is_open):
            return False

        limit.add(now, request_id, write)
        return True


def _replicas_asked(write: WriteRequest, place: Place) -> int:
    """Return on how many replicas a write has to be, by its own options or those of its keyspace."""
    settings = place.keyspace.settings
    replicas = len(place.partition.replicas)
    if write.write_quorum:
        return write.write_quorum
    if write.acks == Acks.ALL:
        return replicas
    if write.acks:
        return majority_of(replicas) if write.acks == Acks.MAJORITY else 1

    if settings.mode == "leader":
        return replicas if settings.acks == "all" else 1
    return settings.w if settings.mode == "multileader" else quorum_of(settings.write_quorum, replicas)
