"""Shortcuts for plain puts. Each leaves the same state and answers as the general way, `apply_batches.py`.

    functions                            gain   for
    apply_put_batch                      2.7    a batch of puts among other batches of its partition
    apply_new_puts                       3.0    a partition's only batch in an entry, or its part of a larger batch
    as_puts                              1.7    the same with conditions that hold
    puts_are_new_after, apply_buffered   6.0    a batch with a put or two for each of many partitions
    has_valid_puts, commit_puts          1.5    a transaction of puts in several partitions of the group

The gain is the CPU time of `SharedState.apply` without any shortcut, divided by that with them, for entries of that
kind with 64 puts of 100 bytes. Applying is only a part of what a write costs.

The state machine tries these first. They take only *new* puts without a ttl: their sequence numbers exceed all
that the partition knows of the client, so they are no retries.

After a crash a partition may have an entry in its rows already: wholly if it is ahead (`shared_state.py`), or partly if
it is redoing (`rows/flush.py`). No shortcut applies then.

The simulator switches the shortcuts off on some replicas (`uses_fast_paths`), so that the replicas check each other. A
new shortcut has to gain 10 % end to end.
"""

from kvstore.core.ids import Index
from kvstore.core.write_status import Status
from kvstore.data_model.commands import SEQUENCE_MAX, SPARES_LOCK, Command, Condition, Kind, PutBatch, TimestampRun
from kvstore.node.leader.rows.mvcc_store import SORTED_RUN_WRITES
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.put_buffer import BufferedPuts, columns_of
from kvstore.node.storage.answers import CommandAnswer, Window
from kvstore.transactions.messages import PrepareRequest

# members of an enum are slow to look up
_PUT = int(Kind.PUT)
_ABSENT = int(Condition.ABSENT)
_WRITTEN = int(Status.WRITTEN)


def apply_put_batch(state: PartitionState, batch: PutBatch, window: Window, timestamp: int) -> TimestampRun:
    """Write a whole batch of puts that are neither retried nor locked. `window` has the answers of its client."""
    state.rows.put_all(batch, timestamp)
    window.written(batch.first, len(batch), timestamp)
    return TimestampRun(timestamp, len(batch))


def apply_new_puts(state: PartitionState, index: Index, timestamp: int, batch: PutBatch, start: int, end: int) -> int:
    """Do what `apply_batches` does for the usual part of a batch: puts that are neither retried, redone nor locked.

    Return the bytes that this adds to the memory table; 0, without any effect, for other puts. The caller has to
    `advance` the state before it is used.
    """
    position = index + state.offset
    window = state.client_table.window(batch.client)
    first = batch.first + start
    if first <= window.sequence_max or position <= state.rows.meta.redo_until or state.open.locks.prepared:
        return 0
    table = state.rows.dirty
    size_bytes = table.size_bytes
    if end - start == 1:
        table.put(batch.keys[start], timestamp, batch.values[start])
    else:
        table.put_all(batch.keys[start:end], batch.values[start:end], range(timestamp, timestamp + end - start))
    window.written(first, end - start, timestamp)
    state.last_change = position  # type: ignore[assignment]  # a call of Index would cost a tenth of this function
    if len(table.keys) - table.sorted_writes >= SORTED_RUN_WRITES:
        state.rows.sort_new_keys()
    return table.size_bytes - size_bytes


def puts_are_new_after(state: PartitionState, index: int, client: int) -> int | None:
    """Return the sequence after which the entry at `index` writes all puts of a client; None if there is none."""
    if state.has_applied(index) or not state.rows.is_consistent or state.open.locks.prepared or state.seal is not None:
        return None
    sequence_max = state.client_table.new_after(client)
    return None if sequence_max == SEQUENCE_MAX else sequence_max


def apply_buffered(state: PartitionState, puts: BufferedPuts) -> None:
    """Take over puts that the group has applied. The caller has to `advance` the state before it is used."""
    keys, values, timestamps, sequences, clients, last_index = columns_of(puts)
    state.rows.dirty.put_all(keys, values, timestamps)
    state.client_table.add_written(clients, sequences, timestamps)
    state.last_change = Index(last_index + state.offset)
    state.rows.sort_new_keys()


def as_puts(state: PartitionState, client: int, commands: list[Command]) -> PutBatch | None:
    """Return plain puts with the same effect, if the commands are puts of different keys whose conditions hold."""
    first = commands[0].sequence
    values = {}
    for command in commands:
        if command.kind != _PUT or command.ttl_ms or command.condition & SPARES_LOCK:
            return None
        if command.condition:
            # no version has the timestamp 0
            expected = 0 if command.condition == _ABSENT else (command.timestamp or -1)
            if state.rows.lasting_timestamp(command.key) != expected:
                return None
        values[command.key] = command.value

    # A `PutBatch` needs different keys and consecutive sequences.
    if not len(values) == len(commands) == commands[-1].sequence - first + 1:
        return None
    return PutBatch(client, 0, first, [*values], [*values.values()])


def has_valid_puts(state: PartitionState, branch: PrepareRequest) -> bool:
    """Return whether a branch is the usual one: new, with plain puts, and with checks of single keys that hold.

    The state must be neither ahead nor redoing, and have no prepared transactions.
    """
    if branch.snapshot or branch.ranges or branch.fingerprint or branch.valid_until:
        return False
    if branch.sequence <= state.client_table.window(branch.client).sequence_max:
        return False
    for command in branch.commands:
        if command.kind != _PUT or command.ttl_ms or command.condition:
            return False
    for check in branch.checks:  # noqa: SIM110  # a generator costs more than the check
        if state.rows.lasting_timestamp(check.key) != check.timestamp:
            return False
    return True


def commit_puts(state: PartitionState, branch: PrepareRequest, timestamp: int, committed: int) -> CommandAnswer:
    """Do what `apply_together` does for one branch, if all branches of the transaction are usual ones."""
    answer = (_WRITTEN, committed, timestamp)
    for command in branch.commands:
        state.rows.put(command, timestamp, committed)
        timestamp += 1
    state.client_table.window(branch.client).record_answer(branch.sequence, answer)
    return answer
