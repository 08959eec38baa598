"""Edits: atomic changes of one key that depend on its value or expiry. All but `AddVector` follow Redis.

`apply_edit` defines what each edit does. The state machine of leader mode calls it for a command of `Kind.EDIT`, whose
value is the encoded edit; a transaction calls it for the value that it has read, and a restore for the log of a backup.

    edit    := [tag, fields…]                                      MessagePack, as the classes below
    reply   := [0, changed, number, value] | [1, code, message]    in `Result.context`: an `EditResult`, or an error

Durations are milliseconds, times are milliseconds since 1970, and 0 stands for none. Edits take and return strings
as they were written; `apply_edit` takes and returns values as they are stored (`typed_values.py`).
"""

import re
from collections.abc import Mapping
from decimal import Context, Decimal
from typing import Annotated, Final, NamedTuple

import msgspec

from kvstore.core.errors import (
    InvalidRequest,
    KvError,
    MalformedFrame,
    NotANumber,
    NumberOutOfRange,
    ValueTooLarge,
    error_from_wire,
)
from kvstore.core.limits import TTL_MS_MAX
from kvstore.data_model import typed_values, vectors
from kvstore.data_model.typed_values import Container, check_type, entries_of, with_entries

INTEGER_MIN = -(1 << 63)
INTEGER_MAX = (1 << 63) - 1
_Integer = Annotated[int, msgspec.Meta(ge=INTEGER_MIN, le=INTEGER_MAX)]
_Time = Annotated[int, msgspec.Meta(ge=0, le=INTEGER_MAX)]


