"""Commands that edit a key (`core/edits.py`): the checks before they enter the log, and their execution.

The time of an edit is that of its own stamp, so a redo and a restore compute the same expiry.

An edit of a few bytes may write a large value. So a partition executes the edits of one log entry only until they have
searched `ENTRY_BYTES_MAX`. It refuses the others with Overloaded, and their clients send them again.
"""

from typing import TYPE_CHECKING, Final

from kvstore.core import edits
from kvstore.core.commands import EDITS_LEVEL, Command, CommandBatch, Kind, Status, command_for, edits_unavailable
from kvstore.core.errors import Corruption, InvalidRequest, OperationExpired, Overloaded
from kvstore.core.hybrid_clock import COUNTER_BITS
from kvstore.core.transaction_messages import AnyBatch, PrepareRequest
from kvstore.node.leader.state.edit_replies import KeptReply
from kvstore.node.storage.answers import Answer

if TYPE_CHECKING:
    from kvstore.node.leader.state.partition_state import PartitionState

ENTRY_BYTES_MAX: Final = 16 << 20
_EDIT, _WRITTEN, _UNCHANGED = int(Kind.EDIT), int(Status.WRITTEN), int(Status.NOT_FOUND)
_BUSY: Final = edits.encode_reply(
    Overloaded("the partition is busy with edits of large values; nothing was written: retry with a new operation id")
)
_NOT_KEPT: Final = edits.encode_reply(
    OperationExpired("the operation was not executed again, and its result is not kept for this key: read the key")
)


def check_edits(batch: AnyBatch, level: int) -> None:
    """Check the commands of a batch that need `EDITS_LEVEL`. Raises NotYetAvailable or InvalidRequest."""
    if not isinstance(batch, CommandBatch | PrepareRequest):
        return  # a batch of commits needs that level itself, and the shares of a commit arrive as PrepareRequests
    commands = [command for command in batch.commands if command.kind >= _EDIT]
    if commands and level < EDITS_LEVEL:
        raise edits_unavailable()
    own = [edits.decode(command.value) for command in commands if command.kind == _EDIT]
    if own and batch.atomic:
        raise InvalidRequest("an atomic batch or a commit cannot contain edits: each is atomic by itself")
    if sum(map(edits.returns_string, own)) > 1:
        raise InvalidRequest("a batch has at most one edit that returns a value: send the others in further batches")


def apply_edit(state: "PartitionState", client: int, command: Command, stamp: int) -> Answer:
    """Execute a new edit, and keep its reply. Raises Corruption."""
    is_changed, is_deletion, reply = False, False, _BUSY
    if state.edited_bytes(0) < ENTRY_BYTES_MAX:
        after = _execute(state, command, stamp)
        if isinstance(after, bytes):
            reply = after
        else:
            is_changed, reply = after.result.changed, edits.encode_reply(after.result)
            is_deletion = is_changed and after.value is None
    state.keep_reply(client, command.sequence, stamp, KeptReply(command.key, is_deletion, reply))
    return (_WRITTEN, stamp) if is_changed else (_UNCHANGED, 0, stamp)


def redo_edit(state: "PartitionState", command: Command, stamp: int) -> None:
    """Repeat an edit that has changed its key, whose row is older.

    If the flush has removed the row, the edits before its deletion start from nothing and may give any value. So the
    deletion must not depend on that value.
    """
    kept = _kept_reply(state, stamp, command.key)
    if kept is not None and kept.is_deletion:
        state.put(command_for(command.key, None, 0), stamp, 0)
    else:
        _execute(state, command, stamp)


def with_reply(state: "PartitionState", command: Command, answer: Answer) -> Answer:
    """Return the recorded answer to an edit with all fields of a `Result`. Raises Corruption."""
    kept = _kept_reply(state, answer[-1], command.key)
    return (answer[0], answer[1], answer[-1], (kept and kept.reply) or _NOT_KEPT)  # type: ignore[return-value]


def _kept_reply(state: "PartitionState", stamp: int, key: bytes) -> KeptReply | None:
    try:
        return state.replies.find(stamp, key)
    except Corruption:
        if not state.is_single_replica:
            raise
        return None


def _execute(state: "PartitionState", command: Command, stamp: int) -> edits.Edited | bytes:
    """Write the value after an edit. Return it, or the reply that refuses the edit: the frames of an error would keep
    the value in memory.
    """
    try:
        row = state.read(command.key)
    except Corruption as error:
        if not state.is_single_replica:
            raise
        return edits.encode_reply(error)
    value, expires = (None, 0) if row is None else (row[1], row[2] if len(row) > 2 else 0)
    edit, now = edits.decode(command.value), stamp >> COUNTER_BITS
    state.edited_bytes(edits.cost_of(edit, len(value or b"")))
    try:
        after = edits.apply_edit(
            value, expires, now, edit, bytes_max=state.value_bytes_max, default_ttl_ms=command.ttl_ms
        )
    except InvalidRequest as error:
        return edits.encode_reply(error)
    if after.result.changed:
        state.put(command_for(command.key, after.value, after.expires), stamp, 0)
    return after
