"""Converts the dates at which values are to expire, while the time of leader mode is ahead of the wall clock.

A caller takes a date from its own clock. The log's time would reach it early (`clocks/running_time.py`), so the leader
adds the distance before it proposes the write.
"""

from contextlib import suppress
from itertools import chain, repeat
from typing import TYPE_CHECKING

from msgspec.msgpack import encode
from msgspec.structs import replace

from kvstore.core.errors import Corruption, InvalidRequest
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, CommandBatch, Kind
from kvstore.node.leader.serving.queued_writes import QueuedWrite
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.step.output import StepOutput
from kvstore.transactions.messages import PrepareRequest

if TYPE_CHECKING:
    from kvstore.node.leader.group.partition_group import PartitionGroup


def with_converted_dates(out: StepOutput, group: "PartitionGroup", write: QueuedWrite) -> QueuedWrite:
    """Return the write with its dates in the time of the log."""
    batch = write.batch
    if write.has_converted_dates or not isinstance(batch, CommandBatch | PrepareRequest):
        return write

    runs = write.partition_runs or [(write.partition.id, len(batch.commands))]
    states = chain.from_iterable(repeat(group.state_of(partition), count) for partition, count in runs)
    commands = [_converted(out, state, command) for state, command in zip(states, batch.commands, strict=True)]
    if commands == batch.commands:
        return write

    batch = replace(batch, commands=commands)
    return write._replace(data=encode(batch), batch=batch, has_converted_dates=True)


def _converted(out: StepOutput, state: PartitionState | None, command: Command) -> Command:
    if command.expires_at:
        return replace(command, ttl_ms=_log_date(out, state, command.key, command.expires_at))

    if command.kind == Kind.EDIT:
        with suppress(InvalidRequest):  # the log refuses that edit
            edit = edits.decode(command.value)
            if isinstance(edit, edits.Assign | edits.Expire) and edit.expires:
                edit = replace(edit, expires=_log_date(out, state, command.key, edit.expires))
                return replace(command, value=edits.encode(edit))
    return command


def _log_date(out: StepOutput, state: PartitionState | None, key: bytes, date: int) -> int:
    row = None
    with suppress(Corruption):  # found again when the key is read
        row = None if state is None else state.rows.read(key)

    # A write that keeps the expiry of its key has that date from the log.
    is_kept = row is not None and row[2:] == (date,)
    return date if is_kept or date <= out.now.wall else date + out.leader_ahead_ms
