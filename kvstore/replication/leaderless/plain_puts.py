"""Shortcuts for plain puts, with the same result as the general way in `writes.py` and `ReplicaState.merge`.

They work on parallel lists of keys and values, because an object and a call for each put cost more than its bytes.

    the coordinator       A put has nearly always seen the whole record of its key: the record begins with the context
                          of the put. Then the new record has one sibling, and nothing is merged.
    the other replicas    They nearly always have the same record as the coordinator had: its digest is the one in
                          `Superseded`. Then merging would give the coordinator's record, which is stored as it is.
"""

from kvstore.clocks.causality import (
    EMPTY_VERSIONS,
    Sibling,
    after_write,
    context_for_writer,
    covers,
    gaps,
    lacks_named_write,
    replaced_twins,
)
from kvstore.clocks.encoding import (
    decode,
    decode_context,
    encode,
    encode_context,
    encode_replacing_all,
    encoded_context_of,
    has_context,
    have_single_sibling,
)
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.clocks.overwrites import context_of_write
from kvstore.core.errors import (
    Corruption,
    KvError,
)
from kvstore.core.ids import Instant
from kvstore.data_model.commands import PutBatch, TimestampRun
from kvstore.partitioning.hashing import digests_of_change
from kvstore.replication.dropped_values import DroppedValue, dropped_unseen
from kvstore.replication.leaderless.effects import WriteRequested
from kvstore.replication.leaderless.messages import Record, Store, Superseded
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.leaderless.write_checks import checked_context
from kvstore.replication.write_rules import (
    contexts_for_fast_path,
    exceeds_limits,
    is_backdated,
)


def put_all(
    state: ReplicaState,
    now: Instant,
    request: WriteRequested,
    records: dict[bytes, bytes],
    replaced: Superseded,
) -> tuple[TimestampRun, int] | None:
    """Execute these commands if they are new puts.

    Return the results and the largest number of siblings of one key. Return None, and change nothing, if the commands
    are not of that kind or one of them is refused. The new records are added to `records`, and what they replace to
    `replaced`.
    """
    puts = request.commands
    table = state.table
    if not isinstance(puts, PutBatch) or state.row_repair or not table.is_new(request.client, puts.first):
        return None
    if request.has_waited or is_backdated(state.settings, request):
        return None

    # First compute all new records. Nothing is stored yet, because any put may still need the slow path.
    keys = puts.keys
    client = request.client
    sequence = puts.first
    most_siblings = 1
    latest: dict[bytes, bytes] = {}
    rewritten: list[tuple[bytes, bytes]] = []
    lost: list[DroppedValue] = []
    may_drop = state.settings.lww and bool(puts.contexts)
    try:
        state.check_writable(request.needed, sloppy=request.sloppy)
        request.attempt.check_not_expired(now)

        before = table.records(keys)
        may_merge = state.settings.merger is not None
        if may_merge and (len(set(keys)) < len(keys) or not have_single_sibling(filter(None, before))):
            return None  # merged values are handled one by one, too
        seen = _contexts_of(state, puts, before)
        if seen is None or (puts.contexts and any(map(_is_early, before, seen))):
            return None

        state.clock.observe(Timestamp(table.timestamp))  # timestamps must be larger than those of all replaced values
        first = state.clock.reserve(now.wall, len(keys))
        writes = [
            Sibling(state.actor, state.counter + number, first - 1 + number, value, client, sequence - 1 + number)
            for number, value in enumerate(puts.values, 1)
        ]

        # Assume that each put replaces its whole record, and then correct the few that do not.
        after, contexts = encode_replacing_all(seen, writes)
        for at, (key, stored, context) in enumerate(zip(keys, before, seen, strict=True)):
            # Where the last writer wins, the context was taken from the stored record, also for a repeated key.
            record = stored if state.settings.lww else latest.get(key, stored)
            if not has_context(record, context):
                beside = _put_beside_siblings(state, now, key, record, context, writes[at])
                if beside is None:
                    return None
                after[at], contexts[at], siblings = beside
                most_siblings = max(most_siblings, siblings)
            if may_drop:
                lost += _dropped_by_put(key, puts.contexts[at], latest.get(key, stored), after[at])
            if key in latest or key in records:
                rewritten.append((latest.get(key, stored), after[at]))
            latest[key] = after[at]
    except KvError:
        return None  # the slow path reports the error

    # All puts are accepted. Their operations are remembered, so that a retry writes nothing.
    state.counter += len(writes)
    state.step_log.lost += lost
    table.remember_all(client, sequence, len(writes), first)
    replaced.runs.append((client, sequence, len(writes), first))
    for earlier, later in rewritten:
        state.step_log.log_replaced(decode(earlier), decode(later))

    if len(latest) < len(keys):  # of a repeated key, only the last record is stored
        keys = list(latest)
        before = table.records(keys)
        after = list(latest.values())
    hashes, old, new = digests_of_change(keys, before, after)
    table.put_all(keys, after, hashes, old, new)

    # The other replicas get one record for each key, so they compare with what was there before its first write.
    replaced.digests.extend(digest for key, digest in zip(keys, old, strict=True) if key not in records)
    records.update(latest)
    if most_siblings > 1:
        _count_siblings(state, list(latest.items()))
    return TimestampRun(first, len(writes), contexts), most_siblings


