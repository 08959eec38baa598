"""The client's records and receipts as messages.

Replies of streams are split into messages of acceptable size: by default gRPC clients refuse more than 4 MiB.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final

from google.protobuf.message import Message

from kvstore.client.values.records import Receipt, Record
from kvstore.clocks.versions import CausalVersion
from kvstore.v1 import kv_pb2 as pb

PART_BYTES: Final = 1 << 20
"""Size at which replies of streams are split. A single record may be larger."""
_RECEIPT_FIELDS: Final = tuple(name for name in pb.Receipt.DESCRIPTOR.fields_by_name if hasattr(Receipt, name))


def encode_record(record: Record[bytes]) -> pb.Record:
    encoded = pb.Record(key=record.key, exists=record.exists, expires_ms=_ms(record.expires))
    if record.version is None:
        return encoded

    encoded.version = str(record.version)
    if not isinstance(record.version, CausalVersion):
        encoded.written_ms = record.version.wall
    elif record.exists:
        encoded.written_ms = record.siblings[-1].version.wall  # the record's version may be that of a later delete

    if not record.has_conflict:
        encoded.value = record.content or b""
    if len(record.concurrent) <= 1:
        return encoded
    for one in record.concurrent:
        encoded.siblings.add(
            value=one.value, version=str(one.version), written_ms=one.version.wall, expires_ms=_ms(one.expires)
        )
    return encoded


def _ms(time: datetime | None) -> int:
    return 0 if time is None else round(time.timestamp() * 1_000)


def encode_read_receipt(receipt: Receipt | None) -> pb.Receipt:
    assert receipt is not None, "the read of a single key has one"
    return pb.Receipt(**{name: value for name in _RECEIPT_FIELDS if (value := getattr(receipt, name))})


def split_messages[M: Message](messages: Iterable[M]) -> Iterator[list[M]]:
    """Split messages into lists of at most PART_BYTES, or with a single message."""
    part: list[M] = []
    size = 0
    for message in messages:
        message_size = message.ByteSize()
        if part and size + message_size > PART_BYTES:
            yield part
            part = []
            size = 0
        part.append(message)
        size += message_size
    if part:
        yield part
