"""Lets another leader that is far behind catch up while writes continue.

Under a bulk load, a leader may write faster than its peer applies or fetches. The peer then falls behind the log, and
each state transfer is outdated when it ends. Two rules prevent that. For both, the peer reports its progress beside its
version vector: the bytes of the writes that it has applied, and of the records that it has fetched.

* While a peer is far behind and makes progress, the log may grow by only half of that progress. Beyond that, the node
  delays its answers to large writes (`node/multileader/delayed_answers.py`).
* The log is kept for a peer beyond its size limit, as long as the progress outweighs the growth of the log.

A peer that is down has neither effect, and one without progress soon loses both. Safety does not depend on this module.

The lag is measured in *rounds*, because a search of the log for each vector would be expensive. A round begins with
this leader's present vector, and ends when the peer has applied that. The peer is *far behind* from the moment when
the log has grown by a quarter of its limit in one round, until a shorter round ends.
"""

from dataclasses import dataclass
from typing import Final

from kvstore.clocks.causality import Context, descends
from kvstore.core.ids import Index, Millis, NodeId
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.state import ReplicaState

FAR_LOG_DIVISOR: Final = 4
PROGRESS_DIVISOR: Final = 2
STANDSTILL_MS: Final = 2_000
"""A peer without any progress for this time delays no writes."""


@dataclass(slots=True)
class _Lag:
    """How far one peer is behind. Positions are those of this leader's log, in bytes."""

    round_vector: Context
    round_position: int
    position: int
    """The position at the last update."""
    progress: int
    """The peer's progress at the last update."""
    progressed_at: Millis | None = None
    is_far: bool = False
    excess_bytes: int = 0
    """By how much the log has grown more than the progress allows, while the peer is far behind."""
    written_bytes: int = 0
    gained_bytes: int = 0
    """The growth of the log and the progress, since the peer came up or was last near."""

    def count(self, now: Millis, position: int, progress: int) -> None:
        written = position - self.position
        gained = max(0, progress - self.progress)  # a new process counts from 0
        self.position = position
        self.progress = progress

        self.written_bytes += written
        self.gained_bytes += gained
        if self.is_far:
            self.excess_bytes += written
        if gained:
            self.progressed_at = now
            # An allowance that writers have not used expires. Otherwise a pause would permit a long burst.
            self.excess_bytes = max(0, self.excess_bytes) - gained // PROGRESS_DIVISOR

    def follow_round(self, state: ReplicaState, applied: Context) -> None:
        """Update `is_far`, and begin the next round if the peer has applied the vector of this one."""
        is_long_round = self.position - self.round_position > state.settings.log_bytes_max // FAR_LOG_DIVISOR
        if not descends(applied, self.round_vector):
            self.is_far |= is_long_round
            return

        self.round_vector = state.vector
        self.round_position = self.position
        if not is_long_round or descends(applied, state.vector):
            self.is_far = False
            self.excess_bytes = self.written_bytes = self.gained_bytes = 0

    def slows_writers(self, now: Millis) -> bool:
        is_moving = self.progressed_at is not None and now - self.progressed_at < STANDSTILL_MS
        return self.is_far and is_moving and self.excess_bytes > 0


class LaggingPeers:
    """The lags of the other leaders of the cluster that are up. Embedded databases that sync do not count."""

    def __init__(self) -> None:
        self._lags: dict[NodeId, _Lag] = {}
        self.slows_writers = False
        """Whether the log had grown too fast for a peer at the last update."""

    def update(self, state: ReplicaState, now: Millis) -> None:
        position = state.log.step.position
        lags = {}
        for peer, link in state.links.items():
            if not link.is_replica or peer in state.down:
                continue
            lag = self._lags.get(peer) or _Lag(state.vector, position, position, link.progress)
            lag.count(now, position, link.progress)
            lag.follow_round(state, link.vector)
            lags[peer] = lag

        self._lags = lags
        self.slows_writers = any(lag.slows_writers(now) for lag in lags.values())

    def log_needed_from(self, state: ReplicaState, upto: Index) -> Index:
        """Return the first entry, at most `upto`, that the log keeps for peers that catch up. Raise Corruption."""
        needed = upto
        for peer, lag in self._lags.items():
            link = state.links.get(peer)
            if link is None or not lag.written_bytes:
                continue
            if lag.written_bytes <= lag.gained_bytes + state.settings.log_bytes_max:
                needed = min(needed, _needed_by(link, state, upto))
            elif lag.gained_bytes:
                lag.written_bytes = lag.gained_bytes = 0  # it loses the log, and may do better with a state transfer
        return needed


def _needed_by(link: Link, state: ReplicaState, upto: Index) -> Index:
    log = state.log
    if log.find_position(link.vector, {state.actor}, upto) is None:
        return log.start_index  # it fetches a state, perhaps from another leader, and will continue from here
    return link.needs_from(state, upto)
