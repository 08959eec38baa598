"""Removes the hidden values of a key in the background, once no replica can renew them (`hidden_values.py`).

A write that leaves many of them fetches the key from all replicas, and does not wait for the answers. These bring all
renewals that were made until then. So the last answer removes the values that had expired before.
"""

from typing import Final, NamedTuple

from kvstore.clocks.causality import Versions, write_order
from kvstore.clocks.encoding import encode
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, NodeId
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import Fetch, Fetched, Record
from kvstore.replication.leaderless.state import ReplicaState

VALUES_MIN: Final = 8
"""Fewer hidden values are not worth the messages."""
CHECKS_MAX: Final = 1_000
PATIENCE_MS: Final = 10_000
"""After this time, the next write of its key replaces a check that is still unanswered."""


class _Check(NamedTuple):
    number: int
    certain: int
    """A time that the clocks of all replicas had passed when it began."""
    answered: set[NodeId]


class RenewalChecks:
    """The open checks of one coordinator. No message is repeated: the next write of the key begins another check."""

    def __init__(self) -> None:
        self._checks: dict[bytes, _Check] = {}
        self._keys: dict[int, bytes] = {}

    def on_written(self, state: ReplicaState, now: Instant, key: bytes, after: Versions, out: Effects) -> None:
        """Begin a check if a key has many values that have expired by all clocks."""
        certain = now.wall - state.clock.ahead_ms_max
        can_succeed = state.down.isdisjoint(state.peers) and state.clock.is_wall_checked
        if not can_succeed or sum(each.has_expired(certain) for each in after.siblings) < VALUES_MIN:
            return

        if earlier := self._checks.get(key):
            if certain < earlier.certain + PATIENCE_MS:
                return
            self._end(key)
        elif len(self._checks) == CHECKS_MAX:
            self._end(next(iter(self._checks)))

        check = self._checks[key] = _Check(state.next_number(), certain, set())
        self._keys[check.number] = key
        out.send += [(peer, Fetch(check.number, [key], digests=False, is_repair=True)) for peer in state.peers]

    def on_fetched(self, state: ReplicaState, peer: NodeId, reply: Fetched) -> list[Record]:
        """Handle an answer. Return the record without its hidden values if that is stored now, and must be sent."""
        key = self._keys.get(reply.id)
        records = [record for record in reply.answers if record]
        # A replica that has lost its record may have passed a renewal on before.
        if key is None or not records or reply.recovering:
            return []
        try:
            state.merge([(key, record) for record in records])
            known = state.table.known(key)
        except Corruption:
            return []

        check = self._checks[key]
        check.answered.add(peer)
        if not check.answered.issuperset(state.peers):
            return []
        self._end(key)
        if state.is_changing or state.is_splitting:
            return []

        # The newest sibling stays, because a reader that takes the newest would otherwise get an older value.
        newest = max(known.siblings, key=write_order, default=None)
        left = tuple(each for each in known.siblings if each is newest or not each.has_expired(check.certain))
        after = Versions(known.context, left)
        record = encode(after)
        state.store(key, record, after, [])
        state.step_log.log_freed()
        return [(key, record)]

    def _end(self, key: bytes) -> None:
        del self._keys[self._checks.pop(key).number]
