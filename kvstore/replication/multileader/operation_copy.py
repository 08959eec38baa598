"""Copies the operation ids of another leader at the end of a state transfer, if a replica is away.

Records show only the operations of their present values. But the replica that is away may have an attempt of a write
that has been deleted since, and only a leader that knows the id removes it (`corrections.py`). If all replicas are in
contact, the source gets every such attempt itself, and nothing is copied.

A remembered operation that is no sibling counts as replaced. So a page comes with the vector of its source, and is
remembered only when that is applied. The transfer ends after the last page, so a crash repeats both.
"""

from typing import Final

import msgspec

from kvstore.clocks.causality import descends
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.copied_operations import OPERATIONS_PER_PAGE, OperationRun, remember_new
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.messages import FetchState, StateFetched
from kvstore.replication.multileader.state import ReplicaState

ANSWER_MS_MAX: Final = 30_000
"""A source that sends no page for this long is left out. With a full or stalled disk it is up, but cannot flush."""
_RUNS: Final = msgspec.msgpack.Decoder(list[OperationRun])


def on_fetch_operations(state: ReplicaState, sender: NodeId, request: FetchState, out: Effects) -> None:
    """Send a page of operations. They are read from the rows, so only a repetition after a flush may get an answer."""
    link = state.links[sender]
    if not link.is_replica:
        return
    if not request.start and link.operations_request != request.id:
        link.operations_request = request.id
        state.awaited_flush = state.log.last

    page = state.table.flushed_operations(state.awaited_flush, request.start, OPERATIONS_PER_PAGE)
    if page is not None:
        runs, upto = page
        # Each run ends with its first timestamp. No client has replaced a write that a transfer has undone.
        operations = msgspec.msgpack.encode([run for run in runs if run[-1] > state.corrections.undone_until])
        vector = encode_context(state.vector)
        reply = StateFetched(request.id, [], upto, vector, state.is_recovering, operations=operations)
        out.send_after_fsync.append((sender, reply))


class OperationCopy:
    """The side that fetches."""

    def __init__(self) -> None:
        self._has_all = False
        self._source: tuple[NodeId, int] | None = None
        """The leader that is copied, and its actor."""
        self._start = b""
        self._number = 0
        """The id of the open request; 0: none."""
        self._sent_at = self._first_sent_at = Millis(0)
        self._silent: set[NodeId] = set()
        """The sources that have not answered in time."""
        self._page: StateFetched | None = None
        """The page that waits until its vector is applied."""

    def advance(self, state: ReplicaState, now: Instant, preferred: NodeId | None, out: Effects) -> bool:
        """Continue the copy, from the `preferred` leader if possible. Return whether nothing is left to wait for."""
        if self._source is not None and self._number and now.monotonic - self._first_sent_at >= ANSWER_MS_MAX:
            self._silent.add(self._source[0])

        peer = None if self._has_all else self._choose_source(state, preferred)
        if peer is None or not _is_replica_away(state, peer):
            return True

        if (source := (peer, state.links[peer].actor)) != self._source:
            self._source = source
            self._start, self._number, self._page = b"", 0, None

        if self._page is not None:
            if not descends(state.vector, decode_context(self._page.vector)):
                return False
            self._remember(state, self._page)

        if not self._has_all:
            self._request(state, now, peer, out)
        return self._has_all

    def on_fetched(self, state: ReplicaState, sender: NodeId, page: StateFetched) -> bool:
        """Take a page. Return False if it is no response to this copy."""
        if not self._number or page.id != self._number:
            return False
        self._number = 0
        if page.catching_up:
            state.links[sender].catching_up = True
        elif page.operations:
            self._page = page
        else:  # a node of 1.0 has answered with a record
            self._has_all = True
        return True

    def _choose_source(self, state: ReplicaState, preferred: NodeId | None) -> NodeId | None:
        """Return a complete replica that is up. Without one, clients are served before the ids are known."""
        links = map(state.links.__getitem__, state.sources)
        complete = [link.peer for link in links if link.is_replica and not link.catching_up]
        complete = [peer for peer in complete if peer not in self._silent]
        present = self._source[0] if self._source is not None else None
        return next((peer for peer in (present, preferred, *complete) if peer in complete), None)

    def _remember(self, state: ReplicaState, page: StateFetched) -> None:
        state.step_log.add_operations(remember_new(state.table, _RUNS.decode(page.operations)))
        self._start, self._page = page.upto, None
        self._has_all = not page.upto

    def _request(self, state: ReplicaState, now: Instant, peer: NodeId, out: Effects) -> None:
        settings = state.settings
        is_recent = now.monotonic - self._sent_at < settings.retry_ms
        if self._number and (is_recent or settings.transit.is_under_way(peer, self._sent_at, now.monotonic)):
            return
        if not self._number:
            self._number, self._first_sent_at = state.next_number(), now.monotonic
        self._sent_at = now.monotonic
        out.send.append((peer, FetchState(self._number, self._start, limit=1, bytes_max=1, wants_operations=True)))


def _is_replica_away(state: ReplicaState, source: NodeId) -> bool:
    """Return whether another replica than the source, or a former one, may have writes that it cannot deliver now."""
    others = [link for link in state.links.values() if link.is_replica and link.peer != source]
    return bool(state.membership.dead) or any(link.peer in state.down or not link.ever_sent_vector for link in others)
