"""Rebuilds a lost disk: copies all records of enough other replicas before this replica counts for a quorum again.

The needed replicas are copied at the same time, each one page by page: first the records, and then the operations
(`operation_copy.py`).
"""

import msgspec

from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import FetchPage, OperationsFetched, PageFetched
from kvstore.replication.leaderless.operation_copy import OperationCopy
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.transit import next_page_factor


class _Copy(msgspec.Struct):
    """The progress with one source."""

    cursor: bytes = b""
    fetch_id: int = 0
    """The id of the open request; 0: none. A repetition keeps it, so that a slow response still counts."""
    sent_at: Millis = Millis(0)
    page_factor: int = 1
    has_records: bool = False
    operations: OperationCopy = msgspec.field(default_factory=OperationCopy)
    is_repeated: bool = False
    """Whether a restart of the source has made the copy begin again."""

    @property
    def needs_records(self) -> bool:
        """Whether the next request is for records, and not for the bound or for operations."""
        return self.operations.bound is not None and not self.has_records

    def begin_again(self) -> None:
        self.cursor, self.has_records, self.operations = b"", False, OperationCopy()


class ReplicaRebuild:
    """The rebuild of one replica."""

    def __init__(self, sources: tuple[NodeId, ...], others: int) -> None:
        """Copy `others` of the `sources`."""
        self._copies = {source: _Copy() for source in sources}
        """The sources that are not copied completely, in order of preference."""
        self._missing = max(1, others)
        self._ends_at: int | None = None
        """The log entry with the last of the copied records and operations."""
        self._complete: set[NodeId] = set()
        """The sources whose last response was that of a complete replica."""

    def has_source(self, state: ReplicaState) -> bool:
        """Return whether a complete replica is known to be up. Otherwise all may have lost their disks."""
        return not self._complete.issubset(state.down)

    def tick(self, state: ReplicaState, now: Instant, out: Effects) -> None:
        """Begin or resume the copies that are needed, and repeat lost requests."""
        if state.gc_epochs.needs_floor:
            return  # copied records could undo deletes whose tombstones were removed (`tombstone_gc.py`)

        settings = state.settings
        for peer in self._needed(state):
            copy = self._copies[peer]
            delay_ms = settings.store_timeout_ms if copy.fetch_id else settings.retry_ms
            if now.monotonic - copy.sent_at < delay_ms:
                continue
            if not (copy.fetch_id and settings.transit.is_under_way(peer, copy.sent_at, now.monotonic)):
                self._request_page(state, now, peer, out)

    def _needed(self, state: ReplicaState) -> list[NodeId]:
        """Return the sources to copy now: of those that are up, the ones whose copies have come furthest."""
        up = [peer for peer in self._copies if peer not in state.down]
        up.sort(key=lambda peer: (self._copies[peer].has_records, self._copies[peer].cursor), reverse=True)
        return up[: self._missing]

    def _request_page(self, state: ReplicaState, now: Instant, peer: NodeId, out: Effects) -> None:
        copy = self._copies[peer]
        copy.fetch_id = copy.fetch_id or state.next_number()
        copy.sent_at = now.monotonic
        if not state.rebuilds_operations:
            copy.operations.skip()
        if copy.needs_records:
            limits = state.settings.page_limits(copy.page_factor)
            # With `is_repair`, the source skips a damaged row instead of leaving the request unanswered.
            out.send.append((peer, FetchPage(copy.fetch_id, copy.cursor, b"", *limits, True)))
        else:  # a source that is being rebuilt answers only the request for a page, here an empty one
            out.send.append((peer, copy.operations.request(copy.fetch_id, copy.page_factor)))
            out.send.append((peer, FetchPage(copy.fetch_id, b"", b"\0", 1, 1, True)))

    def awaits(self, reply: PageFetched) -> bool:
        return any(reply.id == copy.fetch_id for copy in self._copies.values())

    def on_page_fetched(
        self, state: ReplicaState, now: Instant, peer: NodeId, reply: PageFetched, out: Effects
    ) -> bool:
        """Store the next page. Return False if it is no response to this rebuild."""
        copy = self._copies.get(peer)
        if copy is None or reply.id != copy.fetch_id:
            return False
        if reply.recovering:
            copy.fetch_id = 0
            copy.begin_again()
            self._complete.discard(peer)
            self._postpone(peer)
        elif copy.needs_records:
            state.merge_each(reply.records)
            round_trip_ms = state.settings.transit.round_trip_ms(peer)
            copy.page_factor = next_page_factor(copy.page_factor, now.monotonic - copy.sent_at, round_trip_ms)
            copy.cursor, copy.has_records = reply.upto, not reply.upto
            self._continue(state, now, peer, out)
        return True

    def on_operations_fetched(
        self, state: ReplicaState, now: Instant, peer: NodeId, reply: OperationsFetched, out: Effects
    ) -> None:
        """Handle the bound, or remember the next page of operations."""
        copy = self._copies.get(peer)
        if copy is None or reply.id != copy.fetch_id:
            return
        if not copy.operations.on_fetched(state, reply):
            if copy.is_repeated:  # the source may restart during every copy of its records
                copy.operations.skip()
            else:
                copy.begin_again()
                copy.is_repeated = True
        self._continue(state, now, peer, out)

    def _continue(self, state: ReplicaState, now: Instant, peer: NodeId, out: Effects) -> None:
        """Go on after the response of a complete source."""
        self._complete.add(peer)
        copy = self._copies[peer]
        copy.fetch_id = 0
        if copy.has_records and copy.operations.is_complete:
            self._on_copied(state, peer)
        elif peer in self._needed(state):
            self._request_page(state, now, peer, out)

    def _on_copied(self, state: ReplicaState, peer: NodeId) -> None:
        del self._copies[peer]
        self._missing -= 1
        if not self._missing:
            self._copies.clear()
            self._ends_at = state.log_index

    def _postpone(self, peer: NodeId) -> None:
        """Copy the others before a replica that is being rebuilt itself: it may be waiting for this one."""
        self._copies[peer] = self._copies.pop(peer)

    def is_complete(self, persisted: int) -> bool:
        """Return whether all that was copied is on disk."""
        return self._ends_at is not None and persisted >= self._ends_at
