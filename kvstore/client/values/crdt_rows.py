"""CRDT states in stored rows: decodes them and applies updates, for CRDT handles and for transactions."""

from typing import Final

from kvstore.clocks.causality import Versions
from kvstore.core.errors import Corruption, KvError, PreconditionFailed
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.crdt import updates
from kvstore.crdt.state import EMPTY_STATE, MAGIC, Refusal, State, apply_and_encode, decode
from kvstore.crdt.updates import Update
from kvstore.data_model.commands import Result, StoredValue
from kvstore.data_model.refusals import CrdtRefusal, OtherType, refusal_of, write_error

LEADER_ACTOR: Final = 1
"""Actor id of updates in keyspaces with a leader, which puts all updates in one order."""
_PLAIN_VALUE: Final = 0


def state_of(key: bytes, row: StoredValue | Versions | None, read_path: tuple[str, ...] | None = None) -> State:
    """Return the CRDT state in a row; for `read_path`, see `decode`. Raises WrongType."""
    if isinstance(row, Versions):
        value = row.siblings[0].value if len(row.siblings) == 1 else None
        if len(row.siblings) > 1:  # siblings are plain values: those of CRDTs are merged
            raise wrong_type_error(key)
    else:
        value = row.value if row is not None else None
    if value is None:
        return EMPTY_STATE
    if not value.startswith(MAGIC):
        raise wrong_type_error(key)
    try:
        return decode(value, read_path)
    except Corruption:
        raise wrong_type_error(key) from None


def updated_value(key: bytes, row: StoredValue | None, data: bytes) -> bytes:
    """Apply an encoded update to a row as a node in leader mode does. Raises errors of updates, such as WrongType."""
    state = state_of(key, row)
    dot = (LEADER_ACTOR, state.seen.get(LEADER_ACTOR, 0) + 1)
    size = len(row.value) if row is not None else 0
    made = apply_and_encode(state, data, dot, 0, bytes_before=size, bytes_max=REQUEST_BYTES_MAX)
    if isinstance(made, Refusal):
        refusal = refusal_of(Result(*made))
        if isinstance(refusal, CrdtRefusal):
            raise write_error(refusal, key)
        raise PreconditionFailed(describe_bounds(key, updates.decode(data)), key=key)
    return made.data


def describe_bounds(key: bytes, update: Update) -> str:
    """Return the message for an addition that its bounds do not allow."""
    least, most = update.arguments[1:]
    return f"the counter {key!r} would leave the range from {least} to {most}; nothing was written"


def wrong_type_error(key: bytes, there: int = _PLAIN_VALUE) -> KvError:
    """Return the error for a value of another type."""
    return write_error(OtherType(there), key)