def _contexts_of(state: ReplicaState, puts: PutBatch, before: list[bytes]) -> list[bytes] | None:
    """Return the context of each put; None if they must take the slow path. Raise Corruption."""
    if state.settings.lww:  # the new timestamp will be the largest, so the put replaces everything
        return [encoded_context_of(record) if record else b"" for record in before]
    return contexts_for_fast_path(puts, before)


def _dropped_by_put(key: bytes, stated: bytes, before: bytes, after: bytes) -> list[DroppedValue]:
    """Return what a put with this context drops where the last writer wins (`write_rules.py`). Raise Corruption."""
    if not (stated and before) or has_context(before, stated):
        return []
    return dropped_unseen(key, context_of_write(stated), decode(before), decode(after))


def _is_early(record: bytes, context: bytes) -> bool:
    """Return whether a put names a value that has not arrived (`early_writes.py`). Raise Corruption."""
    if not context or has_context(record, context):
        return False
    return lacks_named_write(decode(record) if record else EMPTY_VERSIONS, decode_context(context))


def _put_beside_siblings(
    state: ReplicaState, now: Instant, key: bytes, record: bytes, context: bytes, write: Sibling
) -> tuple[bytes, bytes, int] | None:
    """Handle a put that has not seen the whole record. Return the new record and context, encoded, and the number of
    siblings; None if the put must take the slow path. Raise InvalidRequest or Corruption.
    """
    known = decode(record) if record else EMPTY_VERSIONS
    if covers(known.context, write.dot) or gaps(context_of_write(context)):
        return None
    after = after_write(known, write, checked_context(state, now, key, context, known))
    if exceeds_limits(state.settings, known, after, now.wall):
        return None
    if replaced_twins(known.siblings, after.siblings) or any(each.parts for each in after.siblings):
        return None
    return encode(after), encode_context(context_for_writer(after, write.dot)), after.sibling_count


def try_store_unmerged(state: ReplicaState, message: Store) -> bool:
    """Store the records if this replica had the same ones as their coordinator. Otherwise only return False."""
    replaced = message.replaced
    table = state.table
    if replaced is None or state.row_repair:
        return False
    if not all(table.is_new(client, sequence) for client, sequence, _, _ in replaced.runs):
        return False

    keys = [key for key, _ in message.records]
    after = [record for _, record in message.records]
    try:
        before = table.records(keys)
    except Corruption:
        return False
    hashes, old, new = digests_of_change(keys, before, after)
    if old != replaced.digests:
        return False
    table.put_all(keys, after, hashes, old, new)
    for run in replaced.runs:
        table.remember_all(*run)
    state.step_log.log(message.records)
    if replaced.has_siblings:
        _count_siblings(state, message.records)
    return True


def _count_siblings(state: ReplicaState, records: list[Record]) -> None:
    """Record which of these keys have several siblings."""
    for key, record in records:
        siblings = decode(record).sibling_count
        if siblings > 1:
            state.sibling_counter.observe(key, siblings)
