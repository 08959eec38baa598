"""Converts the dates at which values are to expire, while the time of leader mode is ahead of the wall clock.

The log's time would reach a date early (`clocks/running_time.py`), so the leader adds the distance before it proposes
the write. That is wrong if the logs are right and the node's clock is behind. The node cannot tell these cases apart,
so clients send the time on their own clock, from which they take their dates.

Without that, the node trusts its own clock, because a value then expires late at worst. Only a clock that is more than
`TRUSTED_DISTANCE_MS_MAX` behind the logs has more likely lost its setting: it moves no date that they have yet to
reach.
"""

from contextlib import suppress
from itertools import chain, repeat
from typing import TYPE_CHECKING, Final

from msgspec.msgpack import encode
from msgspec.structs import replace

from kvstore.clocks.running_time import IN_LOG_TIME, SLEW_DIVISOR
from kvstore.core.errors import Corruption, InvalidRequest
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, CommandBatch, Kind
from kvstore.node.leader.serving.queued_writes import QueuedWrite
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.step.output import StepOutput
from kvstore.transactions.messages import PrepareRequest

if TYPE_CHECKING:
    from kvstore.node.leader.group.partition_group import PartitionGroup

TRUSTED_DISTANCE_MS_MAX: Final = 30 * 24 * 3_600_000


def with_converted_dates(out: StepOutput, group: "PartitionGroup", write: QueuedWrite) -> QueuedWrite:
    """Return the write with its dates in the time of the log."""
    batch = write.batch
    is_caller_with_logs = write.caller_wall > out.now.wall + out.leader_ahead_ms // 2
    if is_caller_with_logs or not isinstance(batch, CommandBatch | PrepareRequest):
        return write

    runs = write.partition_runs or [(write.partition.id, len(batch.commands))]
    states = chain.from_iterable(repeat(group.state_of(partition), count) for partition, count in runs)
    is_trusted = write.caller_wall > 0 or out.leader_ahead_ms <= TRUSTED_DISTANCE_MS_MAX
    commands = [_converted(out, state, each, is_trusted) for state, each in zip(states, batch.commands, strict=True)]
    if commands == batch.commands:
        return write

    batch = replace(batch, commands=commands)
    return replace(write, data=encode(batch), batch=batch, caller_wall=IN_LOG_TIME)  # it may be proposed again


def _converted(out: StepOutput, state: PartitionState | None, command: Command, is_trusted: bool) -> Command:
    if command.expires_at:
        return replace(command, ttl_ms=_log_date(out, state, command.key, command.expires_at, is_trusted))

    if command.kind == Kind.EDIT:
        with suppress(InvalidRequest):  # the log refuses that edit
            edit = edits.decode(command.value)
            if isinstance(edit, edits.Assign | edits.Expire) and edit.expires:
                edit = replace(edit, expires=_log_date(out, state, command.key, edit.expires, is_trusted))
                return replace(command, value=edits.encode(edit))
    return command


def _log_date(out: StepOutput, state: PartitionState | None, key: bytes, date: int, is_trusted: bool) -> int:
    if date <= out.now.wall or (date > out.leader_wall and not is_trusted):
        return date

    row = None
    with suppress(Corruption):  # found again when the key is read
        row = None if state is None else state.rows.read(key)

    # A write that keeps the expiry of its key has that date from the log.
    if row is not None and row[2:] == (date,):
        return date

    made_up_ms = (date - out.now.wall) // SLEW_DIVISOR  # the distance shrinks until then
    return date + max(0, out.leader_ahead_ms - made_up_ms)
