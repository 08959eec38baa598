"""Why a replica has refused a write or a commit, and the error that its caller gets.

On the wire and on disk, a refusal is a `Result` whose `detail` and `context` depend on its status.
This module decodes them, so that clients and gateways read a result only for writes that have happened.
"""

from collections.abc import Callable, Sequence
from typing import assert_never

import msgspec
from msgspec.structs import replace

from kvstore.core.errors import (
    InvalidRequest,
    KvError,
    OutcomeUnknown,
    PreconditionFailed,
    SiblingsExceeded,
    TransactionConflict,
    ValueTooLarge,
    WrongType,
)
from kvstore.core.text_format import quoted
from kvstore.core.write_status import Status
from kvstore.crdt import updates
from kvstore.crdt.state import INSEPARABLE, PARTLY_FOLDED
from kvstore.data_model.commands import Result
from kvstore.data_model.typed_values import lock_error


class ConditionFailed(msgspec.Struct, frozen=True):
    """The key has the version with this timestamp and context; a timestamp of 0: it is absent.

    The caller makes the error, because that has the version in the form of its own API.
    """

    timestamp: int
    context: bytes


class NotExecuted(msgspec.Struct, frozen=True):
    """Another command of its atomic batch was refused."""


class TooManySiblings(msgspec.Struct, frozen=True):
    count: int


class InseparableDelete(msgspec.Struct, frozen=True):
    """The delete of a counter cannot tell the additions that it has seen from later ones."""


class PartlyFolded(msgspec.Struct, frozen=True):
    """A merge function has combined values that the context covers with others that it does not cover."""


class OtherType(msgspec.Struct, frozen=True):
    found: int
    """A `crdt.updates.Type`; 0: a plain value."""


class TooLarge(msgspec.Struct, frozen=True):
    size_bytes: int


class OutOfRange(msgspec.Struct, frozen=True):
    """A counter would leave 64 bits."""


class HoldsLock(msgspec.Struct, frozen=True):
    """The key holds a lock or an election."""


class UnknownStatus(msgspec.Struct, frozen=True):
    status: int


CrdtRefusal = InseparableDelete | OtherType | TooLarge | OutOfRange
WriteRefusal = NotExecuted | TooManySiblings | PartlyFolded | CrdtRefusal | HoldsLock | UnknownStatus

# ── writes ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def refusal_of(result: Result, *, is_causal: bool = True) -> WriteRefusal | ConditionFailed:
    """Decode the result of a command that was refused. `is_causal` is False if it is known to be from leader mode.

    >>> refusal_of(Result(Status.TOO_MANY_SIBLINGS, 100))
    TooManySiblings(count=100)
    """
    detail = result.detail
    match result.status:
        case Status.FAILED_CONDITION if is_causal and detail == INSEPARABLE.detail:
            return InseparableDelete()
        case Status.FAILED_CONDITION if is_causal and detail == PARTLY_FOLDED.detail:
            return PartlyFolded()
        case Status.FAILED_CONDITION:
            return ConditionFailed(detail, result.context)
        case Status.NOT_EXECUTED:
            return NotExecuted()
        case Status.TOO_MANY_SIBLINGS:
            return TooManySiblings(count=detail)
        case Status.WRONG_TYPE:
            return OtherType(found=detail)
        case Status.TOO_LARGE:
            return TooLarge(size_bytes=detail)
        case Status.OUT_OF_RANGE:
            return OutOfRange()
        case Status.HOLDS_LOCK:
            return HoldsLock()
    return UnknownStatus(result.status)


