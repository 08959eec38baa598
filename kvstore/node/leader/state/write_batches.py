"""Applies a client's batch of puts, deletes, CRDT updates and edits to the state of a partition.

Every replica does so for each committed batch, through `apply_batches.py`.

Each command is executed at most once. The partition records each answer by its sequence number in the client's window
(`node/storage/client_table.py`), and a retry gets the recorded one. An answer is a tuple of the status, perhaps a
detail, and the command's timestamp. Status 0 is `Status.WRITTEN`.
"""

from kvstore.core.write_status import Status
from kvstore.crdt.state import Refusal
from kvstore.data_model.commands import SPARES_LOCK, Command, Condition, Kind, PutBatch, WriteBatch
from kvstore.node.leader.state.edit_commands import apply_edit, redo_edit, with_reply
from kvstore.node.leader.state.fast_paths import apply_put_batch
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.storage.answers import STATUS, TIMESTAMP, BatchAnswers, CommandAnswer, Window
from kvstore.transactions.messages import Decision, DecisionForgotten, DecisionQuery, LogBatch, PrepareRequest

# members of an enum are slow to look up
_DELETE = int(Kind.DELETE)
_UPDATE = int(Kind.UPDATE)
_EDIT = int(Kind.EDIT)
_ABSENT = int(Condition.ABSENT)


def apply_batch(state: PartitionState, batch: WriteBatch, timestamp: int) -> BatchAnswers | None:
    """Apply a batch at consecutive timestamps. Return None, without any effect, if a transaction has locked a key."""
    if state.open.locks.prepared and state.open.locks.blocks_any_write(batch.keys):
        return None

    window = state.client_table.window(batch.client)
    if isinstance(batch, PutBatch) and batch.first > window.sequence_max and state.uses_fast_paths:
        return apply_put_batch(state, batch, window, timestamp)

    # The fingerprint is a hash of the write. It tells a retry from another write under the same operation id.
    if batch.fingerprint:
        if state.client_table.known_answer(batch.client, batch.first, timestamp) is None:
            state.client_table.record_fingerprint(batch.client, batch.first, batch.fingerprint, timestamp)
        elif state.client_table.is_reused(batch.client, batch.first, batch.fingerprint, timestamp):
            return [(Status.REUSED.value, 0, timestamp)]

    if batch.atomic:
        return _apply_atomic(state, batch, window, timestamp)

    state.replies.drop_answered(batch.client, batch.answered_below)
    answers: list[CommandAnswer] = []
    for command in batch.commands:
        is_edit = command.kind == _EDIT
        is_new = command.sequence > window.sequence_max
        answer = None if is_new else state.client_table.find_or_ignore(batch.client, command.sequence, timestamp)
        if answer is None:  # it was not executed before
            if is_edit:
                answer = apply_edit(state, batch.client, command, timestamp)
            else:
                answer = _apply_command(state, command, timestamp)

            if is_new and not answer[STATUS]:  # the status WRITTEN is 0
                window.written(command.sequence, 1, timestamp)
            else:
                window.record_answer(command.sequence, answer)

        answers.append(with_reply(state, command, answer) if is_edit else answer)
        timestamp += 1
    return answers


def redo_batch(state: PartitionState, batch: WriteBatch, timestamp: int) -> list[CommandAnswer] | None:
    """Repeat what an interrupted flush may have written already: see `rows/flush.py`.

    If a prepared transaction delayed the batch, it has no answer, or that of a later attempt.
    """
    answers = []
    for own, command in enumerate(batch.commands, timestamp):
        answer = state.client_table.recorded(batch.client, command.sequence, own)
        if answer is None:
            return None

        # A command is repeated if it was executed at this timestamp, and the row on disk is still older.
        if (
            answer[STATUS] == Status.WRITTEN
            and answer[TIMESTAMP] == own
            and state.rows.row_timestamp(command.key) < own
        ):
            if command.kind == Kind.UPDATE:
                _update(state, command, own)
            elif command.kind == Kind.EDIT:
                redo_edit(state, command, own)
            else:
                state.rows.put(command, own, timestamp if batch.atomic else 0)
        answers.append(answer)
    return answers


