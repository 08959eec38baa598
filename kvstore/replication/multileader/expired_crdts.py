"""Deletes the CRDTs that have expired.

A leader cannot remove such a row on its own, as it does with a plain value. Writes are changes of the value, so a
later expiry that is still in transit would keep the value at some leaders and not at others. It writes a delete
instead, which all leaders apply.

That delete must not defeat a later expiry either. So the leader first requests the vectors of all others, and waits
until it has applied them. While a leader is away, expired values keep their space.
"""

from typing import TYPE_CHECKING, Final

from kvstore.core.causality import EMPTY_VERSIONS, Context, Sibling, Versions, descends, joined
from kvstore.core.crdt import deltas, expiry
from kvstore.core.crdt.state import merge_states
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, Millis
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.table_scans import Tombstones

if TYPE_CHECKING:
    from kvstore.replication.multileader.replica import MultileaderReplica

KEYS_PER_TICK: Final = 200
BYTES_PER_TICK: Final = 256 << 10
"""A delete names all that it removes, so it is as large as its value."""


def due_at(replica: "MultileaderReplica", known: Versions) -> Millis | None:
    """Return when a value has expired by the clocks of all leaders; None if this leader never deletes it."""
    gone = expiry.gone_from(known)
    if not gone or replica.is_offline_leader:  # it does not know the other offline leaders
        return None
    return Millis(gone + replica.clock.ahead_ms_max)


class ExpiredCrdts:
    """The rounds of one leader. Each confirms that it has all writes that were made up to some time."""

    def __init__(self, expiring: Tombstones) -> None:
        self._expiring = expiring
        self._confirmed_until = Millis(0)
        self._round_began: Millis | None = None
        self._awaited: Context | None = None
        """What all leaders had applied when they answered in this round."""

    def tick(self, replica: "MultileaderReplica", now: Instant, out: Effects) -> bool:
        """Delete some values that are due, or continue the round. Return False if it must wait for longer."""
        if not (replica.is_serving and replica.membership.is_settled) or replica.is_splitting or replica.has_kept_log:
            return False

        due = self._expiring.next_at
        if self._round_began is None and due is not None and due > self._confirmed_until:
            self._begin_round(replica, now, out)
        self._end_round_if_complete(replica)
        self._delete_some(replica, now)
        if self._round_began is None:
            return True

        # These peers may know of writers that this leader does not, so their vectors cannot end the round yet.
        uncertain = [link for link in replica.links.values() if link.knows_other_leaders(replica)]
        for link in uncertain:
            if link.peer not in replica.down:
                link.request_vector(replica, out)
        return not (uncertain or replica.down)

    def _begin_round(self, replica: "MultileaderReplica", now: Instant, out: Effects) -> None:
        self._round_began = now.wall
        self._awaited = None
        for link in replica.links.values():
            link.require_new_vector(replica)
            if link.peer not in replica.down:
                link.request_vector(replica, out)

    def _end_round_if_complete(self, replica: "MultileaderReplica") -> None:
        links = replica.links.values()
        if self._round_began is None or not all(link.has_reliable_vector(replica) for link in links):
            self._awaited = None
            return

        if self._awaited is None:
            self._awaited = {}
            for link in links:
                self._awaited = joined(self._awaited, link.vector)
        if descends(replica.vector, self._awaited):
            self._confirmed_until = self._round_began
            self._round_began = None

    def _delete_some(self, replica: "MultileaderReplica", now: Instant) -> None:
        until = min(self._confirmed_until, now.wall)
        size = 0
        for key in self._expiring.pop_due(until, KEYS_PER_TICK):
            if size < BYTES_PER_TICK:
                size += self._delete(replica, key, now)
            else:
                self._expiring.retry_at([key], until)

    def _delete(self, replica: "MultileaderReplica", key: bytes, now: Instant) -> int:
        """Delete a value, and return the size of that write."""
        try:
            replica.row_repair.check(replica, key)
            fields = merge_states(replica.table.known(key)).fields
        except Corruption:
            return 0  # its repair records it again

        removal = deltas.encode(deltas.Delta(removed=fields, added={}))
        write = Sibling(replica.actor, replica.counter + 1, replica.clock.reserve(now.wall, 1), removal)
        replica.step_log.write(replica, Change(key, write), EMPTY_VERSIONS)
        return len(removal)
