"""Fast path for many puts: works on columns, because an object and a call for each put cost more than its bytes.

    the coordinator       A put has nearly always seen the whole record of its key: the record begins with the context
                          of the put. Then the new record has one sibling, and nothing is merged.
    the other replicas    They nearly always have the same record as the coordinator had: its digest is the one in
                          `Superseded`. Then merging would give the coordinator's record, which is stored as it is.

In all other cases the writes are handled one by one (`writes.py`, `LeaderlessReplica.merge`), with the same result.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from kvstore.core.causality import (
    Sibling,
    decode,
    encode_replacing_all,
    encoded_context_of,
    has_context,
    have_single_sibling,
)
from kvstore.core.commands import PutBatch, StampRun
from kvstore.core.errors import Corruption, KvError
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import Instant
from kvstore.placement.hashing import digests_of_change
from kvstore.replication.leaderless.effects import WriteRequested
from kvstore.replication.leaderless.messages import Record, Store, Superseded

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica

Beside = Callable[["LeaderlessReplica", bytes, bytes, Sibling], tuple[bytes, bytes, int] | None]
"""Handles a put that has not seen the whole record. From the record and the put's context it returns the new record
and context, encoded, and the number of siblings; None if the put is refused.
"""


def put_all(
    replica: "LeaderlessReplica",
    now: Instant,
    request: WriteRequested,
    records: dict[bytes, bytes],
    replaced: Superseded,
    beside: Beside,
) -> tuple[StampRun, int] | None:
    """Execute these commands if they are new puts, of keys that no other write of this step has.

    Return the results and the largest number of siblings of one key. Return None, and change nothing, if the commands
    are not of that kind or one of them is refused. The new records are added to `records`, and what they replace to
    `replaced`.
    """
    puts, table = request.commands, replica.table
    if not isinstance(puts, PutBatch) or replica.row_repair or not table.is_new(request.client, puts.first):
        return None
    keys = puts.keys
    if len(set(keys)) < len(keys) or not records.keys().isdisjoint(keys):
        return None
    most, client, sequence = 1, request.client, puts.first
    try:
        replica.check_reachable(request.needed, sloppy=request.sloppy)
        before = table.records(keys)
        if replica.settings.merger is not None and not have_single_sibling(filter(None, before)):
            return None  # merged values are handled one by one, too
        seen = _contexts_of(replica, puts, before)
        replica.clock.observe(Stamp(table.stamp))  # stamps must be larger than those of all replaced values
        first = replica.clock.reserve(now.wall, len(keys))
        writes = [
            Sibling(replica.actor, replica.counter + number, first - 1 + number, value, client, sequence - 1 + number)
            for number, value in enumerate(puts.values, 1)
        ]
        after, contexts = encode_replacing_all(seen, writes)
        for at, (record, context) in enumerate(zip(before, seen, strict=True)):
            if not has_context(record, context):
                one = beside(replica, record, context, writes[at])
                if one is None:
                    return None
                after[at], contexts[at], siblings = one
                most = max(most, siblings)
    except KvError:
        return None  # the slow path reports the error
    replica.counter += len(keys)
    hashes, old, new = digests_of_change(keys, before, after)
    table.put_all(keys, after, hashes, old, new)
    table.remember_all(client, sequence, len(keys), first)
    changed = list(zip(keys, after, strict=True))
    records.update(changed)
    replaced.digests.extend(old)
    replaced.runs.append((client, sequence, len(keys), first))
    if most > 1:
        count_siblings(replica, changed)
    return StampRun(first, len(keys), contexts), most


def _contexts_of(replica: "LeaderlessReplica", puts: PutBatch, before: list[bytes]) -> list[bytes]:
    """Return the context of each put. Raise Corruption."""
    if replica.settings.lww:  # the new stamp will be the largest, so the put replaces everything
        return [encoded_context_of(record) if record else b"" for record in before]
    return puts.contexts or [b""] * len(before)


def try_store_unmerged(replica: "LeaderlessReplica", message: Store) -> bool:
    """Store these records if this replica had the same ones as their coordinator; otherwise change nothing and
    return False.
    """
    replaced, table = message.replaced, replica.table
    if replaced is None or replica.row_repair:
        return False
    if not all(table.is_new(client, sequence) for client, sequence, _, _ in replaced.runs):
        return False
    keys, after = [key for key, _ in message.records], [record for _, record in message.records]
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
    replica.step_log.log(message.records)
    if replaced.has_siblings:
        count_siblings(replica, message.records)
    return True


def count_siblings(replica: "LeaderlessReplica", records: list[Record]) -> None:
    """Record which of these keys have several siblings."""
    for key, record in records:
        siblings = len(decode(record).siblings)
        if siblings > 1:
            replica.sibling_counter.observe(key, siblings)
