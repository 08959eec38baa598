"""The state machine of the metadata group: applies committed entries to the metadata, and stores it in rows.

`MetadataGroup` owns it. The whole metadata is in memory, and is flushed to disk with the log position that it reflects.
The keys of its rows contain a storage id, and a snapshot is installed under a new one (`storage/state_rows.py`).

    row m(storage id)           := record(term, index, msgpack Metadata)
    row v(storage id, keyspace) := record(msgpack Keyspace)

A flush writes only the keyspaces that have changed. A partition is flushed in several slices, each a commit of the
engine. This flush has only one, so the rows on disk are always those of one index.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Any

import msgspec
from msgspec.structs import replace

from kvstore.core import format_levels
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId, RaftGroupId
from kvstore.data_model.log_entries import LOG_START, Entry, LogPosition, has_commands
from kvstore.node.metadata.commands.apply import apply_command, decode_command
from kvstore.node.metadata.state import Metadata
from kvstore.node.old_data.metadata_row import is_in_one_row
from kvstore.partitioning.keyspace_table import NO_KEYSPACES, KeyspaceTable
from kvstore.partitioning.keyspaces import Keyspace, Partition
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.keys import VALUE, meta_key, table_range, value_prefix

_POSITION = Struct(">QQ")


def _decode_table(_: type, keyspaces: Any) -> KeyspaceTable:
    return KeyspaceTable(msgspec.convert(keyspaces, list[Keyspace]))


_ENCODER = msgspec.msgpack.Encoder(enc_hook=list)
_STATES = msgspec.msgpack.Decoder(Metadata, dec_hook=_decode_table)
_KEYSPACES = msgspec.msgpack.Decoder(Keyspace)


def level_of_row(record: bytes) -> int:
    """Return the format level of a metadata row. Raises VersionSkew if this version does not read it, or Corruption."""
    level, _encoded = format_levels.split_level_prefix(verified_body(record, "metadata")[_POSITION.size :])
    return level


def _with_nodes(keyspace: Keyspace, groups: Mapping[RaftGroupId, tuple[NodeId, ...]]) -> Keyspace:
    """Return a keyspace whose partitions have the nodes of their shared groups. The row does not repeat them."""
    partitions = [
        Partition(each.id, groups.get(each.shared_group, ()), each.shared_group) if each.shared_group else each
        for each in keyspace.partitions
    ]
    return replace(keyspace, partitions=tuple(partitions))


class MetadataState:
    """The state machine of group 0, with the same interface as a partition's. Raises Corruption or VersionSkew."""

    def __init__(self, engine: Engine, storage_id: int) -> None:
        self.storage_id = storage_id
        self.now = Metadata()
        """The metadata as of `applied`."""
        self.applied = LOG_START
        self._in_rows = NO_KEYSPACES
        """The keyspaces that have rows."""

        record = engine.get(meta_key(storage_id))
        if record is not None:
            body = verified_body(record, "metadata")
            self.applied = LogPosition(*_POSITION.unpack_from(body))
            _level, encoded = format_levels.split_level_prefix(body[_POSITION.size :])
            self.now = _STATES.decode(encoded)

        if not is_in_one_row(self.now):
            groups = {group.id: group.replicas for group in self.now.groups}
            rows = (
                verified_body(row, "metadata of a keyspace") for _, row in engine.scan(*table_range(VALUE, storage_id))
            )
            self._in_rows = KeyspaceTable(_with_nodes(_KEYSPACES.decode(row), groups) for row in rows)
            self.now = replace(self.now, keyspaces=self._in_rows)

        self.flushed = self.applied
        self.on_disk = self.now
        """The metadata as of `flushed`."""
        self._flushing = self.now
        """The metadata that the flush in progress writes."""
        self._flushing_end: LogPosition | None = None
        self.has_slices = False
        """Whether a flush has begun whose only slice was not returned yet."""
        self._is_damaged = False

    def apply(self, entry: Entry) -> KvError | None:
        """Apply the next committed entry. Return the error if its command is invalid, on every node alike."""
        assert entry.index == self.applied.index + 1, f"entry {entry.index} after {self.applied}"
        self.applied = LogPosition(entry.term, entry.index)
        if has_commands(entry.payload):
            command = decode_command(entry.payload)
            try:
                self.now = apply_command(self.now, command)
            except KvError as error:
                return error
        return None

    dirty_rows = 1
    """Its flushes are never due because of their size."""

    @property
    def is_flushing(self) -> bool:
        return self._flushing_end is not None

    @property
    def needs_flush(self) -> bool:
        return (self.applied != self.flushed or self._is_damaged) and not self.is_flushing

    def rewrite(self) -> None:
        """Let the next flush write all rows, because one is damaged, even if nothing was applied."""
        self._is_damaged = True

    def begin_flush(self) -> None:
        assert not self.is_flushing, "one flush at a time"
        self._flushing_end = self.applied
        self.has_slices = True

    @property
    def flush_end(self) -> LogPosition:
        """The log position that the next slice records as applied."""
        return self.applied

    def flush_slice(self, batch: DiskBatch, rows_max: int) -> int:
        """Put all rows that have changed: the first slice is the last. Return their number."""
        assert self._flushing_end is not None, "no flush is in progress"
        self._flushing_end = self.applied
        self._flushing = self.now
        self.has_slices = False
        if is_in_one_row(self.now):
            rows = 0
            body = _ENCODER.encode(self.now)
        else:
            rows = self._put_keyspaces(batch)
            body = format_levels.add_level_prefix(
                self.now.level, _ENCODER.encode(replace(self.now, keyspaces=NO_KEYSPACES))
            )
        batch.put(meta_key(self.storage_id), with_checksum(_POSITION.pack(*self.applied) + body))
        self._is_damaged = False
        return rows + 1

    def _put_keyspaces(self, batch: DiskBatch) -> int:
        if self._is_damaged:
            batch.delete_range(*table_range(VALUE, self.storage_id))
            self._in_rows = NO_KEYSPACES
        changes = self.now.keyspaces.changes_since(self._in_rows)
        self._in_rows = self.now.keyspaces
        for before, after in changes:
            if after is not None:
                batch.put(self._key_of(after), with_checksum(_ENCODER.encode(_with_nodes(after, {}))))
            elif before is not None:
                batch.delete(self._key_of(before))
        return len(changes)

    def _key_of(self, keyspace: Keyspace) -> bytes:
        return value_prefix(self.storage_id) + keyspace.id.to_bytes(4, "big")

    def end_slice(self) -> bool:
        """Handle that the slice is on disk. Return whether the flush is complete, which it always is."""
        assert self._flushing_end is not None, "no flush is in progress"
        self.flushed = self._flushing_end
        self.on_disk = self._flushing
        self._flushing_end = None
        return True
