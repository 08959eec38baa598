"""Catch-up: brings a replica everything that the old replicas of its partition had when the copying step began.

    copy      a new replica reads all records of one old replica, page by page, within the limits of the throttle
    compare   it compares Merkle trees with every old replica that is not dead, and pulls the records that differ

Only the comparisons are needed for safety; the copy makes them cheap. So each record crosses the network about once,
and the copy may change its source, or continue after a restart from a position that is out of date.

If the number of replicas falls, those that stay compare too: the only copies of a write may be on those that leave.
"""

from typing import TYPE_CHECKING

from kvstore.core.ids import Index, Instant, Millis, NodeId
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import ExchangeResult
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import FetchPage, PageFetched
from kvstore.replication.leaderless.settings import Throttle

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica


class CatchUp:
    """The catch-up of one replica."""

    def __init__(self, sources: list[NodeId], cursor: bytes | None, throttle: Throttle) -> None:
        """`cursor` is the key at which the copy begins; None: the replica only compares."""
        self.cursor, self._is_copying = cursor or b"", cursor is not None
        self.copied_bytes = 0
        self._sources = sources
        """The old replicas that are not compared yet, the preferred source of the copy first."""
        self._throttle = throttle
        self._page_id = 0
        """The request for a page that is not answered yet; 0: none."""
        self._next_at = Millis(0)
        self._compares_with: NodeId | None = None
        self._ends_at: Index | None = None
        """The log entry with the last of the records."""
        self._problem = ""

    def is_complete(self, replica: "LeaderlessReplica") -> bool:
        """Return whether all records are on disk."""
        return self._ends_at is not None and replica.persisted >= self._ends_at and not replica.row_repair

    def waits_for(self, replica: "LeaderlessReplica") -> str:
        """Return what the catch-up is doing, for operators."""
        if not self._sources:
            return "writes the copied records to its disk"
        if replica.down.issuperset(self._sources):
            return f"waits for {', '.join(self._sources)} to be up, or to be declared dead"
        if self._is_copying:
            return "copies the records"
        return f"compares its records with {', '.join(self._sources)}{self._problem}"

    def wake_at(self, replica: "LeaderlessReplica") -> Millis | None:
        """Return when to call `advance`; None: after another event."""
        is_idle = self._compares_with is not None or replica.down.issuperset(self._sources)
        return None if is_idle else self._next_at

    def advance(self, replica: "LeaderlessReplica", now: Instant, out: Effects) -> None:
        """Request the next page, or begin the next comparison, if it is due."""
        dead = replica.configuration.dead
        self._sources = [node for node in self._sources if node not in dead]
        if not self._sources:
            self._ends_at = replica.log_index if self._ends_at is None else self._ends_at
        source = next((node for node in self._sources if node not in replica.down), None)
        if source is None or self._compares_with is not None or now.monotonic < self._next_at:
            return
        if not self._is_copying:
            assert replica.anti_entropy is not None, "a replica that catches up has a Merkle tree"
            self._compares_with = source
            replica.anti_entropy.catch_up_with(replica, now, source, out)
        elif self._throttle.free_at > now.monotonic:
            self._next_at = self._throttle.free_at
        else:
            self._request_page(replica, now, source, self.cursor, out)

    def _request_page(
        self, replica: "LeaderlessReplica", now: Instant, source: NodeId, start: bytes, out: Effects
    ) -> None:
        settings = replica.settings
        if self._page_id:  # a repeated request keeps its id, so that the response of a slow source still counts
            self._prefer_others_to(source)
        self._page_id = self._page_id or replica.next_number()
        self._next_at = Millis(now.monotonic + settings.store_timeout_ms)
        fetch = FetchPage(self._page_id, start, b"", settings.batch_records_max, settings.batch_bytes_max, True)
        out.send.append((source, fetch))

    def _prefer_others_to(self, source: NodeId) -> None:
        self._sources.sort(key=lambda node: node == source)

    def on_page_fetched(self, replica: "LeaderlessReplica", now: Instant, peer: NodeId, reply: PageFetched) -> bool:
        """Store the next page. Return False if it is no response to this catch-up."""
        if reply.id != self._page_id:
            return False
        self._page_id, self._next_at = 0, now.monotonic
        if reply.recovering:
            self._prefer_others_to(peer)
            self._next_at = Millis(now.monotonic + replica.settings.retry_ms)
            return True
        replica.merge_each(reply.records)
        size = sum(len(key) + len(record) for key, record in reply.records)
        self.copied_bytes += size
        self._throttle.charge(now.monotonic, len(reply.records), size)
        self.cursor, self._is_copying = reply.upto or self.cursor, bool(reply.upto)
        return True

    def on_compared(self, replica: "LeaderlessReplica", outcome: ExchangeResult) -> None:
        """Handle the end of a comparison. One with a replica that has lost its disk is repeated later."""
        peer = outcome.peer
        if peer != self._compares_with:
            return
        self._compares_with, self._problem = None, ""
        self.copied_bytes += outcome.bytes
        if outcome.failed or outcome.peer_recovering:
            self._problem = f" ({outcome.failed or f'{peer} has lost its disk and is being rebuilt'})"
            self._next_at = Millis(outcome.began + outcome.ms + replica.settings.retry_ms)
            self._prefer_others_to(peer)
        elif peer in self._sources:
            self._sources.remove(peer)
