"""Confirms that a leader has all writes that were made up to some time, before it removes expired values.

Another leader may have changed the expiry just before it, and that write may still be in transit. So in each round the
leader requests the vectors of all others, and waits until it has applied them. No round ends while a leader is away.

An offline leader does not know the other offline leaders. It adopts the time that a node has confirmed.
"""

from functools import reduce
from typing import Final

from kvstore.clocks.causality import Context, descends, joined
from kvstore.core.ids import Instant, Millis
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.state import ReplicaState

INTERVAL_MS_MIN: Final = 500
"""Between the beginnings of two rounds, and between the requests of one."""


class VectorRounds:
    """The rounds of one leader."""

    def __init__(self) -> None:
        self.confirmed_until = Millis(1)
        """A wall-clock time. It is never 0, which offline leaders get from nodes that have no renewals."""
        self._began: Millis | None = None
        self._next_request_at = Millis(0)
        self._awaited: Context | None = None
        """What all leaders had applied when they answered in this round."""

    def request(self, state: ReplicaState, now: Instant, out: Effects) -> None:
        """Begin a round, or ask again for the vectors that the present one lacks."""
        if now.monotonic < self._next_request_at:
            return
        self._next_request_at = Millis(now.monotonic + INTERVAL_MS_MIN)

        if self._began is None and not state.is_offline_leader:
            self._began = now.wall
            self._awaited = None
            for link in state.links.values():
                link.require_new_vector(state)

        for link in state.links.values():
            if link.peer not in state.down and (state.is_offline_leader or not link.has_reliable_vector(state)):
                link.request_vector(state, out)

    def update(self, state: ReplicaState, now: Instant) -> None:
        """End the round if this leader has applied the answers of all others."""
        if state.is_offline_leader:
            self._follow_nodes(state, now)
            return

        links = state.links.values()
        knows_all_writers = state.membership.is_settled and not state.has_kept_log
        if self._began is None or not (knows_all_writers and all(link.has_reliable_vector(state) for link in links)):
            self._awaited = None
            return

        if self._awaited is None:
            self._awaited = reduce(joined, (link.vector for link in links), state.vector)
        if descends(state.vector, self._awaited):
            self.confirmed_until = self._began
            self._began = None

    def forget_answers(self) -> None:
        """Handle the end of a writer. The answers may lack its last writes, or name some that never arrive."""
        self._awaited = None

    def _follow_nodes(self, state: ReplicaState, now: Instant) -> None:
        for link in state.links.values():
            if link.stable is not None and descends(state.vector, link.stable[1]):
                self.confirmed_until = max(self.confirmed_until, link.confirmed_until or now.wall)
