"""The ways in which the records of a leader change: by its own writes, by change sets of others, and as a whole.

Each function changes the table at once, and reports the change, so that it is in the log at the end of the step
(`step_log.py`). The conflict policy decides what a write leaves of a record (`conflict_policies.py`).
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from kvstore.clocks.causality import EMPTY_VERSIONS, Context, Sibling, Versions, covers
from kvstore.clocks.encoding import decode, encode_context, encode_single, has_context
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.core.errors import Corruption
from kvstore.replication.dropped_values import dropped_by
from kvstore.replication.multileader.change_sets import Change, ChangeSet
from kvstore.replication.multileader.conflict_policies import (
    LAST_WRITER_WINS,
    concurrent,
    encode_record,
    merged_ahead,
    rolled_back,
)
from kvstore.replication.multileader.settings import are_plain

if TYPE_CHECKING:
    from kvstore.replication.multileader.state import ReplicaState


# ── writes ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def apply_own_write(state: "ReplicaState", change: Change, after: Versions) -> None:
    """Apply one write of this leader, which leaves `after` as the record of its key."""
    state.add_own_writes([change])
    _put(state, change.key, after)
    observe_writes(state, [change.sibling])  # a restored write keeps its timestamp, which may be ahead of the clock


def apply_change_set(state: "ReplicaState", change_set: ChangeSet, data: bytes, fetched: Context) -> None:
    """Apply another leader's change set, whose encoding is `data`. Everything that it depends on must be applied.

    `fetched` is the goal of a state transfer, whose source has reported the values that those writes dropped.
    """
    table = state.table
    policy = state.settings.policy
    is_plain = are_plain(state.settings)
    changed_keys: list[bytes] = []

    for change in change_set.changes:
        sibling = change.sibling
        try:
            is_first_attempt = table.is_new(sibling.client, sibling.sequence) if sibling.client else True
            row = row_after(table.record(change.key), change) if is_plain and is_first_attempt else None
            known = table.known(change.key) if row is None else EMPTY_VERSIONS
        except Corruption:
            state.on_damage(change.key)  # the leader that repairs the row will have applied this change set, too
            continue

        if row is not None:  # the fast path: the put replaces the whole row
            table.put(change.key, row)
            changed_keys.append(change.key)
            continue

        after = policy.after(known, change)
        if policy is LAST_WRITER_WINS and known.siblings and not covers(fetched, sibling.dot):
            state.step_log.add_lost(LAST_WRITER_WINS.lost(known, change))
        if after is not known:
            _put(state, change.key, after)
            changed_keys.append(change.key)
            state.corrections.on_applied(state, change, known, after)

    _remember_all(state, change_set.changes)
    state.add_change_set(change_set, data, changed_keys)


def row_after(record: bytes, change: Change) -> bytes | None:
    """Return the row after another leader's plain put if that put has seen the whole row; None if it has not."""
    sibling = change.sibling
    seen = change.context
    if sibling.value is None or sibling.expires or not has_context(record, encode_context(seen) if seen else b""):
        return None
    return encode_single(sibling)


def _put(state: "ReplicaState", key: bytes, versions: Versions) -> None:
    state.table.put(key, encode_record(versions))
    if any(each.value is None or each.expires for each in versions.siblings):
        state.garbage.record(key, versions)


# ── whole records ─────────────────────────────────────────────────────────────────────────────────────────────────────


def merge_record(state: "ReplicaState", key: bytes, record: bytes, their_vector: Context, *, rolls_back: bool) -> None:
    """Merge another leader's record of a key (b"": none). `their_vector` is what that leader had applied."""
    theirs = decode(record) if record else EMPTY_VERSIONS
    try:
        known = state.table.known(key)
    except Corruption:
        observe_writes(state, theirs.siblings)
        state.on_damage(key)
        return

    # A leader that has applied nothing got its records from a leader that it fetched state from before.
    ours = known if state.vector else EMPTY_VERSIONS
    policy = state.settings.policy
    merge = rolled_back if rolls_back else merged_ahead
    both = merge(policy, ours, state.vector, theirs, their_vector)

    if policy is LAST_WRITER_WINS and both.siblings:
        rivals = concurrent(ours, state.vector, theirs, their_vector)
        state.step_log.add_lost(dropped_by(both.siblings[0], rivals, key))
    if rolls_back or ours is not known:
        _forget_undone(state, known, both, their_vector)
    else:
        state.corrections.on_merged(state, key, known, both)
    observe_writes(state, theirs.siblings)

    if both != known:
        replace_record(state, key, encode_record(both))
        if both.siblings:
            state.garbage.record(key, both)


def replace_record(state: "ReplicaState", key: bytes, record: bytes) -> None:
    """Replace the record of a key (b"": none), whatever was written."""
    state.table.put(key, record)
    state.step_log.add_record(key, record)


# ── the clock and the operations of clients ───────────────────────────────────────────────────────────────────────────


def observe_writes(state: "ReplicaState", siblings: Iterable[Sibling]) -> None:
    """Record writes that are stored here, so that later writes get larger timestamps, and retries are recognised."""
    for sibling in siblings:
        state.clock.observe(Timestamp(sibling.timestamp))
        if sibling.client:
            state.table.remember(sibling.client, sibling.sequence, sibling.timestamp)
        if sibling.fingerprint:
            state.table.remember_fingerprint(sibling)


def _forget_undone(state: "ReplicaState", known: Versions, after: Versions, their_vector: Context) -> None:
    """Forget the writes of an earlier transfer that this one undoes. No client has replaced them, so a retry counts."""
    left = {each.operation for each in after.siblings}
    for each in known.siblings:
        if each.client and each.operation not in left and not covers(their_vector, each.dot):
            state.table.forget(*each.operation)
            state.step_log.add_operations([(*each.operation, 0)])


def _remember_all(state: "ReplicaState", changes: list[Change]) -> None:
    """Remember the operations in runs: consecutive changes are mostly consecutive operations of one client."""
    if not changes:
        return

    first = changes[0].sibling
    count = 0
    for change in changes:
        one = change.sibling
        if (
            one.client != first.client
            or one.sequence != first.sequence + count
            or one.timestamp != first.timestamp + count
        ):
            _remember_run(state, first, count)
            first = one
            count = 0
        count += 1
    _remember_run(state, first, count)

    for change in changes:
        if change.sibling.fingerprint:
            state.table.remember_fingerprint(change.sibling)


def _remember_run(state: "ReplicaState", first: Sibling, count: int) -> None:
    table = state.table
    state.clock.observe(Timestamp(first.timestamp + count - 1))
    if not first.client:
        return

    if count > 1 and table.is_new(first.client, first.sequence):
        table.remember_all(first.client, first.sequence, count, first.timestamp)
    else:
        for offset in range(count):
            table.remember(first.client, first.sequence + offset, first.timestamp + offset)