class _Tagged(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    pass


class Assign(_Tagged, frozen=True, tag=0):
    """Write a string in place of a value of any type. Without a time and `keeps_expiry` it is like a put without ttl.

    `returns_value`: the result has the previous string, also if the condition does not hold.
    """

    value: bytes
    if_absent: bool = False
    if_present: bool = False
    ttl_ms: _Time = 0
    expires: _Time = 0
    keeps_expiry: bool = False
    returns_value: bool = False


class Take(_Tagged, frozen=True, tag=1):
    """Delete a string. The result has it."""


class Expire(_Tagged, frozen=True, tag=2):
    """Change the expiry of a value of any type; without a time, remove it. A time in the past deletes the key.

    For `if_later` and `if_earlier`, no expiry is later than any time. `returns_value`: the result has the string.
    """

    ttl_ms: _Time = 0
    expires: _Time = 0
    if_persistent: bool = False
    if_expiring: bool = False
    if_later: bool = False
    if_earlier: bool = False
    returns_value: bool = False


class Increment(_Tagged, frozen=True, tag=3):
    """Add to a 64-bit integer in decimal text: a string, or the `field` of a hash. The result's number is the sum."""

    amount: _Integer = 1
    field: bytes | None = None


class IncrementFloat(_Tagged, frozen=True, tag=4):
    """Add to any decimal number, in the same way. The result's value is the sum, with up to 17 decimal places."""

    amount: bytes
    field: bytes | None = None


class Append(_Tagged, frozen=True, tag=5):
    """Append to a string. The result's number is the new length."""

    value: bytes


class SetFields(_Tagged, frozen=True, tag=6):
    """Write fields of a hash; with `if_absent` only new ones. The result's number counts the new ones."""

    fields: dict[bytes, bytes]
    if_absent: bool = False


class DeleteFields(_Tagged, frozen=True, tag=7):
    """Delete fields of a hash. The result's number counts those that existed."""

    names: list[bytes]


class AddMembers(_Tagged, frozen=True, tag=8):
    """Add members to a set. The result's number counts the new ones."""

    members: list[bytes]


class RemoveMembers(_Tagged, frozen=True, tag=9):
    """Remove members from a set. The result's number counts those that existed."""

    members: list[bytes]


class AddVector(_Tagged, frozen=True, tag=10):
    """Add to a vector: to all its numbers, or to those at increasing `indexes` (16 bits, little-endian).

    With a `push` above 0 it changes nothing if the vector includes this or a later push of the `worker`. A worker
    numbers its pushes, so that a repeated one is added only once.
    """

    dtype: vectors.Dtype
    length: Annotated[int, msgspec.Meta(ge=1, le=vectors.LENGTH_MAX)]
    numbers: bytes
    indexes: bytes | None = None
    worker: Annotated[int, msgspec.Meta(ge=0, lt=vectors.WORKERS_MAX)] = 0
    push: Annotated[int, msgspec.Meta(ge=0, le=INTEGER_MAX)] = 0


_EntryEdit = SetFields | DeleteFields | AddMembers | RemoveMembers
Edit = Assign | Take | Expire | Increment | IncrementFloat | Append | _EntryEdit | AddVector


class EditResult(_Tagged, frozen=True, tag=0):
    """The result of an edit. `changed`: it has written or deleted the key. Each edit describes the other fields."""

    changed: bool
    number: int = 0
    value: bytes | None = None


class _Refusal(_Tagged, frozen=True, tag=1):
    code: str
    message: str


class Edited(NamedTuple):
    """A key after an edit: its stored value (None: it does not exist) and its expiry."""

    value: bytes | None
    expires: int
    result: EditResult


# ── rules ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


def apply_edit(
    value: bytes | None, expires: int, now: int, edit: Edit, *, bytes_max: int, default_ttl_ms: int = 0
) -> Edited:
    """Return the state of a key after an edit at the time `now`. Deterministic: this is part of the state machine.

    A key that the edit creates without a time gets `default_ttl_ms`. A value may exceed `bytes_max` only if it does not
    grow. Raises WrongType, NotANumber, NumberOutOfRange, ValueTooLarge or InvalidRequest.

    >>> apply_edit(b"41", 5_000, 1_000, Increment(1), bytes_max=100)[:2]
    (b'42', 5000)
    """
    if value is None or 0 < expires <= now:
        value = None
        expires = 0

    default = now + default_ttl_ms if default_ttl_ms else 0
    match edit:
        case Assign():
            after = _assign(value, expires, _time_of(edit, now) or default, edit)
        case Expire():
            after = _expire(value, expires, _time_of(edit, now), edit)
        case _:
            content, result = _change_content(value, edit)
            after = Edited(content, default if value is None else expires, result)

    # An expiry that is not in the future deletes the key.
    if after.value is None or 0 < after.expires <= now:
        return Edited(None, 0, after.result)
    if len(after.value) > max(bytes_max, len(value or b"")):
        raise ValueTooLarge(size=len(after.value), limit=bytes_max)
    return after


def _time_of(edit: Assign | Expire, now: int) -> int:
    expires = now + edit.ttl_ms if edit.ttl_ms else edit.expires
    if expires > now + TTL_MS_MAX:
        raise InvalidRequest("an expiry is at most ten years ahead; nothing was written")
    return expires


def _string(stored: bytes | None) -> bytes | None:
    check_type(stored, "string")
    return None if stored is None else typed_values.string_of(stored)


def _assign(value: bytes | None, expires: int, new_expires: int, edit: Assign) -> Edited:
    previous = _string(value) if edit.returns_value else None
    if edit.if_present if value is None else edit.if_absent:
        return Edited(value, expires, EditResult(False, 0, previous))
    is_kept = edit.keeps_expiry and value is not None
    return Edited(typed_values.escape(edit.value), expires if is_kept else new_expires, EditResult(True, 0, previous))


def _expire(value: bytes | None, expires: int, new_expires: int, edit: Expire) -> Edited:
    returned = _string(value) if edit.returns_value else None
    old = expires or INTEGER_MAX
    new = new_expires or INTEGER_MAX
    is_refused = (
        value is None
        or not (expires or new_expires)
        or (edit.if_persistent if expires else edit.if_expiring)
        or (edit.if_later and new <= old)
        or (edit.if_earlier and new >= old)
    )
    return Edited(value, expires if is_refused else new_expires, EditResult(not is_refused, 0, returned))


def _change_content(value: bytes | None, edit: Edit) -> tuple[bytes | None, EditResult]:
    """Return the stored value after an edit that leaves the expiry alone, and the result for the client."""
    match edit:
        case Increment(field=None) | IncrementFloat(field=None):
            return _add(_string(value), edit)
        case Take():
            return None, EditResult(value is not None, 0, _string(value))
        case Append():
            text = (_string(value) or b"") + edit.value
            return typed_values.escape(text), EditResult(True, len(text))
        case AddVector():
            return _add_vector(value, edit)

        case Increment(field=bytes(name)) | IncrementFloat(field=bytes(name)):
            before = entries_of(value, "hash", [name]).get(name)
            text, result = _add(before, edit)
            return with_entries(value, "hash", {name: text}), result
        case SetFields():
            return _set_entries(value, "hash", edit.fields, if_absent=edit.if_absent)
        case DeleteFields():
            return _remove_entries(value, "hash", edit.names)

        # A set is stored like a hash whose values are empty.
        case AddMembers():
            return _set_entries(value, "set", dict.fromkeys(edit.members, b""), if_absent=True)
        case RemoveMembers():
            return _remove_entries(value, "set", edit.members)
    raise AssertionError(f"{type(edit).__name__} changes more than the content")


def _set_entries(
    value: bytes | None, kind: Container, entries: Mapping[bytes, bytes], *, if_absent: bool
) -> tuple[bytes | None, EditResult]:
    known = entries_of(value, kind, entries)
    changes = {name: each for name, each in entries.items() if name not in known} if if_absent else entries
    return with_entries(value, kind, changes), EditResult(bool(changes), len(entries) - len(known))


def _remove_entries(value: bytes | None, kind: Container, names: list[bytes]) -> tuple[bytes | None, EditResult]:
    known = entries_of(value, kind, names)
    return with_entries(value, kind, dict.fromkeys(known)), EditResult(bool(known), len(known))


# ── numbers ───────────────────────────────────────────────────────────────────────────────────────────────────────────

_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FLOAT: Final = re.compile(rb"[-+]?(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:e[-+]?[0-9]{1,4})?|inf|infinity)", re.I)
_FLOAT_BYTES_MAX: Final = 5_120
_FLOAT_MAX: Final = Decimal("1e4932")
"""About the largest number of Redis, which computes with the `long double` of C."""
_EXACT: Final = Context(prec=_FLOAT_BYTES_MAX, traps=[])
_LAST_PLACE: Final = Decimal("1e-17")


def parse_integer(text: bytes) -> int | None:
    """Return the 64-bit integer that is written exactly like this; None for any other text.

    >>> parse_integer(b"-7"), parse_integer(b"07"), parse_integer(b" 7")
    (-7, None, None)
    """
    return int(text) if _INTEGER.fullmatch(text) and INTEGER_MIN <= int(text) <= INTEGER_MAX else None


def _parse_float(text: bytes, what: str) -> Decimal:
    if len(text) > _FLOAT_BYTES_MAX or not _FLOAT.fullmatch(text):
        raise NotANumber(f"the {what} is not a decimal number; nothing was written")
    return Decimal(text.decode())


def _add(text: bytes | None, edit: Increment | IncrementFloat) -> tuple[bytes, EditResult]:
    """Return the text of a sum. A number that does not exist is 0."""
    text = b"0" if text is None else text

    if isinstance(edit, IncrementFloat):
        total = _EXACT.add(_parse_float(text, "value"), _parse_float(edit.amount, "amount"))
        if not total.is_finite() or total.copy_abs() > _FLOAT_MAX:
            raise NumberOutOfRange("the sum would be infinite; nothing was written")
        total = _EXACT.quantize(total, _LAST_PLACE)
        text = f"{total:f}".rstrip("0").rstrip(".").encode() if total else b"0"
        return text, EditResult(True, 0, text)

    number = parse_integer(text)
    if number is None:
        raise NotANumber("the value is not a 64-bit integer in decimal text; nothing was written")
    number += edit.amount
    if not INTEGER_MIN <= number <= INTEGER_MAX:
        raise sum_out_of_range()
    return b"%d" % number, EditResult(True, number)


def _add_vector(value: bytes | None, edit: AddVector) -> tuple[bytes | None, EditResult]:
    vector = vectors.vector_of(_string(value), edit.dtype, edit.length)
    pushes = vector.pushes.copy()
    if edit.push:
        pushes += [0] * (edit.worker + 1 - len(pushes))
        if edit.push <= pushes[edit.worker]:
            return value, EditResult(False)
        pushes[edit.worker] = edit.push
    numbers = vectors.sums_of(vector, edit.numbers, edit.indexes)
    return _ENCODER.encode(vectors.Vector(edit.dtype, numbers, pushes)), EditResult(True)


# ── encoding ──────────────────────────────────────────────────────────────────────────────────────────────────────────

_ENCODER: Final = msgspec.msgpack.Encoder()
_EDITS: Final[msgspec.msgpack.Decoder[Edit]] = msgspec.msgpack.Decoder(Edit)
_REPLIES: Final[msgspec.msgpack.Decoder[EditResult | _Refusal]] = msgspec.msgpack.Decoder(EditResult | _Refusal)


def encode(edit: Edit) -> bytes:
    """Encode an edit that `decode` accepts. Raises InvalidRequest."""
    try:
        data = _ENCODER.encode(edit)
    except (TypeError, OverflowError, UnicodeError) as error:
        raise InvalidRequest(f"not a valid edit: {error}") from None
    decode(data)
    return data


def decode(data: bytes) -> Edit:
    """Decode and check an edit. Raises InvalidRequest."""
    try:
        edit = _EDITS.decode(data)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise InvalidRequest(f"not a valid edit: {error}") from None

    if isinstance(edit, Assign | Expire):
        keeps_expiry = isinstance(edit, Assign) and edit.keeps_expiry
        if bool(edit.ttl_ms) + bool(edit.expires) + keeps_expiry > 1:
            raise InvalidRequest("a value gets a ttl, gets a time of expiry, or keeps its expiry: choose one")
        if isinstance(edit, Assign) and edit.if_absent and edit.if_present:
            raise InvalidRequest("if_absent and if_present exclude each other: choose one")
    elif isinstance(edit, AddVector):
        vectors.check_sizes(edit.dtype, edit.length, edit.numbers, edit.indexes)
    return edit


def cost_of(edit: Edit, size: int) -> int:
    """Return the work of an edit on a value of this size, as bytes that can be searched in the same time."""
    match edit:
        case SetFields(names) | DeleteFields(names) | AddMembers(names) | RemoveMembers(names):
            return size * (min(len(names), typed_values.SEARCHES_MAX) or 1)
        case AddVector(dtype, length, numbers, indexes):
            return max(size, length * vectors.NUMBER_BYTES[dtype]) + 32 * len(numbers) + 128 * len(indexes or b"")
    return size


def check_spares_lock(key: bytes, value: bytes | None, edit: Edit) -> None:
    """Raise WrongType if the value is a lock. Only `SET NX` gets past, and finds that the key exists."""
    is_set_if_absent = isinstance(edit, Assign) and edit.if_absent and not edit.returns_value
    if typed_values.is_lock(value) and not is_set_if_absent:
        raise typed_values.lock_error(key)


def returns_string(edit: Edit) -> bool:
    """Return whether the result may have a whole value. A batch has one such edit at most, so that its reply fits."""
    return isinstance(edit, Take) or (isinstance(edit, Assign | Expire) and edit.returns_value)


def encode_reply(reply: EditResult | KvError) -> bytes:
    return _ENCODER.encode(_Refusal(reply.code, str(reply)) if isinstance(reply, KvError) else reply)


def decode_reply(data: bytes, key: bytes) -> EditResult:
    """Decode the reply to an edit of this key. Raises the error of a refused edit, or MalformedFrame."""
    try:
        reply = _REPLIES.decode(data)
    except msgspec.DecodeError as error:
        raise MalformedFrame(f"not the result of an edit: {error}") from error
    if isinstance(reply, _Refusal):
        raise error_from_wire(reply.code, reply.message, {"key": key})
    return reply


def sum_out_of_range() -> NumberOutOfRange:
    return NumberOutOfRange("the sum would leave 64 bits; nothing was written")
