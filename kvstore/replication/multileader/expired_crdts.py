"""Deletes the CRDTs that have expired, and the resets that deleted counters leave (`crdt/counter_resets.py`).

A leader cannot remove such a row on its own, as it does with a plain value. Writes are changes of the value, so a
concurrent one would leave different rows at the leaders. It writes a delete instead, which all leaders apply.

That delete must not defeat a later expiry, so it waits for a round (`vector_rounds.py`). It also waits until the row is
stable, because a leader that has not applied it may still add to an old sum. While a leader is away, the rows stay.
"""

from typing import TYPE_CHECKING, Final

from kvstore.clocks.causality import EMPTY_VERSIONS, Context, Sibling, Versions, descends
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, Millis
from kvstore.crdt import deltas
from kvstore.crdt.state import merge_states
from kvstore.crdt.updates import Type
from kvstore.replication.crdt import causal_records
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.vector_rounds import INTERVAL_MS_MIN
from kvstore.replication.table_scans import Tombstones

if TYPE_CHECKING:
    from kvstore.replication.multileader.replica import MultileaderReplica

KEYS_PER_TICK: Final = 200
BYTES_PER_TICK: Final = 256 << 10
"""A delete names all that it removes, so it is as large as its value."""


def due_at(replica: "MultileaderReplica", known: Versions) -> Millis | None:
    """Return when a value has expired by the clocks of all leaders; None if this leader never deletes it."""
    gone = causal_records.gone_from(known)
    if not gone or replica.is_offline_leader:  # it does not know the other offline leaders
        return None
    return Millis(gone + replica.clock.ahead_ms_max)


def delete_some(replica: "MultileaderReplica", now: Instant, due: Tombstones, until: Millis, stable: Context) -> None:
    """Delete some of the rows that were due by the time `until`."""
    size = 0
    for key in due.pop_due(until, KEYS_PER_TICK):
        try:
            replica.row_repair.check(replica, key)
            known = replica.table.known(key)
            if not descends(stable, known.context):
                due.retry_at([key], Millis(now.wall + INTERVAL_MS_MIN))
            elif size < BYTES_PER_TICK:
                size += _delete(replica, now, key, known)
            else:
                due.retry_at([key], until)
        except Corruption:
            continue  # its repair records it again


def _delete(replica: "MultileaderReplica", now: Instant, key: bytes, known: Versions) -> int:
    """Delete a value, and return the size of that write. Raises Corruption before it changes anything."""
    removal = deltas.encode(deltas.Delta(removed=merge_states(known).fields, added={}))
    write = Sibling(replica.actor, replica.counter + 1, replica.clock.reserve(now.wall, 1), removal)
    replica.step_log.write(replica, Change(key, write), EMPTY_VERSIONS)
    return len(removal)


def removes_only_resets(change: Change) -> bool:
    """Return whether the change of a CRDT is such a delete, of a counter whose own delete watches have received."""
    if change.sibling.client or change.sibling.value is None:
        return False
    return deltas.decode(change.sibling.value).removed.keys() == {Type.RESET}
