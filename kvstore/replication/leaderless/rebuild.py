"""Rebuilds a lost disk: copies all records of enough other replicas before this replica counts for a quorum again.

The needed replicas are copied at the same time, each one page by page.
"""

from typing import TYPE_CHECKING

import msgspec

from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import FetchPage, PageFetched
from kvstore.replication.quorum import majority
from kvstore.replication.transit import next_page_factor

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica


class _Copy(msgspec.Struct):
    """The progress with one source."""

    cursor: bytes = b""
    fetch_id: int = 0
    """The id of the open request; 0: none. A repetition keeps it, so that a slow response still counts."""
    sent_at: Millis = Millis(0)
    page_factor: int = 1


class ReplicaRebuild:
    """The rebuild of one replica."""

    def __init__(self, sources: tuple[NodeId, ...], others: int) -> None:
        """Copy `others` of the `sources`."""
        self._copies = {source: _Copy() for source in sources}
        """The sources that are not copied completely, in order of preference."""
        self._missing = max(1, others)
        self._ends_at: int | None = None
        """The log entry with the last of the copied records."""

    def tick(self, replica: "LeaderlessReplica", now: Instant, out: Effects) -> None:
        """Begin or resume the copies that are needed, and repeat lost requests."""
        if replica.gc_epochs.needs_floor:
            return  # copied records could undo deletes whose tombstones were removed (`tombstone_gc.py`)

        settings = replica.settings
        for peer in self._needed(replica):
            copy = self._copies[peer]
            delay_ms = settings.store_timeout_ms if copy.fetch_id else settings.retry_ms
            if now.monotonic - copy.sent_at < delay_ms:
                continue
            if not (copy.fetch_id and settings.transit.is_under_way(peer, copy.sent_at, now.monotonic)):
                self._request_page(replica, now, peer, out)

    def _needed(self, replica: "LeaderlessReplica") -> list[NodeId]:
        """Return the sources to copy now: of those that are up, the ones whose copies have come furthest."""
        up = [peer for peer in self._copies if peer not in replica.down]
        up.sort(key=lambda peer: self._copies[peer].cursor, reverse=True)
        return up[: self._missing]

    def _request_page(self, replica: "LeaderlessReplica", now: Instant, peer: NodeId, out: Effects) -> None:
        copy = self._copies[peer]
        copy.fetch_id = copy.fetch_id or replica.next_number()
        copy.sent_at = now.monotonic
        limits = replica.settings.page_limits(copy.page_factor)
        # The last argument is `is_repair`: the source skips a damaged row instead of leaving the request unanswered.
        out.send.append((peer, FetchPage(copy.fetch_id, copy.cursor, b"", *limits, True)))

    def awaits(self, reply: PageFetched) -> bool:
        return any(reply.id == copy.fetch_id for copy in self._copies.values())

    def on_page_fetched(
        self, replica: "LeaderlessReplica", now: Instant, peer: NodeId, reply: PageFetched, out: Effects
    ) -> bool:
        """Store the next page. Return False if it is no response to this rebuild."""
        copy = self._copies.get(peer)
        if copy is None or reply.id != copy.fetch_id:
            return False
        copy.fetch_id = 0
        if reply.recovering:
            copy.cursor = b""
            self._postpone(peer)
            return True

        replica.merge_each(reply.records)
        if not reply.upto:
            self._on_copied(replica, peer)
            return True

        round_trip_ms = replica.settings.transit.round_trip_ms(peer)
        copy.page_factor = next_page_factor(copy.page_factor, now.monotonic - copy.sent_at, round_trip_ms)
        copy.cursor = reply.upto
        if peer in self._needed(replica):
            self._request_page(replica, now, peer, out)
        return True

    def _on_copied(self, replica: "LeaderlessReplica", peer: NodeId) -> None:
        del self._copies[peer]
        self._missing -= 1
        if not self._missing:
            self._copies.clear()
            self._ends_at = replica.log_index

    def _postpone(self, peer: NodeId) -> None:
        """Copy the others before a replica that is being rebuilt itself: it may be waiting for this one."""
        self._copies[peer] = self._copies.pop(peer)

    def is_complete(self, persisted: int) -> bool:
        """Return whether all copied records are on disk."""
        return self._ends_at is not None and persisted >= self._ends_at


def other_replicas_needed(replicas: int, write_quorum: int) -> int:
    """Return how many other replicas together have every acknowledged write that the lost disk had.

    An acknowledged write was on W disks. One of them may be the lost one, so at least W - 1 of the N - 1 others have
    it, and so does one of any N - W + 1 others. With W = 1 perhaps none of them has it, and all others must be copied.
    W is capped at a majority, because a read repair with quorum writes to only that many disks, and because a request
    may ask for a smaller W than its keyspace. A request that asks for less than a majority, in a keyspace that has
    more, takes a risk: one lost disk may lose its write.

    >>> other_replicas_needed(3, 2), other_replicas_needed(3, 3), other_replicas_needed(3, 1)
    (2, 2, 2)
    """
    return min(replicas - 1, replicas - min(write_quorum, majority(replicas)) + 1)
