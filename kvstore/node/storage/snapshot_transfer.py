"""Transfer of whole states in parts: reads snapshots for followers, stores received ones, and deletes old states.

A part is MessagePack [[row, value] …]. A row is the table's letter and what follows the data id, in key order of the
tables `STATE_TABLES`; the cursor is the last row sent. A snapshot is read from one of the engine that stays open until
the transfer is over, so that all its parts are of the same time: that of the applied index among its rows. Every row is
verified before it is sent: damage has to be repaired at the sender, and must not be copied to other replicas.

Only the metadata group and the voters of a group with a single partition get this kind. All other replicas get a
*rolling* snapshot (`rolling_snapshot.py`), which may take any time and survives their restart.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.errors import Corruption, MalformedFrame, Unavailable
from kvstore.core.ids import GroupId, NodeId
from kvstore.core.log_entries import LogPosition
from kvstore.node.leader.state.flush import load_applied
from kvstore.node.leader.state.row_format import unpack_superseded
from kvstore.node.storage.snapshot_parts import (
    HISTORY_CURSOR,
    ITEMS_TAG,
    OWN_ROWS,
    Action,
    ReceivedHistory,
    decode_sections,
)
from kvstore.replication.raft.effects import SnapshotChunkRequest
from kvstore.replication.raft.messages import ROLLING_CURSOR, SnapshotChunk
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine, Operation, Snapshot
from kvstore.storage.feed_archive import FeedArchive
from kvstore.storage.group_metadata import (
    NO_DATA,
    GroupMetadata,
    PartitionRow,
    decode_partition,
    delete_partition,
    load_all_metadata,
    put_metadata,
    put_partition,
)
from kvstore.storage.keys import (
    DELETING,
    EDIT_REPLY,
    EXPIRY,
    HISTORY,
    META,
    OUTCOME,
    OUTCOME_RUNS,
    PARTITION,
    STATE_TABLES,
    TRANSACTION,
    VALUE,
    deletion_key,
    table_range,
)

if TYPE_CHECKING:
    from kvstore.node.storage.rolling_snapshot import RollingSnapshot

DATA_ID_BYTES = 4
PARTITION_KEY_BYTES = 5
DELETED_ROWS_PER_BATCH = 1_000
DELETED_STATES_PER_BATCH = 64
DELETED_ROW_BYTES = 16 << 10
"""The search for the end of a slice reads the values. So a row counts once more for each part of this size."""
_ROWS = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]])
_STAGED = msgspec.msgpack.Decoder(tuple[int, GroupId, PartitionRow])
_ROW_NAMES = {
    META: "state meta",
    VALUE: "value",
    OUTCOME: "outcomes",
    OUTCOME_RUNS: "outcomes",
    EDIT_REPLY: "reply to an edit",
    TRANSACTION: "open transaction",
}


class Part(NamedTuple):
    """The content of a `ChunkRead`."""

    mark: LogPosition
    cursor: bytes
    data: bytes
    next_cursor: bytes
    done: bool


class _OutgoingSnapshot(NamedTuple):
    mark: LogPosition
    snapshot: Snapshot
    data: int


class SnapshotStore:
    """All snapshots that a node sends, and all states that it has to delete."""

    def __init__(
        self,
        engine: Engine,
        chunk_bytes: int,
        next_data_id: int,
        unfinished_writes: Callable[[], Iterable[list[Operation]]] = tuple,
    ) -> None:
        self.engine, self.chunk_bytes = engine, chunk_bytes
        self._next_data_id = next_data_id
        self._open: dict[tuple[GroupId, NodeId], _OutgoingSnapshot] = {}
        self.rolling: dict[tuple[GroupId, NodeId], RollingSnapshot] = {}
        self.unfinished_writes = unfinished_writes
        """Returns the batches that were not passed to `on_written` yet."""
        self._to_delete: deque[int] = deque()
        self._staged: dict[int, dict[GroupId, tuple[int, PartitionRow]]] = {}
        """The partitions of each snapshot that is being received: the data id that records each, and its row."""
        self._load_deletions()

    def _load_deletions(self) -> None:
        """Raises Corruption."""
        receiving = {metadata.staging for _, metadata in load_all_metadata(self.engine)}
        for key, value in self.engine.scan(DELETING, DELETING + b"\xff" * 5):
            data = int.from_bytes(key[1:], "big")
            staged = _STAGED.decode(verified_body(value, "a partition of a snapshot")) if value else None
            if staged is not None and staged[0] in receiving:
                self._staged.setdefault(staged[0], {})[staged[1]] = data, staged[2]
            else:
                self._to_delete.append(data)

    def new_data_id(self) -> int:
        self._next_data_id += 1
        return self._next_data_id - 1

    # ── sending ──────────────────────────────────────────────────────────────────────────────────────────────────

    def read(self, group: GroupId, wanted: SnapshotChunkRequest, data: int) -> Part | None:
        """Return the part after the cursor, from a new snapshot if the requested one is closed; None if it is too old
        yet.

        Raises Corruption if a row of it is damaged: nothing of this part may be sent, and the snapshot is closed.
        """
        outgoing = self._open.get((group, wanted.peer))
        if outgoing is not None and outgoing.mark == wanted.mark:
            try:
                return self._part(outgoing, wanted.cursor)
            except Unavailable:  # the engine closed its snapshot: begin again
                pass
            except Corruption:
                self.close(group, wanted.peer)
                raise
        self.close(group, wanted.peer)
        return self._first_part(group, wanted, data)

    def _first_part(self, group: GroupId, wanted: SnapshotChunkRequest, data: int) -> Part | None:
        snapshot = self.engine.snapshot()
        try:
            outgoing = _OutgoingSnapshot(load_applied(snapshot, data), snapshot, data)
            part = self._part(outgoing, b"") if outgoing.mark.index >= max(1, wanted.mark_min) else None
        except Corruption:
            snapshot.close()
            raise
        if part is None:
            snapshot.close()
        else:
            self._open[group, wanted.peer] = outgoing
        return part

    def _part(self, outgoing: _OutgoingSnapshot, cursor: bytes) -> Part:
        rows: list[tuple[bytes, bytes]] = []
        size, is_done = 0, True
        for row, value in _rows_of(outgoing.snapshot, outgoing.data, cursor):
            if size >= self.chunk_bytes:
                is_done = False
                break
            rows.append((row, value))
            size += len(row) + len(value)
        return Part(outgoing.mark, cursor, msgspec.msgpack.encode(rows), rows[-1][0] if rows else cursor, is_done)

    def marks(self, group: GroupId) -> list[LogPosition]:
        """Return the log positions of the snapshots of a group that are being sent."""
        return [sent.mark for kind in (self._open, self.rolling) for (each, _), sent in kind.items() if each == group]

    def on_written(self, operations: list[Operation]) -> None:
        """Handle a batch that readers of the engine see from now on."""
        for rolling in self.rolling.values():
            rolling.on_written(operations)

    def close(self, group: GroupId, peer: NodeId) -> None:
        outgoing = self._open.pop((group, peer), None)
        if outgoing is not None:
            outgoing.snapshot.close()
        if (group, peer) in self.rolling:
            self.rolling.pop((group, peer)).close()

    def close_all(self, group: GroupId) -> None:
        for opened, peer in [*self._open, *self.rolling]:
            if opened == group:
                self.close(opened, peer)

    # ── receiving ────────────────────────────────────────────────────────────────────────────────────────────────

    def store(self, batch: DiskBatch, data: int, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Put received rows under a data id."""
        number = data.to_bytes(DATA_ID_BYTES, "big")
        for row, value in rows:
            batch.put(row[:1] + number + row[1:], value)

    def stage_partition(self, batch: DiskBatch, staging: int, partition: GroupId, row: PartitionRow) -> None:
        """Add an empty partition to the snapshot with the data id `staging`. Its rows are deleted with that id."""
        self.unstage_partition(batch, staging, partition)
        data = self.new_data_id()
        row = row.with_data(row.data_id and data)
        self._staged.setdefault(staging, {})[partition] = data, row
        batch.put(deletion_key(data), with_checksum(msgspec.msgpack.encode((staging, partition, row))))

    def unstage_partition(self, batch: DiskBatch, staging: int, partition: GroupId) -> None:
        """Delete a partition of a snapshot, if it has it."""
        if partition in self._staged.get(staging, ()):
            self.schedule_deletion(batch, self._staged[staging].pop(partition)[0])

    def staged_data(self, staging: int, partition: GroupId) -> int:
        """Return the data id for the rows of a partition in a snapshot."""
        return staging if partition == OWN_ROWS else self._staged[staging][partition][0]

    def keep_partitions(self, batch: DiskBatch, staging: int) -> dict[GroupId, PartitionRow]:
        """Return the partitions of a complete snapshot, and keep their rows."""
        staged = self._staged.pop(staging, {})
        for data, _ in staged.values():
            batch.delete(deletion_key(data))
        return {partition: staged[partition][1] for partition in sorted(staged)}

    # ── deleting ──────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_deletions(self) -> bool:
        return bool(self._to_delete)

    def schedule_deletion(self, batch: DiskBatch, data: int) -> None:
        """Schedule the deletion of an unused state. Its rows are deleted in slices, also after a restart."""
        batch.put(deletion_key(data), b"")
        self._to_delete.append(data)
        for staged, _ in self._staged.pop(data, {}).values():
            self.schedule_deletion(batch, staged)

    def delete_partition(self, batch: DiskBatch, partition: GroupId, row: PartitionRow, archive: FeedArchive) -> None:
        """Delete the row and the archive of a partition in a shared group, and schedule the deletion of its state."""
        delete_partition(batch, partition, row)
        archive.discard(batch, partition)
        if row.data_id != NO_DATA:
            self.schedule_deletion(batch, row.data_id)

    def delete_some(self, batch: DiskBatch) -> None:
        """Delete the next slice of such a state. Many small ones, as of a dropped keyspace, share a slice."""
        rows_left = DELETED_ROWS_PER_BATCH
        for _ in range(min(DELETED_STATES_PER_BATCH, 1 + len(self._to_delete) // 16)):
            rows_left = self._delete_rows(batch, rows_left)
            if not rows_left:
                return

    def _delete_rows(self, batch: DiskBatch, rows_left: int) -> int:
        """Delete up to this many rows of each table of the next state. Return how many more the slice can take."""
        data, rows_max = self._to_delete[0], rows_left
        for table in STATE_TABLES:
            start, end = table_range(table, data)
            count = 0
            for key, record in self.engine.scan(start, end):
                if count >= rows_max:
                    batch.delete_range(start, key)
                    return 0
                count += 1 + len(record) // DELETED_ROW_BYTES
            rows_left -= count
            batch.delete_range(start, end)
        batch.delete(deletion_key(data))
        self._to_delete.popleft()
        return max(0, rows_left)


class SnapshotReceiver:
    """Stores the snapshot that a group receives. Its methods return the group's new metadata."""

    def __init__(self, group: GroupId, snapshots: SnapshotStore, archive: FeedArchive | None = None) -> None:
        """`archive` is that of the group's only partition."""
        self._group, self._snapshots, self._own_archive = group, snapshots, archive
        self._history = ReceivedHistory()

    def store(self, batch: DiskBatch, metadata: GroupMetadata, chunk: SnapshotChunk) -> GroupMetadata:
        """Store a chunk. The first one of a snapshot replaces what was received before."""
        if not chunk.cursor or not metadata.staging:
            metadata = self.discard(batch, metadata).with_staging(self._snapshots.new_data_id(), chunk.mark)
            put_metadata(batch, self._group, metadata)
        if chunk.cursor.startswith(HISTORY_CURSOR):
            self._history.add(chunk.data)
            if chunk.done and 2 * self._history.size_bytes > self._snapshots.engine.free_bytes():
                self._history = ReceivedHistory()  # it is written at once, and may exceed the reserve of the disk
        elif chunk.data.startswith(ITEMS_TAG):
            self._store_items(batch, metadata.staging, chunk.data)
            # The history is in memory only. So after a restart the last part is sent again, and all history after it.
            cursor = chunk.next_cursor if chunk.next_cursor.startswith(ROLLING_CURSOR) else chunk.cursor
            metadata = metadata.with_staging(metadata.staging, chunk.mark, cursor)
            put_metadata(batch, self._group, metadata)
        else:
            self._store_rows(batch, metadata.staging, decode_part(chunk.data))
        return metadata

    def _store_rows(self, batch: DiskBatch, data: int, rows: list[tuple[bytes, bytes]]) -> None:
        self._snapshots.store(batch, data, rows)

    def _store_items(self, batch: DiskBatch, staging: int, part: bytes) -> None:
        snapshots = self._snapshots
        for action, partition, items in decode_sections(part):
            match action:
                case Action.PUT:
                    snapshots.store(batch, snapshots.staged_data(staging, partition), items)
                case Action.DELETE:
                    for start, end in items:
                        batch.delete_range(*row_range(snapshots.staged_data(staging, partition), start, end))
                case Action.BEGIN:
                    snapshots.stage_partition(batch, staging, partition, decode_partition(partition, items[-1][1]))
                case Action.REMOVE:
                    snapshots.unstage_partition(batch, staging, partition)

    def discard(self, batch: DiskBatch, metadata: GroupMetadata) -> GroupMetadata:
        """Delete the rows of a snapshot that was received in part. The caller has to store the metadata."""
        self._history = ReceivedHistory()
        if not metadata.staging:
            return metadata
        self._snapshots.schedule_deletion(batch, metadata.staging)
        return metadata.with_staging(0)

    def install(self, batch: DiskBatch, metadata: GroupMetadata, mark: LogPosition) -> GroupMetadata:
        """Replace the state and the log with the complete snapshot."""
        if metadata.data_id != NO_DATA:
            self._snapshots.schedule_deletion(batch, metadata.data_id)
        entry_log.compact(batch, self._group, mark.index)
        if self._own_archive is not None and self._history.has(self._group):
            self._own_archive.discard(batch, self._group)
            self._history.begin_archive(batch, self._own_archive, self._group, mark.index)
        self._history = ReceivedHistory()
        metadata = metadata.with_installed_snapshot(mark)
        put_metadata(batch, self._group, metadata)
        return metadata


class SharedSnapshotReceiver(SnapshotReceiver):
    """Also stores the states of the partitions that the group carries, each under a data id of its own."""

    def __init__(
        self, group: GroupId, snapshots: SnapshotStore, rows: dict[GroupId, PartitionRow], archive: FeedArchive
    ) -> None:
        """`rows` are those of the group's partitions. `install` replaces them."""
        super().__init__(group, snapshots)
        self._rows, self._archive = rows, archive

    def _store_rows(self, batch: DiskBatch, data: int, rows: list[tuple[bytes, bytes]]) -> None:
        """Versions before `0167f32` send the rows of the group, then each partition after `s` and its number."""
        own = [row for row in rows if row[0][:1] != PARTITION]
        super()._store_rows(batch, data, own)
        for key, value in rows[len(own) :]:
            partition, name = GroupId(int.from_bytes(key[1:PARTITION_KEY_BYTES], "big")), key[PARTITION_KEY_BYTES:]
            if name:
                self._snapshots.store(batch, self._snapshots.staged_data(data, partition), [(name, value)])
            else:
                self._snapshots.stage_partition(batch, data, partition, decode_partition(partition, value))

    def install(self, batch: DiskBatch, metadata: GroupMetadata, mark: LogPosition) -> GroupMetadata:
        for partition, row in self._rows.items():
            self._snapshots.delete_partition(batch, partition, row, self._archive)
        received = self._snapshots.keep_partitions(batch, metadata.staging)
        self._rows.clear()
        self._rows.update(received)  # first, because they decide which group has an archive
        for partition, row in received.items():
            put_partition(batch, partition, row)
            if row.data_id != NO_DATA:
                start = max(mark.index, row.adopted_at - 1) + row.offset
                self._history.begin_archive(batch, self._archive, partition, start)
        return super().install(batch, metadata, mark)


def row_key(data: int, name: bytes) -> bytes:
    """Return the key of a row that is named without its data id."""
    return name[:1] + data.to_bytes(DATA_ID_BYTES, "big") + name[1:]


def row_range(data: int, start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the keys for two names in one table. An empty `end` is that of the table."""
    return row_key(data, start), row_key(data, end) if end else table_range(start[:1], data)[1]


def _rows_of(snapshot: Snapshot, data: int, cursor: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of a state after a cursor, without the data id. Raises Corruption."""
    for table in STATE_TABLES[STATE_TABLES.index(cursor[:1]) :] if cursor else STATE_TABLES:
        yield from checked_rows(snapshot, data, cursor + b"\0" if table == cursor[:1] else table, b"")


def checked_rows(snapshot: Snapshot, data: int, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows between two names, as `row_range` takes them. Raises Corruption."""
    table = start[:1]
    for key, value in snapshot.scan(*row_range(data, start, end)):
        check_row(table, value)
        yield table + key[1 + DATA_ID_BYTES :], value


def decode_part(part: bytes) -> list[tuple[bytes, bytes]]:
    """Return the rows of a part, without data ids. Raises MalformedFrame."""
    try:
        return _ROWS.decode(part)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise MalformedFrame(f"not a part of a snapshot: {error}") from error


def check_row(table: bytes, row: bytes) -> None:
    """Check that a row is undamaged. Raises Corruption."""
    if table == HISTORY:
        verified_body(unpack_superseded(row).record, "superseded value")
    elif table == EXPIRY:
        if row:
            raise Corruption(f"a row of the expiry index has {len(row)} bytes, but it must be empty")
    else:
        verified_body(row, _ROW_NAMES[table])
