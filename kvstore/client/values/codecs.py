"""Codecs convert values to bytes and back: `raw`, `text`, `json`, `typed_json(Type)`, `msgpack(Type)`, or one of your
own.

CRDT values (counters, sets, maps …), hashes and sets are read as JSON with all of them but `stored`.

Reading returns the value that was written; a value that a codec cannot represent raises CodecError when it is written.
There is one exception: codecs without a type (`json` and `msgpack(Any)`) return the types that the format has, such
as a list for a tuple. `typed_json(T)` and `msgpack(T)` return the type T, and treat its parts of type `Any` likewise.

These two raise CodecError if a field would not come back unchanged, such as a `SecretStr` or an undeclared subclass.
Declare subclasses in a union, such as `CardPayment | Payment`. That needs msgspec structs with `tag=True`, or pydantic
models throughout; plain dataclasses cannot form a union. A pydantic model is stored in its JSON form. So a field with
`exclude=True` is refused unless its default or a validator restores its value, and private attributes are not stored.

    written                                     json             msgpack(Any)     with a type
    str, bool, None, list, dict[str, …]         the same         the same         the same
    float, also -0.0                            the same         the same         the same
    nan, inf                                    CodecError       the same         as without one
    int beyond 64 bits                          the same         CodecError       as without one
    tuple, set, frozenset                       list             list             the same
    Struct, dataclass, pydantic model           dict             dict             the same
    keys of a dict that are int or float        CodecError       the same         the same
    keys that the format stores as text: UUID … CodecError       CodecError       the same
    bytes, also as keys                         CodecError       the same         the same
    datetime with a time zone                   str              the same, in UTC the same instant
    Decimal                                     CodecError       CodecError       the same
    other dates and times, UUID, Enum           str, or as the Enum's value       the same
    text with lone surrogates                   CodecError       CodecError       CodecError
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from json import JSONEncoder
from math import isfinite
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from kvstore.client.values import pydantic_models
from kvstore.client.values.pydantic_models import dump_model, load_model
from kvstore.client.values.round_trip import change_of, undeclared_fields
from kvstore.core.errors import CodecError, InvalidRequest

V = TypeVar("V", default=Any)  # with a default, `tx: kvstore.Transaction` needs no type argument
_STRICT = JSONEncoder(allow_nan=False, check_circular=False)


class Codec(Protocol[V]):
    """A codec is any object with a name, `encode` and `decode`. Both raise CodecError for values they cannot
    convert.
    """

    @property
    def name(self) -> str: ...
    def encode(self, value: V, /) -> bytes: ...
    def decode(self, data: bytes, /) -> V: ...


class Raw:
    """Stores bytes unchanged."""

    name = "raw"

    def encode(self, value: bytes) -> bytes:
        if type(value) is bytes:
            return value
        if isinstance(value, bytes | bytearray | memoryview):  # msgspec cannot encode a subclass, such as numpy's
            return bytes(value)
        raise InvalidRequest(f"a value must be bytes, got {type(value).__name__}: {_advice_for(value)}")

    def decode(self, data: bytes) -> bytes:
        return data

    def __repr__(self) -> str:
        return "codecs.raw"


class AsStored(Raw):
    """Like `raw`, but CRDTs, hashes and sets are returned in their stored form, not as JSON. So are locks and
    elections, which other codecs do not read. Putting these bytes restores the value.
    """

    name = "stored"

    def __repr__(self) -> str:
        return "codecs.stored"


class Text:
    """Stores strings as UTF-8."""

    name = "text"

    def encode(self, value: str) -> bytes:
        if not isinstance(value, str):
            raise CodecError(f"the text codec encodes str, got {type(value).__name__}")
        try:
            return value.encode()
        except UnicodeEncodeError as error:
            raise CodecError(f"the text has no UTF-8 form: {error}") from None

    def decode(self, data: bytes) -> str:
        try:
            return data.decode()
        except UnicodeDecodeError as error:
            raise CodecError(f"the value is not UTF-8 text: {error}") from None

    def __repr__(self) -> str:
        return "codecs.text"


class Structured(Generic[V]):
    """Stores values of one type as JSON or MessagePack. The type is checked on writing and on reading."""

    __slots__ = ("_adapter", "_decoder", "_encoder", "_has_dataclasses", "_kind", "name")

    def __init__(self, name: str, kind: Any) -> None:
        form = msgspec.json if name == "json" else msgspec.msgpack
        self.name = name
        self._kind = kind
        self._encoder = form.Encoder(enc_hook=_dump_checked_model if kind is Any else dump_model)
        self._has_dataclasses = pydantic_models.has_dataclasses(kind)
        self._adapter = None
        try:
            self._decoder = form.Decoder(kind, dec_hook=load_model)
        except NameError as error:
            raise pydantic_models.undefined_name_error(kind, error) from None
        except (TypeError, RecursionError) as error:  # msgspec cannot analyse an alias that contains itself
            self._adapter = pydantic_models.adapter_for(kind)
            if self._adapter is None:
                raise InvalidRequest(f"a codec cannot have the type {self._type_name}: {error}") from None
            self._decoder = form.Decoder()

    def encode(self, value: V) -> bytes:
        data = self.encode_unchecked(value)
        read = self.decode(data)  # encoding does not check the types of fields
        try:
            _check_unchanged(value, read, self._kind)
        except (ValueError, RecursionError) as error:
            raise self._refusal(value, error) from None
        return data

    def encode_unchecked(self, value: V) -> bytes:
        """Encode a value, even if it would come back changed. Raises CodecError if the format cannot hold it."""
        plain = value
        try:
            if self._adapter is not None:
                plain = self._adapter.dump_python(value, **pydantic_models.STORED_FORM)
            data: bytes = self._encoder.encode(plain)
        except OverflowError:
            found = _describe_first(plain, _is_too_large)
            raise CodecError(
                f"{found} cannot be stored as msgpack, whose integers have 64 bits: use json, or store text"
            ) from None
        except (TypeError, ValueError, RecursionError) as error:
            raise self._refusal(value, error) from None

        if self.name == "json" and b"null" in data and not _is_finite(plain):  # msgspec writes nan as null
            found = _describe_first(plain, _is_not_finite)
            raise CodecError(
                f"{found} cannot be stored as json, whose numbers are finite: use msgpack, or store None or text"
            )
        return data

    def _refusal(self, value: V, error: Exception) -> CodecError:
        return CodecError(f"{type(value).__name__} cannot be stored as {self.name}: {error}")

    def decode(self, data: bytes) -> V:
        try:
            found: V = self._decoder.decode(data)
            if self._adapter is not None:
                found = self._adapter.validate_json(pydantic_models.json_text_of(found))
            elif self._has_dataclasses:
                pydantic_models.validate_dataclasses(found)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            wanted = self.name if self._kind is Any else f"{self.name} of {self._type_name}"
            raise CodecError(f"the value is not {wanted}: {error}") from None
        return found

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.name, self._kind)

    @property
    def _type_name(self) -> str:
        return getattr(self._kind, "__name__", str(self._kind))

    def __repr__(self) -> str:
        return f"codecs.{self.name}({self._type_name})"


def unreadable_value(key: bytes, error: CodecError) -> CodecError:
    """Return the error for a stored value that cannot be decoded."""
    return CodecError(f"the value of key {key!r} cannot be read: {error}", **{**error.facts, "key": key})


def _advice_for(value: Any) -> str:
    """Say how to store a value that is not bytes. The advice names only a codec that accepts the value."""
    candidates: dict[str, Codec[Any]] = {"text": text, "json": json, "msgpack(typing.Any)": Structured("msgpack", Any)}
    for name, codec in candidates.items():
        with suppress(CodecError):
            codec.encode(value)
            return f"encode it yourself, or use a space with a codec, like db.space(codec=codecs.{name})"

    if hasattr(value, "tobytes") and hasattr(value, "tolist"):
        return "store the tobytes() of an array, or its tolist() in a space with a codec"
    return "encode it yourself, or use a space with a codec that has its type, or with one of your own"


def _check_unchanged(written: Any, read: Any, kind: Any) -> None:
    """Raise ValueError if a value would lose a field, or otherwise come back changed (`round_trip.py`)."""
    if field := next(undeclared_fields(written, read), None):
        raise ValueError(f"{field} is not declared and would be lost. Add the field to the type, or leave it out")
    if change := change_of(written, read, kind):
        raise ValueError(f"{change.description}. {change.advice}")


def _dump_checked_model(value: Any) -> Any:
    """The `enc_hook` of codecs without a type. pydantic may drop or replace fields even there."""
    plain = dump_model(value)
    _check_unchanged(value, plain, Any)
    return plain


def _is_finite(value: Any) -> bool:
    """Return whether all numbers in a value are finite."""
    try:
        _STRICT.encode(msgspec.to_builtins(value, enc_hook=dump_model))
    except ValueError:
        return False
    return True


def _describe_first(value: Any, is_wrong: Callable[[Any], bool]) -> str:
    """Describe the first number that cannot be represented, with its position in the value; empty if there is none."""
    for number, place in _numbers(msgspec.to_builtins(value, enc_hook=dump_model), ""):
        if is_wrong(number):
            return f"{number} at value{place}" if place else str(number)
    return ""


def _numbers(value: Any, place: str) -> Iterator[tuple[int | float, str]]:
    """Yield all numbers of a nested value with their positions."""
    match value:
        case int() | float():
            yield value, place
        case list() | tuple() | set() | frozenset():
            for index, item in enumerate(value):
                yield from _numbers(item, f"{place}[{index}]")
        case dict():
            for key, item in value.items():
                yield from _numbers(key, place)
                yield from _numbers(item, f"{place}[{key!r}]")


def _is_not_finite(number: int | float) -> bool:
    return isinstance(number, float) and not isfinite(number)


def _is_too_large(number: int | float) -> bool:
    return isinstance(number, int) and not -(1 << 63) <= number < 1 << 64


raw: Codec[bytes] = Raw()
stored: Codec[bytes] = AsStored()
text: Codec[str] = Text()
json: Codec[Any] = Structured("json", Any)
"""Any JSON value: dict, list, str, int, float, bool, None. The keys of a dict must be text."""
_JSON_FORM: Structured[Any] = Structured("json", object)  # unlike `Any`, it does not check models while it encodes


def json_form(value: Any) -> bytes:
    """Return the JSON that a codec with the value's type stores: bytes are base64, and all keys are text."""
    return _JSON_FORM.encode_unchecked(value)


def typed_json(kind: type[V]) -> Codec[V]:
    """Return a codec for JSON of one type (a msgspec.Struct, dataclass, pydantic model, dict[str, int] …), which is
    checked when a value is written or read.

    >>> typed_json(list[int]).decode(b"[1, 2]")
    [1, 2]
    """
    return Structured("json", kind)


def msgpack(kind: type[V]) -> Codec[V]:
    """Return a codec for MessagePack of one type, which is checked when a value is written or read. It is smaller and
    faster than JSON.

    >>> class User(msgspec.Struct):
    ...     name: str
    >>> codec = msgpack(User)
    >>> codec.decode(codec.encode(User("Ada")))
    User(name='Ada')
    """
    return Structured("msgpack", kind)
