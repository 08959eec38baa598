"""Catch-up: brings a replica everything that the old replicas of its partition had when the copying step began.

That is a step of a replica change (`configuration.py`). Besides the records, a new replica needs the ids of recent
operations, by which it recognises retries. `CatchUp.advance` drives the phases:

    bound        a new replica asks one old replica, its *source*, up to where it will copy the operations
    records      it reads all records of the source, page by page
    compare      it compares Merkle trees with every old replica that is not dead, and pulls the records that differ
    operations   it copies the operations that the source remembers (`operation_copy.py`)

The comparisons make the records complete; the copy only makes them cheap. So each record crosses the network about
once, and the copy may continue after a restart from a position that is out of date. All of it is throttled.

If the number of replicas falls, those that stay compare too: the only copies of a write may be on those that leave.
For the same reason the remaining replicas compare with the leaving ones in the last step, if one of them is dead.

Watches continue at a new replica from the change feed of its source (`node/feeds/feed_copy.py`). So each record of the
new replica must be in the source's log, or in its own log after the comparison with the source began. Records that the
comparison finds only on the new replica are therefore logged again.
"""

from enum import Enum

from kvstore.core.ids import Index, Instant, Millis, NodeId
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import ExchangeResult
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import FetchPage, Message, OperationsFetched, PageFetched, Record
from kvstore.replication.leaderless.operation_copy import RUN_BYTES, OperationCopy
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.transit import next_page_factor


class Phase(Enum):
    """The phases in their order, with their descriptions for operators."""

    BOUND = "begins to copy from"
    RECORDS = "copies the records of"
    COMPARE = "compares its records with"
    OPERATIONS = "copies the outcomes of recent writes from"
    DISK = "writes the records to its disk"


