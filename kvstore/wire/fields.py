"""Derives the codec of a message from its class and from the protobuf message of the same name.

Fields are matched by name, so a new message or field needs only its declaration in both. A field of the class that the
schema lacks raises KeyError when the codec is derived. `msgspec.field(name=...)` gives the name in the schema, if that
differs.

    in the class                in the schema
    int, bool, bytes, str       the same
    X | None                    optional
    list[X], tuple[X, ...]      repeated
    LogPosition                 LogEnd
    records: list[Record]       two repeated fields, `keys` and `versions`
"""

from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple, get_origin

import msgspec
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from kvstore.core.errors import MalformedFrame
from kvstore.data_model.log_entries import LogPosition
from kvstore.v1 import peer_pb2


class Codec(NamedTuple):
    """`put(to, message)` fills an empty protobuf message, and `read(it)` returns the message of a filled one."""

    put: Callable[[Any, Any], None]
    read: Callable[[Any], Any]


def derive_codec(kind: type[msgspec.Struct], check: Callable[[Any], None] | None = None) -> Codec:
    """Return the codec of a class. `check` gets each decoded message, and may raise MalformedFrame."""
    schema = peer_pb2.DESCRIPTOR.message_types_by_name[kind.__name__]
    writers = []
    readers = []
    for field in msgspec.structs.fields(kind):
        writer, reader = _accessors(field.encode_name, field.type, schema)
        writers.append((field.name, field.encode_name, writer))
        readers.append(reader)

    def put(to: Message, message: msgspec.Struct) -> None:
        to.SetInParent()  # otherwise, a message without any set field would not be sent
        for name, schema_name, write_field in writers:
            value = getattr(message, name)
            if value is not None:
                write_field(to, schema_name, value)

    def read(it: Message) -> msgspec.Struct:
        message = kind(*[read_field(it) for read_field in readers])
        if check is not None:
            check(message)
        return message

    return Codec(put, read)


def _accessors(name: str, annotation: Any, schema: Descriptor) -> tuple[Callable[..., None], Callable[[Any], Any]]:
    """Return the functions that write and read one field. The first has the parameters of `setattr`."""
    if name == "records" and "versions" in schema.fields_by_name:
        return lambda to, _, records: put_records(to, records), read_records

    field = schema.fields_by_name[name]
    container = get_origin(annotation)
    if annotation is LogPosition:
        return _put_position, partial(_read_position, name)
    if container in (list, tuple):
        return _extend, lambda it: container(getattr(it, name))
    if field.has_presence:
        return setattr, partial(_read_optional, name)
    return setattr, attrgetter(name)


def _extend(to: Message, name: str, values: list[Any]) -> None:
    getattr(to, name).extend(values)


def _put_position(to: Message, name: str, position: LogPosition) -> None:
    end = getattr(to, name)
    end.term, end.index = position


def _read_position(name: str, it: Message) -> LogPosition:
    end = getattr(it, name)
    return LogPosition(end.term, end.index)


def _read_optional(name: str, it: Message) -> Any:
    return getattr(it, name) if it.HasField(name) else None


def put_records(to: Any, records: list[tuple[bytes, bytes]]) -> None:
    to.keys.extend([key for key, _ in records])
    to.versions.extend([versions for _, versions in records])


def read_records(it: Any) -> list[tuple[bytes, bytes]]:
    """Pair the keys of a protobuf message with their versions. Raises MalformedFrame."""
    if len(it.keys) != len(it.versions):
        raise MalformedFrame(f"{len(it.versions)} versions for {len(it.keys)} keys")
    return list(zip(it.keys, it.versions, strict=True))
