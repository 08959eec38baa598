"""Applies batches of puts, deletes, updates and edits to a partition's state, as `transactions.py` does transactions.

Each command is executed at most once: a retry gets the recorded answer (`client_table.py`).

The log orders all updates of a CRDT, so there is one actor, which counts the updates of the key. The value is the same
as in a leaderless keyspace with one node. Other keys may have plain values.
"""

from typing import TYPE_CHECKING

from kvstore.core.commands import Command, Condition, Kind, PutBatch, StampRun, Status, WriteBatch
from kvstore.core.crdt.state import Refusal
from kvstore.core.transaction_messages import Decision, DecisionForgotten, DecisionQuery, LogBatch, PrepareRequest
from kvstore.node.leader.state.edit_commands import apply_edit, redo_edit, with_reply
from kvstore.node.storage.answers import Answer, Answers, Window

if TYPE_CHECKING:
    from kvstore.node.leader.state.partition_state import PartitionState

_PUT, _DELETE, _UPDATE = int(Kind.PUT), int(Kind.DELETE), int(Kind.UPDATE)  # members of an enum are slow to look up
_EDIT, _ABSENT = int(Kind.EDIT), int(Condition.ABSENT)


def apply_batch(state: "PartitionState", batch: WriteBatch, stamp: int) -> Answers | None:
    """Apply a batch at consecutive stamps. Return None, without any effect, if a transaction has locked a key."""
    if state.open.locks.prepared and state.open.locks.blocks_any_write(batch.keys):
        return None
    window = state.client_table.window(batch.client)
    if isinstance(batch, PutBatch) and batch.first > window.sequence_max:  # the usual case
        state.put_all(batch, stamp)
        window.written(batch.first, len(batch), stamp)
        return StampRun(stamp, len(batch))
    if batch.atomic:
        return _apply_atomic(state, batch, window, stamp)
    state.replies.drop_answered(batch.client, batch.answered_below)
    answers: list[Answer] = []
    for command in batch.commands:
        is_edit = command.kind == _EDIT
        is_new = command.sequence > window.sequence_max
        answer = None if is_new else state.client_table.find_or_ignore(batch.client, command.sequence, stamp)
        if answer is None:
            answer = (
                apply_edit(state, batch.client, command, stamp) if is_edit else _apply_command(state, command, stamp)
            )
            if is_new and not answer[0]:
                window.written(command.sequence, 1, stamp)
            else:
                window.record_answer(command.sequence, answer)
        answers.append(with_reply(state, command, answer) if is_edit else answer)
        stamp += 1
    return answers


def as_puts(state: "PartitionState", client: int, commands: list[Command]) -> PutBatch | None:
    """Return plain puts with the same effect, if the commands are puts of different keys whose conditions hold."""
    first, values = commands[0].sequence, {}
    for command in commands:
        if command.kind != _PUT or command.ttl_ms:
            return None
        if command.condition:
            expected = 0 if command.condition == _ABSENT else command.stamp or -1
            if state.lasting_stamp(command.key) != expected:
                return None
        values[command.key] = command.value
    if not len(values) == len(commands) == commands[-1].sequence - first + 1:
        return None
    return PutBatch(client, 0, first, [*values], [*values.values()])


def redo_batch(state: "PartitionState", batch: WriteBatch, stamp: int) -> list[Answer] | None:
    """Repeat what an interrupted flush may have written already: see `flush.py`.

    If a prepared transaction delayed the batch, it has no answer, or that of a later attempt.
    """
    answers = []
    for own, command in enumerate(batch.commands, stamp):
        answer = state.client_table.recorded(batch.client, command.sequence, own)
        if answer is None:
            return None
        if answer[0] == Status.WRITTEN and answer[1] == own and state.row_stamp(command.key) < own:
            if command.kind == Kind.UPDATE:
                _update(state, command, own)
            elif command.kind == Kind.EDIT:
                redo_edit(state, command, own)
            else:
                state.put(command, own, stamp if batch.atomic else 0)
        answers.append(answer)
    return answers


def _apply_atomic(state: "PartitionState", batch: WriteBatch, window: Window, first_stamp: int) -> list[Answer]:
    """Apply all commands or none. All conditions are checked first, on the state before the batch.

    If some of its operations were decided earlier, in another batch, the others cannot be executed together with
    them any more.
    """
    sequences = [command.sequence for command in batch.commands]
    refusals = [state.client_table.find_or_ignore(batch.client, sequence, first_stamp) for sequence in sequences]
    stamps = range(first_stamp, first_stamp + len(sequences))
    if not any(refusals):
        refusals = [_refusal(state, command, stamp) for command, stamp in zip(batch.commands, stamps, strict=True)]
    if any(refusal is not None for refusal in refusals):
        answers = [
            refusal if refusal is not None else (Status.NOT_EXECUTED.value, 0, stamp)
            for refusal, stamp in zip(refusals, stamps, strict=True)
        ]
    else:
        answers = [
            _write(state, command, stamp, first_stamp) for command, stamp in zip(batch.commands, stamps, strict=True)
        ]
    for sequence, answer in zip(sequences, answers, strict=True):
        window.record_answer(sequence, answer)
    return answers


def _apply_command(state: "PartitionState", command: Command, stamp: int) -> Answer:
    if command.condition:
        refusal = _refusal(state, command, stamp)
        if refusal is not None:
            return refusal
    return _write(state, command, stamp)


def _refusal(state: "PartitionState", command: Command, stamp: int) -> Answer | None:
    if not command.condition:
        return None
    found = state.stamp_of(command.key)
    held = found == 0 if command.condition == _ABSENT else found == command.stamp != 0
    return None if held else (Status.FAILED_CONDITION.value, found, stamp)


def _write(state: "PartitionState", command: Command, stamp: int, committed: int = 0) -> Answer:
    if command.kind == _UPDATE:
        return _update(state, command, stamp)
    if command.kind == _DELETE and not state.stamp_of(command.key):
        return (Status.NOT_FOUND.value, 0, stamp)
    state.put(command, stamp, committed)
    return (0, stamp)


def _update(state: "PartitionState", command: Command, stamp: int) -> Answer:
    value = state.value_after(command.key, command.value, stamp)
    if isinstance(value, Refusal):
        return (value.status, value.detail, stamp)
    state.put(Command(0, _DELETE, command.key) if value is None else Command(0, _PUT, command.key, value), stamp, 0)
    return (0, stamp)


def check_rows(state: "PartitionState", batch: LogBatch) -> None:
    """Read the rows that the batch depends on, so that it can be refused before it is logged. Raises Corruption."""
    if isinstance(batch, Decision | DecisionQuery | DecisionForgotten):
        return
    known = state.client_table.window(batch.client).sequence_max
    if batch.is_unconditional_write and batch.first > known:
        return
    if isinstance(batch, PrepareRequest):
        for key in batch.keys:
            state.read(key)
        return
    for command in batch.commands:
        if command.sequence <= known:
            state.client_table.find(batch.client, command.sequence, state.stamp)
        if command.condition or command.kind in (_UPDATE, _EDIT):
            state.read(command.key)