class CatchUp:
    """The catch-up of one replica."""

    def __init__(self, sources: list[NodeId], cursor: bytes | None) -> None:
        """`sources`: the old replicas, the source of the copies first. `cursor`: the key at which the copy of the
        records begins; None: the replica only compares.
        """
        self.phase = Phase.COMPARE if cursor is None else Phase.BOUND
        self.cursor = cursor or b""
        self._is_new = cursor is not None
        self.is_for_feed = False
        self._sources = sources
        self._uncompared = list(sources)
        self._operations = OperationCopy()
        self._fetch_id = 0
        """The request that is not answered yet; 0: none."""
        self._sent_at = self._next_at = Millis(0)
        self._page_factor = 1
        self._compares_with: NodeId | None = None
        self._ends_at = Index(0)
        """The log entry with the last of the records and operations."""
        self._problem = ""

    @classmethod
    def for_feed(cls, source: NodeId) -> "CatchUp":
        """Return only the comparison with a source, for a replica that has its records but not the source's feed."""
        catch_up = cls([source], None)
        catch_up._is_new = catch_up.is_for_feed = True
        return catch_up

    def is_complete(self, state: ReplicaState) -> bool:
        """Return whether everything is on disk."""
        return self.phase is Phase.DISK and state.persisted >= self._ends_at and not state.row_repair

    @property
    def _needed(self) -> list[NodeId]:
        """The replicas that the present phase needs."""
        return (
            [] if self.phase is Phase.DISK else self._uncompared if self.phase is Phase.COMPARE else self._sources[:1]
        )

    def waits_for(self, state: ReplicaState) -> str:
        """Return what the catch-up is doing, for operators."""
        names = ", ".join(self._needed)
        if names and state.down.issuperset(self._needed):
            return f"waits for {names} to be up, or to be declared dead"
        return f"{self.phase.value} {names}{self._problem}".rstrip()

    def wake_at(self, state: ReplicaState) -> Millis | None:
        """Return when to call `advance`; None: after another event."""
        return None if self._compares_with is not None or state.down.issuperset(self._needed) else self._next_at

    # ── requests ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def advance(self, state: ReplicaState, now: Instant, out: Effects) -> NodeId | None:
        """Send the next request if it is due. Return the peer with which anti-entropy must now compare, if any."""
        self._leave_out_dead(state)
        if self.phase is Phase.COMPARE and not self._uncompared:
            self._enter(state, Phase.OPERATIONS if self._operations.bound else Phase.DISK)
        peer = next((node for node in self._needed if node not in state.down), None)
        if peer is None or self._compares_with is not None or now.monotonic < self._next_at:
            return None

        if self.phase is Phase.COMPARE:
            self._compares_with = peer
            if self._is_new and peer == self._sources[0]:
                state.compared_source = peer, state.log_index
            return peer

        if state.throttle.free_at > now.monotonic:
            self._next_at = state.throttle.free_at
        elif self._fetch_id and state.settings.transit.is_under_way(peer, self._sent_at, now.monotonic):
            self._next_at = Millis(now.monotonic + state.settings.retry_ms)
        else:  # a repeated request keeps its id, so that the response of a slow source still counts
            self._fetch_id = self._fetch_id or state.next_number()
            self._sent_at = now.monotonic
            self._next_at = Millis(now.monotonic + state.settings.store_timeout_ms)
            out.send.append((peer, self._request(state)))
        return None

    def _request(self, state: ReplicaState) -> Message:
        if self.phase is not Phase.RECORDS:
            return self._operations.request(self._fetch_id, self._page_factor)
        settings = state.settings
        # With `is_repair`, the source skips a damaged row instead of leaving the request unanswered.
        return FetchPage(self._fetch_id, self.cursor, b"", *settings.page_limits(self._page_factor), True)

    def _enter(self, state: ReplicaState, phase: Phase) -> None:
        self.phase = phase
        self._fetch_id = 0
        self._next_at = Millis(0)
        self._ends_at = state.log_index

    def _leave_out_dead(self, state: ReplicaState) -> None:
        dead = state.configuration.dead
        if self.phase is Phase.DISK or (self._sources and dead.isdisjoint(self._sources)):
            return
        has_lost_source = not self._sources or self._sources[0] in dead
        self._sources = [node for node in self._sources if node not in dead]
        self._uncompared = [node for node in self._uncompared if node not in dead]
        if not self._sources:
            self._enter(state, Phase.DISK)
        elif has_lost_source and self._is_new:
            self._begin_again(state)

    def _begin_again(self, state: ReplicaState) -> None:
        """Get a new bound, and compare with the source after that. The records continue at their cursor."""
        self._operations = OperationCopy()
        self._uncompared = list(dict.fromkeys([*self._uncompared, self._sources[0]]))
        self._enter(state, Phase.BOUND)

    # ── responses ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def on_operations_fetched(self, state: ReplicaState, now: Instant, reply: OperationsFetched) -> None:
        """Handle the bound, or remember the next page of operations."""
        if reply.id != self._fetch_id:
            return
        if not self._operations.on_fetched(state, reply):
            self._begin_again(state)
        elif self.phase is Phase.BOUND:
            self._enter(state, Phase.RECORDS)
        else:
            # For the throttle, ten operations count as one key.
            self._charge(state, now, sum(count for _, _, count, _ in reply.runs) / 10, RUN_BYTES * len(reply.runs))
            self._enter(state, Phase.OPERATIONS if reply.upto else Phase.DISK)

    def awaits(self, reply: PageFetched) -> bool:
        return reply.id == self._fetch_id

    def on_page_fetched(self, state: ReplicaState, now: Instant, reply: PageFetched) -> bool:
        """Store the next page of records. Return False if it is no response to this catch-up."""
        if not self.awaits(reply):
            return False
        if not reply.recovering:
            state.merge_each(reply.records)
            self._charge(state, now, len(reply.records), sum(len(key) + len(each) for key, each in reply.records))
            round_trip_ms = state.settings.transit.round_trip_ms(self._sources[0])
            self._page_factor = next_page_factor(self._page_factor, now.monotonic - self._sent_at, round_trip_ms)
            self.cursor = reply.upto or self.cursor
            self._enter(state, Phase.RECORDS if reply.upto else Phase.COMPARE)
        return True

    @staticmethod
    def _charge(state: ReplicaState, now: Instant, keys: float, size: int) -> None:
        state.copied_bytes += size
        state.throttle.charge(now.monotonic, keys, size)

    def on_peer_lacks(self, state: ReplicaState, record: Record) -> None:
        """Handle a record that the peer of the present comparison lacks."""
        if self._is_new and self._compares_with in self._sources[:1]:
            state.step_log.log([record])

    def on_compared(self, state: ReplicaState, outcome: ExchangeResult) -> None:
        """Handle the end of a comparison. One with a replica that has lost its disk is repeated later, unless that
        replica is retiring: it is not rebuilt any more.
        """
        peer = outcome.peer
        if peer != self._compares_with:
            return
        self._compares_with = None
        self._problem = ""
        state.copied_bytes += outcome.bytes
        if self.phase is not Phase.COMPARE or peer not in self._uncompared:
            return  # the source was declared dead meanwhile
        self._uncompared.remove(peer)
        if outcome.failed or (outcome.peer_recovering and not state.configuration.is_switched):
            self._problem = f" ({outcome.failed or f'{peer} has lost its disk and is being rebuilt'})"
            self._next_at = Millis(outcome.began + outcome.ms + state.settings.retry_ms)
            self._uncompared.append(peer)
