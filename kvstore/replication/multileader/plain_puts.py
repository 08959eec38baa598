"""A shortcut for plain puts, with the same result as the general way in `writes.py`.

It works on parallel lists of keys and values, because an object and a call for each put cost more than its bytes.

A put has nearly always seen the only value of its key: the row begins with the context of the put. Then it replaces
that value, under both policies for plain values, and the new row has one value. This holds at the leader that accepts
the put, and at all others (`record_changes.row_after`).
"""

from kvstore.clocks.causality import (
    EMPTY_VERSIONS,
    Sibling,
    includes,
    replaced_twins,
)
from kvstore.clocks.encoding import (
    decode,
    decode_context,
    encode_context,
    encode_single,
    encoded_context_of,
    has_context,
)
from kvstore.clocks.overwrites import reappearing_values
from kvstore.core.errors import KvError
from kvstore.core.ids import Instant
from kvstore.data_model.commands import PutBatch, TimestampRun
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.conflict_policies import (
    LAST_WRITER_WINS,
    encode_record,
)
from kvstore.replication.multileader.effects import WriteRequested
from kvstore.replication.multileader.settings import are_plain
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.write_rules import (
    contexts_for_fast_path,
    exceeds_limits,
    is_backdated,
)


def put_all(state: ReplicaState, now: Instant, request: WriteRequested) -> tuple[TimestampRun, int] | None:
    """Execute these commands if they are new puts. Return the results and the largest number of siblings of one key.

    Return None, and change nothing, if they are not new puts or one of them must take the slow path.
    """
    puts = request.commands
    table = state.table
    if not isinstance(puts, PutBatch) or not are_plain(state.settings) or state.row_repair.unserved:
        return None

    keys = puts.keys
    client = request.client
    sequence = puts.first
    if not table.is_new(client, sequence) or is_backdated(state.settings, request):
        return None

    is_lww = state.settings.policy is LAST_WRITER_WINS
    try:
        state.check_serving()
        state.check_reachable(request.needed)
        request.attempt.check_not_expired(now)
        before = table.records(keys)
        seen = puts.contexts if is_lww else contexts_for_fast_path(puts, before)
        if is_lww and not seen:  # such a put replaces everything
            seen = [encoded_context_of(record) if record else b"" for record in before]
        if seen is None:
            return None
        contexts = [decode_context(context) if context else {} for context in seen]
    except KvError:
        return None  # the slow path reports the error

    # The second put of a key cannot have seen the first.
    have_seen_all = len(set(keys)) == len(keys) and all(map(has_context, before, seen))
    if not have_seen_all and is_lww and puts.contexts:
        return None

    # Assume that each put replaces its whole row.
    first = state.clock.reserve(now.wall, len(keys))
    actor = state.actor
    counter = state.counter + 1
    writes = [
        Sibling(actor, counter + nth, first + nth, value, client, sequence + nth)
        for nth, value in enumerate(puts.values)
    ]
    changes = list(map(Change, keys, writes, contexts))
    rows = list(map(encode_single, writes))
    client_contexts = [encode_context({actor: write.counter}) for write in writes]
    most_siblings = 1

    # Correct those that do not. Nothing is stored yet, because any of them may still need the slow path.
    if not have_seen_all:
        latest: dict[bytes, bytes] = {}
        for nth, change in enumerate(changes):
            record = latest.get(change.key, before[nth])
            if is_lww:
                if change.key in latest:  # it replaces the earlier put of this batch
                    changes[nth] = Change(change.key, change.sibling, decode(record).context)
            elif not has_context(record, seen[nth]):
                beside = _put_beside_siblings(state, now, record, change)
                if beside is None:
                    return None
                rows[nth], client_contexts[nth], siblings = beside
                most_siblings = max(most_siblings, siblings)
            latest[change.key] = rows[nth]

    for key, row in zip(keys, rows, strict=True):
        table.put(key, row)
    state.add_own_writes(changes)
    table.remember_all(client, sequence, len(keys), first)
    return TimestampRun(first, len(keys), client_contexts), most_siblings


def _put_beside_siblings(
    state: ReplicaState, now: Instant, record: bytes, change: Change
) -> tuple[bytes, bytes, int] | None:
    """Handle a put that has not seen the whole row.

    Return the new row, the encoded context that the client has seen then, and the number of siblings; None if the put
    must take the slow path.
    """
    policy = state.settings.policy
    seen = change.context
    # The slow path refuses an invalid context, and waits for the writes of one that is ahead of this leader. It also
    # gets those with gaps, whose entries no vector includes.
    if min(seen.values(), default=1) <= 0 or not includes(state.vector, seen):
        return None

    known = decode(record) if record else EMPTY_VERSIONS
    after = policy.after(known, change)
    if exceeds_limits(state.settings, known, after, now.wall) or reappearing_values(known, seen, []):
        return None
    if replaced_twins(known.siblings, after.siblings):
        return None
    return encode_record(after), encode_context(policy.seen_by_writer(after, change.sibling.dot)), after.sibling_count
