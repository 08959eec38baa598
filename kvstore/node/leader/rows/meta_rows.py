"""The meta rows, which say up to which log entry the rows of a partition or of a group are complete.

    partition   m storage_id  ->  term, index, timestamp, redo_until, closed timestamp, past_from, [altered settings]
    group       m storage_id  ->  term, index, timestamp, closed timestamp, last opened partition, last adoption

A flush writes the row last. A restart loads it, and applies the log from there on. Each field has 8 bytes, and each row
a checksum.
"""

from struct import Struct
from typing import NamedTuple

from kvstore.core.ids import Index
from kvstore.data_model.log_entries import LOG_START, LogPosition
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Reader
from kvstore.storage.keys import meta_key

_META = Struct(">QQQQQQ")
_ALTERED = Struct(">QQQQQ")
_GROUP_META = Struct(">QQQQQQ")


class AlteredSettings(NamedTuple):
    """The settings of a partition after an `AlterPartition`. They are part of its state."""

    revision: int
    history_versions: int
    history_seconds: int
    value_bytes_max: int
    history_from: int
    """The timestamp before which replicas may have deleted history, by earlier settings."""


class PartitionMeta(NamedTuple):
    """Metadata of a partition's rows."""

    applied: LogPosition = LOG_START
    timestamp: int = 0
    """The latest applied timestamp."""
    redo_until: Index = Index(0)
    """Last entry that has to be redone after a crash."""
    closed_timestamp: int = 0
    """The closed timestamp: leaders may have served snapshots up to it (see `closed_timestamps.py`)."""
    past_from: int = 0
    """The timestamp from which on the past is complete, if less was kept than the keyspace's settings require."""
    altered: AlteredSettings | None = None

    def put(self, batch: DiskBatch, storage_id: int) -> None:
        altered = b"" if self.altered is None else _ALTERED.pack(*self.altered)
        body = _META.pack(*self.applied, self.timestamp, self.redo_until, self.closed_timestamp, self.past_from)
        batch.put(meta_key(storage_id), with_checksum(body + altered))


def load_meta(reader: Reader, storage_id: int) -> PartitionMeta:
    """Load the metadata of a partition. Raises Corruption."""
    record = reader.get(meta_key(storage_id))
    if record is None:
        return PartitionMeta()
    body = verified_body(record, "state meta").ljust(_META.size, b"\0")  # earlier releases wrote less
    term, index, timestamp, redo_until, closed_timestamp, past_from = _META.unpack_from(body)
    altered = AlteredSettings(*_ALTERED.unpack(body[_META.size :])) if len(body) > _META.size else None
    return PartitionMeta(LogPosition(term, index), timestamp, redo_until, closed_timestamp, past_from, altered)


class GroupMeta(NamedTuple):
    """The group's own row. It begins like that of a partition, so `load_meta` reads its position and timestamp."""

    applied: LogPosition = LOG_START
    timestamp: int = 0
    """The timestamp after all writes up to there."""
    closed_timestamp: int = 0
    opened: int = 0
    """The largest id of a partition that was opened or adopted up to there."""
    adopted: int = 0
    """The number of the last hand-over to this group."""

    def put(self, batch: DiskBatch, storage_id: int) -> None:
        body = _GROUP_META.pack(*self.applied, self.timestamp, self.closed_timestamp, self.opened, self.adopted)
        batch.put(meta_key(storage_id), with_checksum(body))


def load_group_meta(reader: Reader, storage_id: int) -> GroupMeta:
    """Raises Corruption."""
    record = reader.get(meta_key(storage_id))
    if record is None:
        return GroupMeta()
    term, index, *rest = _GROUP_META.unpack(verified_body(record, "state meta of the group"))
    return GroupMeta(LogPosition(term, index), *rest)