def write_error(refusal: WriteRefusal, key: bytes) -> KvError:
    match refusal:
        case NotExecuted():
            return InvalidRequest(
                "not executed, because another operation of its atomic batch was refused", reason=False
            )
        case TooManySiblings(count):
            return SiblingsExceeded(
                f"{key!r} has {count} unresolved siblings, too many or too large for one more; nothing was "
                "written: put with replace=True, or read the key, and put one value with context=record, as `update` "
                "does; a merge function needs that too since 2.0; for many concurrent writers of a key, create a "
                "keyspace with conflicts='lww' or 'crdt'"
            )
        case InseparableDelete():
            return PreconditionFailed(
                f"a counter of {quoted(key)} has grown since this context was read, and its later additions cannot be "
                "separated; nothing was deleted: subtract what you have read with add(-amount), or delete without a "
                "context",
                key=key,
            )
        case PartlyFolded():
            return PreconditionFailed(
                f"the values of {quoted(key)} that this write replaces have since been merged with later ones, and "
                "cannot be separated; nothing was written: read the key again and repeat the write, or add the value "
                "by a put without a context or session",
                key=key,
            )
        case OtherType(found):
            there = f"a {updates.Type(found).word}" if found else "a plain value, not a CRDT"
            return WrongType(f"{quoted(key)} holds {there}", key=key)
        case TooLarge(size_bytes):
            return ValueTooLarge(
                f"{quoted(key)} would have {size_bytes} bytes, which is more than this keyspace allows "
                "(value_bytes_max): remove something, or spread it over several keys",
                key=key,
                size=size_bytes,
            )
        case OutOfRange():
            return InvalidRequest(f"the counter {quoted(key)} would leave 64 bits; nothing was written", key=key)
        case HoldsLock():
            return lock_error(key)
        case UnknownStatus(status):
            return OutcomeUnknown(f"the node answered with status {status}, which this client does not know")
    assert_never(refusal)


def grpc_write_error(refusal: WriteRefusal, key: bytes) -> KvError:
    """Like `write_error`, without the terms of the Python client."""
    match refusal:
        case NotExecuted():
            return InvalidRequest("not executed, because another operation of its batch was refused", key=key)
        case TooManySiblings(count):
            return SiblingsExceeded(
                f"{quoted(key)} has {count} unresolved siblings, too many or too large for one more; "
                "nothing was written: put with replace, or with the context of a read",
                key=key,
            )
    return write_error(refusal, key)


# ── commits ───────────────────────────────────────────────────────────────────────────────────────────────────────────


class CommitRefusal(msgspec.Struct, frozen=True):
    """Why a log has refused a transaction, and the key that caused it; b"": no key is known."""

    status: int
    key: bytes

    @classmethod
    def of(cls, result: Result, key_at: Callable[[int], bytes] | None) -> "CommitRefusal":
        """Decode a result. `key_at` is that of the branch which was refused, if the caller knows which it is.

        A partition names the place of the check or write in its branch. A coordinator adds the key (`with_key`).
        """
        key = result.context
        if not key and key_at is not None and result.status != Status.ABORTED:
            key = key_at(result.detail)
        return cls(result.status, key)


def with_key(refused: Result, key_at: Callable[[int], bytes]) -> Result:
    """Add the key to a partition's refusal, because the client does not learn which branch was refused."""
    if refused.status == Status.ABORTED:
        return Result(refused.status, 0, refused.decided)
    return replace(refused, context=key_at(refused.detail))


def commit_error(refusal: CommitRefusal, *, has_read_expiring: bool) -> KvError:
    key = refusal.key
    match refusal.status:
        case Status.WRONG_TYPE:
            return WrongType(f"{key!r} is not a counter; nothing was written", key=key)
        case Status.OUT_OF_RANGE:
            return InvalidRequest(f"the counter {key!r} would leave 64 bits; nothing was written", key=key)
        case Status.TOO_LARGE:
            return ValueTooLarge(f"{key!r} would exceed the size limit of its keyspace; nothing was written", key=key)
        case Status.HOLDS_LOCK:
            return lock_error(key)

    if key:
        return conflict_error(key)
    if refusal.status == Status.ABORTED:
        why = "the commit was aborted, by the locks of another transaction or by a fault"
    elif has_read_expiring:
        why = "a value that the transaction has read has expired or changed"
    else:
        why = "another client changed keys that the transaction reads or writes"
    return TransactionConflict(f"{why}; nothing was written")


def causal_commit_error(result: Result, key: bytes, checked_keys: Sequence[bytes] = ()) -> KvError:
    """Return the error for the write of a key in a multi-leader transaction."""
    if result.status == Status.CONFLICT:
        return conflict_error(CommitRefusal.of(result, checked_keys.__getitem__).key)

    refusal = refusal_of(result)
    if isinstance(refusal, CrdtRefusal):
        return write_error(refusal, key)
    return TransactionConflict("the leader has aborted the commit; nothing was written")


def conflict_error(key: bytes) -> TransactionConflict:
    """Return the error for a key that was changed by another client."""
    return TransactionConflict(f"{key!r} changed since it was read; nothing was written", key=key)
