"""Marks the writes that may hit a lock or an election, before the leader proposes them.

A plain put reads nothing when it is applied, and should stay that cheap. So only the leader looks at the keys, and only
in partitions with values that expire, as every lock does. It adds `SPARES_LOCK` to the condition of a write whose key
holds a lock, or may get one from an entry in progress. The state machine then decides, so a needless mark is harmless.
"""

from collections.abc import Collection
from itertools import chain, repeat
from typing import TYPE_CHECKING

from msgspec.msgpack import encode
from msgspec.structs import replace

from kvstore.core.errors import Corruption
from kvstore.data_model.commands import SPARES_LOCK, Command, CommandBatch, Condition, Kind, PutBatch
from kvstore.data_model.typed_values import is_lock
from kvstore.node.leader.rows.mvcc_store import PartitionRows
from kvstore.node.leader.serving.queued_writes import QueuedWrite
from kvstore.node.step.requests import Acks
from kvstore.transactions.messages import PrepareRequest, keys_written

if TYPE_CHECKING:
    from kvstore.node.leader.group.partition_group import PartitionGroup


def locks_written(writes: list[QueuedWrite]) -> set[bytes]:
    """Return the keys in which these writes put locks."""
    batches = (write.batch for write in writes if isinstance(write.batch, CommandBatch))
    return {each.key for batch in batches for each in batch.commands if each.ttl_ms and is_lock(each.value)}


def sparing_locks(group: "PartitionGroup", write: QueuedWrite, in_progress: Collection[bytes]) -> QueuedWrite:
    """Return the write with its marks. `in_progress` has the `locks_written` that are not applied yet."""
    batch = write.batch
    if not isinstance(batch, PutBatch | CommandBatch | PrepareRequest):
        return write

    keys = keys_written(batch)
    locks = {key for key in keys if key in in_progress} | _applied_locks(group, write, keys)
    if not locks:
        return write

    commands = [
        replace(each, condition=each.condition | SPARES_LOCK) if each.key in locks and _is_plain(each) else each
        for each in batch.commands
    ]
    if commands == batch.commands:
        return write

    if isinstance(batch, PutBatch):
        batch = CommandBatch(batch.client, batch.answered_below, False, commands)
    else:
        batch = replace(batch, commands=commands)

    # Its result is now known only when it is applied.
    acks = Acks.MAJORITY if write.acks == Acks.LEADER else write.acks
    return replace(write, data=encode(batch), batch=batch, acks=acks)


def _applied_locks(group: "PartitionGroup", write: QueuedWrite, keys: list[bytes]) -> set[bytes]:
    runs = write.partition_runs or [(write.partition.id, len(keys))]
    states = {partition: group.state_of(partition) for partition, _ in runs if group.has_expiring_values(partition)}
    if not states:
        return set()

    pairs = zip(keys, chain.from_iterable(repeat(states.get(each), count) for each, count in runs), strict=True)
    return {key for key, state in pairs if state is not None and _may_hold_lock(state.rows, key)}


def _may_hold_lock(rows: PartitionRows, key: bytes) -> bool:
    try:
        return rows.holds_lock(key)
    except Corruption:
        return True  # the other replicas can tell


def _is_plain(command: Command) -> bool:
    """Return whether it is a write of data, and not one of those that acquire, renew or release a lock."""
    if command.condition == Condition.TIMESTAMP:
        is_renewal = command.duration_ms > 0 and is_lock(command.value)
        is_release = command.kind == Kind.DELETE and command.layer_mark > 0
        return not (is_renewal or is_release)
    return command.condition == Condition.NONE
