"""Copies the operation ids of another leader at the end of a state transfer, if a replica is away.

Records show only the operations of their present values. But the replica that is away may have an attempt of a write
that has been deleted since, and only a leader that knows the id removes it (`corrections.py`). If all replicas are in
contact, the source gets every such attempt itself, and nothing is copied.

A remembered operation that is no sibling counts as replaced. So a page comes with the vector of its source, and is
remembered only when that is applied. The transfer ends after the last page, so a crash repeats both. But if no
complete replica is up, the leader serves clients, and copies the operations when one returns.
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

_BOUND_BYTES: Final = 8
_RUNS: Final = msgspec.msgpack.Decoder(list[OperationRun])


def on_fetch_operations(state: ReplicaState, sender: NodeId, request: FetchState, out: Effects) -> None:
    """Send a page of operations. `start` has the bound of the first page, so a copy need not keep up with writes."""
    if not state.links[sender].is_replica:
        return

    bound = request.start[:_BOUND_BYTES] or (state.table.timestamp + 1).to_bytes(_BOUND_BYTES)
    runs, upto = state.table.operation_runs(request.start[_BOUND_BYTES:], int.from_bytes(bound), OPERATIONS_PER_PAGE)
    vector, operations = encode_context(state.vector), msgspec.msgpack.encode(runs)
    reply = StateFetched(request.id, [], upto and bound + upto, vector, state.is_recovering, operations=operations)
    out.send_after_fsync.append((sender, reply))


class OperationCopy:
    """The side that fetches."""

    def __init__(self) -> None:
        self._has_all = False
        self.is_postponed = False
        """Whether operations are missing, and no source is up."""
        self._source: tuple[NodeId, int] | None = None
        """The leader that is copied, and its actor."""
        self._start = b""
        self._number = 0
        """The id of the open request; 0: none."""
        self._sent_at = Millis(0)
        self._page: StateFetched | None = None
        """The page that waits until its vector is applied."""

    def advance(self, state: ReplicaState, now: Instant, preferred: NodeId | None, out: Effects) -> bool:
        """Continue the copy, from the `preferred` leader if possible. Return whether nothing is left to wait for."""
        peer = self._choose_source(state, preferred)
        is_needed = not self._has_all and _is_replica_away(state, peer)
        self.is_postponed = is_needed and peer is None
        if peer is None or not is_needed:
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
        """Return a complete replica that is up."""
        links = map(state.links.__getitem__, state.sources)
        complete = [link.peer for link in links if link.is_replica and not link.catching_up]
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
        self._number = self._number or state.next_number()
        self._sent_at = now.monotonic
        out.send.append((peer, FetchState(self._number, self._start, limit=1, bytes_max=1, wants_operations=True)))


def _is_replica_away(state: ReplicaState, source: NodeId | None) -> bool:
    """Return whether another replica than the source, or a former one, may have writes that it cannot deliver now."""
    others = [link for link in state.links.values() if link.is_replica and link.peer != source]
    return bool(state.membership.dead) or any(link.peer in state.down or not link.ever_sent_vector for link in others)
