"""Deletes the expired content of CRDTs, and the resets that deleted counters leave (`crdt/counter_resets.py`).

A leader cannot remove such a row on its own, as it does with a plain value. Writes are changes of the value, so a
concurrent one would leave different rows at the leaders. It writes a delete instead, which all leaders apply.

That delete must not defeat a later expiry, so it waits for a round (`vector_rounds.py`). It also waits until the row is
stable, because a leader that has not applied it may still add to an old sum. While a leader is away, the rows stay.
"""

from typing import Final

from kvstore.clocks.causality import Context, Sibling, Versions, descends
from kvstore.core.errors import Corruption
from kvstore.core.ids import Instant, Millis
from kvstore.crdt import deltas
from kvstore.crdt.data_types import Dot
from kvstore.crdt.state import merge_states
from kvstore.crdt.updates import METADATA_TYPES
from kvstore.replication.crdt import causal_records
from kvstore.replication.crdt.causal_writes import without_expired
from kvstore.replication.crdt.expiry import Deadlines
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.record_changes import apply_own_write
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.multileader.vector_rounds import INTERVAL_MS_MIN
from kvstore.replication.table_scans import Tombstones

KEYS_PER_TICK: Final = 200
BYTES_PER_TICK: Final = 256 << 10
"""A delete names all that it removes, so it is as large as its value."""


def due_at(state: ReplicaState, known: Versions) -> Millis | None:
    """Return when some content has expired by the clocks of all leaders; None if this leader never deletes it."""
    gone = causal_records.hides_from(known)
    if not gone or state.is_offline_leader:  # it does not know the other offline leaders
        return None
    return Millis(gone + state.clock.ahead_ms_max)


def delete_some(state: ReplicaState, now: Instant, due: Tombstones, until: Millis, stable: Context) -> None:
    """Delete some of the rows that were due by the time `until`."""
    size = 0
    for key in due.pop_due(until, KEYS_PER_TICK):
        if size >= BYTES_PER_TICK:
            due.retry_at([key], until)
            continue

        dot = (state.actor, state.counter + 1)
        timestamp = state.clock.reserve(now.wall, 1)
        try:
            state.row_repair.check(state, key)
            known = state.table.known(key)
            removal = removal_of(known, dot, timestamp, until - state.clock.ahead_ms_max, stable)
        except Corruption:
            continue  # its repair records it again

        if removal is None:
            due.retry_at([key], Millis(now.wall + INTERVAL_MS_MIN))
        else:
            change = Change(key, Sibling(*dot, timestamp, removal))
            apply_own_write(state, change, state.settings.policy.after(known, change))
            size += len(removal)


def removal_of(known: Versions, dot: Dot, timestamp: int, until: int, stable: Context) -> bytes | None:
    """Return the encoded delta that removes what had expired by a confirmed time; None if that has to wait."""
    state = merge_states(known)
    gone = causal_records.gone_from(known)
    is_whole = gone is not None and gone <= until

    # A busy row is never stable as a whole, but its expired content is.
    if not (descends(stable, known.context) if is_whole else Deadlines(state).is_final(until, stable)):
        return None
    left = {} if is_whole else without_expired(state, dot, timestamp, until)
    return deltas.encode(deltas.between(state.fields, left))


def removes_only_metadata(change: Change) -> bool:
    """Return whether the change of a CRDT is such a delete, of a value whose own delete watches have received."""
    if change.sibling.client or change.sibling.value is None:
        return False
    removed, added = deltas.decode(change.sibling.value)
    return not added and METADATA_TYPES.issuperset(removed)