def _apply_atomic(
    state: PartitionState, batch: WriteBatch, window: Window, first_timestamp: int
) -> list[CommandAnswer]:
    """Apply all commands or none. All conditions are checked first, on the state before the batch.

    If some of its operations were decided earlier, in another batch, the others cannot be executed together with
    them any more.
    """
    sequences = [command.sequence for command in batch.commands]
    refusals = [state.client_table.find_or_ignore(batch.client, sequence, first_timestamp) for sequence in sequences]
    timestamps = range(first_timestamp, first_timestamp + len(sequences))
    if not any(refusals):
        refusals = [
            _refusal(state, command, timestamp) for command, timestamp in zip(batch.commands, timestamps, strict=True)
        ]

    if any(refusal is not None for refusal in refusals):
        answers = [
            refusal if refusal is not None else (Status.NOT_EXECUTED.value, 0, timestamp)
            for refusal, timestamp in zip(refusals, timestamps, strict=True)
        ]
    else:
        answers = [
            _write(state, command, timestamp, first_timestamp)
            for command, timestamp in zip(batch.commands, timestamps, strict=True)
        ]

    for sequence, answer in zip(sequences, answers, strict=True):
        window.record_answer(sequence, answer)
    return answers


def _apply_command(state: PartitionState, command: Command, timestamp: int) -> CommandAnswer:
    if command.condition:
        refusal = _refusal(state, command, timestamp)
        if refusal is not None:
            return refusal
    return _write(state, command, timestamp)


def _refusal(state: PartitionState, command: Command, timestamp: int) -> CommandAnswer | None:
    """Return the answer to a command whose condition fails; None if it may be executed."""
    if condition := command.condition & ~SPARES_LOCK:
        found = state.rows.timestamp_of(command.key)
        is_absent = found == 0
        holds = is_absent if condition == _ABSENT else (not is_absent and found == command.timestamp)
        if not holds:
            return (Status.FAILED_CONDITION.value, found, timestamp)

    # This comes second, so that a writer whose key has expired and become a lock learns that it has lost it.
    if command.condition & SPARES_LOCK and state.rows.holds_lock(command.key):
        return (Status.HOLDS_LOCK.value, 0, timestamp)
    return None


def _write(state: PartitionState, command: Command, timestamp: int, committed: int = 0) -> CommandAnswer:
    if command.kind == _UPDATE:
        return _update(state, command, timestamp)
    if command.kind == _DELETE and not state.rows.timestamp_of(command.key):
        return (Status.NOT_FOUND.value, 0, timestamp)
    state.rows.put(command, timestamp, committed)
    return (0, timestamp)


def _update(state: PartitionState, command: Command, timestamp: int) -> CommandAnswer:
    write = state.rows.write_for_update(command.key, command.value, timestamp)
    if isinstance(write, Refusal):
        return (write.status, write.detail, timestamp)
    state.rows.put(write, timestamp, 0)
    return (0, timestamp)


def check_rows(state: PartitionState, batch: LogBatch) -> None:
    """Read the rows that the batch depends on, so that it can be refused before it is logged. Raises Corruption."""
    if isinstance(batch, Decision | DecisionQuery | DecisionForgotten):
        return

    known = state.client_table.window(batch.client).sequence_max
    if batch.is_unconditional_write and batch.first > known:
        return

    if isinstance(batch, PrepareRequest):
        for key in batch.keys:
            state.rows.read(key)
        return

    for command in batch.commands:
        if command.sequence <= known:
            state.client_table.find(batch.client, command.sequence, state.timestamp)
        if command.condition or command.kind in (_UPDATE, _EDIT):
            state.rows.read(command.key)
