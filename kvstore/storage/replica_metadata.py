"""Metadata of a replica on this node: the storage id of its state, the start of its log, and a snapshot being received.

    row g(replica_set) := record(msgpack [storage_id, [term, index], voter_status, staging, [term, index], cursor, disk,
                                          joined, configuration, missing_keys, collected_timestamp, shutdown_record,
                                          retained_log, confirmed_writes, is_watched, lacks_operations])

The storage id is the number in the keys of all rows of a state (`keys.py`). A snapshot is received under a new storage
id (`staging`, 0: none). When it is complete, one small write points the replica at it; the former state is marked in
the `d` table and deleted gradually. After a restart, an incomplete snapshot continues at its cursor. Only the snapshots
of moves have a cursor; others are dropped.

In a hand-over a partition changes to another Raft group: the old group seals it, which ends its writes there, and the
new one adopts its rows (`partitioning/hand_over.py`). Each partition of a shared group has a row, and so has its seal:

    row s(group, partition) := record(msgpack [group, storage_id, settings, dropped_at, adopted_at, offset, hand_over,
                                              divided_by])
    row m(storage_id) s     := record(msgpack Seal)

A group with a single partition has no row `s`: its metadata names the partition's data. A row is written when the entry
that opens or adopts the partition is applied. It is deleted with the data, once the group's rows on disk include the
entry that dropped the partition. Around a hand-over, two groups have a row for the same partition.

The seal is part of the partition's state. The last commit of a flush writes it, so it proves the rows complete.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, NodeId, PartitionId, RaftGroupId, ReplicaSetId
from kvstore.data_model.log_entries import LOG_START, LogPosition, PartitionSettings, Seal
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Reader
from kvstore.storage.keys import (
    DELETING,
    PARTITION,
    REPLICA_METADATA,
    STATE_TABLES,
    partition_key,
    replica_metadata_key,
    retained_feed_key,
    seal_key,
    table_range,
)
from kvstore.storage.split_records import load_split_records
from kvstore.storage.voter_status import VoterStatus

NO_DATA = 0
"""In place of a storage id: another group has taken over the rows, or they were deleted to make room for a snapshot."""


class PartitionRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Where a partition's rows are, and what its state machine needs."""

    group: RaftGroupId
    storage_id: int
    settings: PartitionSettings
    dropped_at: int = 0
    """Index of the entry that dropped it; 0: none."""
    adopted_at: int = 0
    """Index of the entry that adopted it; 0: the group opened it."""
    offset: int = 0
    """An index of the group's log plus this is the partition's position. So a hand-over lets no position fall."""
    hand_over: int = 0
    """The number of the hand-over that brought it, or of the seal at which its parent was divided."""
    divided_by: int = 0
    """The number of the seal at which it was divided among its children; 0: it was not."""

    def with_data(self, storage_id: int) -> "PartitionRow":
        return msgspec.structs.replace(self, storage_id=storage_id)

    def as_dropped(self, index: Index) -> "PartitionRow":
        return msgspec.structs.replace(self, dropped_at=index)


_PARTITIONS = msgspec.msgpack.Decoder(PartitionRow)
_SEALS = msgspec.msgpack.Decoder(Seal)


def put_partition(batch: DiskBatch, partition: PartitionId, row: PartitionRow) -> None:
    batch.put(partition_key(row.group, partition), encode_partition(row))


def delete_partition(batch: DiskBatch, partition: PartitionId, row: PartitionRow) -> None:
    batch.delete(partition_key(row.group, partition))


def encode_partition(row: PartitionRow) -> bytes:
    return with_checksum(_ENCODER.encode(row))


def decode_partition(partition: PartitionId, row: bytes) -> PartitionRow:
    """Raises Corruption naming the partition."""
    what = f"partition {partition}: its row"
    try:
        return _PARTITIONS.decode(verified_body(row, what))
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"{what} cannot be decoded: {error}", group=partition) from error


def load_partitions(reader: Reader, group: RaftGroupId | None = None) -> Iterator[tuple[PartitionId, PartitionRow]]:
    """Yield the partitions of one Raft group, or of one group after the other, by id. Raises Corruption."""
    rows = (PARTITION, bytes((PARTITION[0] + 1,))) if group is None else table_range(PARTITION, group)
    for key, row in reader.scan(*rows):
        yield partition_of(key), decode_partition(partition_of(key), row)


def partition_of(key: bytes) -> PartitionId:
    return PartitionId(int.from_bytes(key[-4:], "big"))


def put_seal(batch: DiskBatch, storage_id: int, seal: Seal | None) -> None:
    """Write the seal of a state, or delete it."""
    if seal is None:
        batch.delete(seal_key(storage_id))
    else:
        batch.put(seal_key(storage_id), with_checksum(_ENCODER.encode(seal)))


def load_seal(reader: Reader, storage_id: int) -> Seal | None:
    """Return the seal of a state; None if it has none. Raises Corruption."""
    row = reader.get(seal_key(storage_id))
    return None if row is None else _SEALS.decode(verified_body(row, "the seal of a partition"))


def put_retained_feed(batch: DiskBatch, storage_id: int) -> None:
    """Record that the partition's change feed is retained (`node/leader/group/log_retention.py`)."""
    batch.put(retained_feed_key(storage_id), with_checksum(b""))


def has_retained_feed(reader: Reader, storage_id: int) -> bool:
    return reader.get(retained_feed_key(storage_id)) is not None


FIRST_STORAGE_ID = 1
BEHIND = "behind"
"""Stored instead of a disk's name: the rows are older than those that this node had."""
KEPT_BIT = 1 << 31


class ShutdownRecord(NamedTuple):
    """A replica's actor in vector clocks, and its counter, at an orderly stop (`node/storage/orderly_stops.py`)."""

    boot: int
    disk: str
    log_end: int
    actor: int
    counter: int
    witnesses: dict[NodeId, int]
    """The nodes that confirm the next start, with their incarnations."""


class LogSegment(NamedTuple):
    """Consecutive log entries from one start of a leaderless replica (`node/leaderless/retained_log.py`)."""

    log_id: int
    last: int
    size_bytes: int


class ReplicaMetadata(msgspec.Struct, array_like=True, frozen=True):
    """What a node needs before it reads a replica's log. The stored state contains the entries up to `log_start`."""

    storage_id: int
    log_start: LogPosition = LOG_START
    voter_status: VoterStatus = VoterStatus.VOTER
    staging: int = 0
    staging_last_included: LogPosition = LOG_START
    """The log position of the snapshot being received."""
    staging_cursor: bytes = b""
    """All chunks before this one are on disk. A new leaderless replica continues its copy at this key."""
    disk: str = ""
    """Multileader mode: the disk where the leader last wrote its log. On another disk the rows are a copy, perhaps
    an older one.
    """
    joined: int = 0
    """The replica change that brought it (`partitioning/replica_change.py`); 0: it is one of the first replicas."""
    configuration: bytes = b""
    """The members of a Raft group at `log_start` (`replication/raft/configuration_log.py`); empty: its first ones."""
    missing_keys: tuple[bytes, ...] = ()
    """Multileader mode: keys that are refused until they are repaired (`replication/multileader/row_repair.py`)."""
    collected_timestamp: int = 0
    """Multileader mode: the largest timestamp of a collected tombstone (`replication/multileader/kept_log.py`)."""
    shutdown_record: ShutdownRecord | None = None
    retained_log: tuple[LogSegment, ...] = ()
    """Leaderless mode: the entries that are kept for watches. They may begin before `log_start`."""
    confirmed_writes: dict[int, int] = {}
    """In an embedded database: by actor, how many writes its cluster had confirmed at the last flush or close."""
    is_watched: bool = False
    """Multileader mode: whether the partition has had a watch, so that it keeps a longer log."""
    lacks_operations: bool = False
    """Without a leader: whether it was rebuilt so recently that a retry may repeat a write it has forgotten."""

    @property
    def is_recovering(self) -> bool:
        return self.voter_status == VoterStatus.RECOVERING

    def with_voter_status(self, voter_status: VoterStatus) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, voter_status=voter_status)

    def as_behind(self) -> "ReplicaMetadata":
        """Return the metadata of a replica whose disk is an older copy: it recovers, and keeps its rows."""
        return msgspec.structs.replace(self, voter_status=VoterStatus.RECOVERING, disk=BEHIND)

    def without_data(self) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, storage_id=NO_DATA)

    def with_disk(self, disk: str) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, disk=disk)

    def with_missing_keys(self, keys: Iterable[bytes]) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, missing_keys=tuple(sorted(keys)))

    def with_collected_timestamp(self, timestamp: int) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, collected_timestamp=timestamp)

    def with_confirmed_writes(self, confirmed: dict[int, int]) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, confirmed_writes=confirmed)

    def with_shutdown_record(self, record: ShutdownRecord | None) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, shutdown_record=record)

    def as_watched(self) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, is_watched=True)

    def with_lacking_operations(self, lacks_operations: bool) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, lacks_operations=lacks_operations)

    @property
    def log_cut(self) -> Index:
        """The index up to which no entry is needed. A leaderless replica may retain some before its `log_start`."""
        return Index(min([self.log_start.index, *(segment.last for segment in self.retained_log[:1])]))

    def with_retained_log(self, segments: tuple[LogSegment, ...]) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, retained_log=segments)

    def with_log_start(self, log_start: LogPosition) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, log_start=log_start)

    def with_configuration(self, configuration: bytes) -> "ReplicaMetadata":
        return msgspec.structs.replace(self, configuration=configuration)

    def with_staging(
        self, storage_id: int, last_included: LogPosition = LOG_START, cursor: bytes = b""
    ) -> "ReplicaMetadata":
        """Record that a snapshot is being received, up to `cursor`; with 0 and no other arguments it is dropped."""
        return msgspec.structs.replace(
            self, staging=storage_id, staging_last_included=last_included, staging_cursor=cursor
        )

    def with_installed_snapshot(self, last_included: LogPosition) -> "ReplicaMetadata":
        """Replace the state by the snapshot, which is complete; the log starts after it."""
        assert self.staging, "installing a snapshot that was never received"
        return ReplicaMetadata(
            self.staging, last_included, self.voter_status, joined=self.joined, configuration=self.configuration
        )


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(ReplicaMetadata)


def kept_number(replica_set_id: ReplicaSetId) -> ReplicaSetId:
    """Return the id under which a replica's rows are put aside while it recovers (`node/upkeep/older_disk.py`)."""
    return ReplicaSetId(replica_set_id | KEPT_BIT)


def put_metadata(batch: DiskBatch, replica_set_id: ReplicaSetId, metadata: ReplicaMetadata) -> None:
    batch.put(replica_metadata_key(replica_set_id), with_checksum(_ENCODER.encode(metadata)))


def delete_metadata(batch: DiskBatch, replica_set_id: ReplicaSetId) -> None:
    """Delete the metadata of a replica that has left this node."""
    batch.delete(replica_metadata_key(replica_set_id))


def load_metadata(reader: Reader, replica_set_id: ReplicaSetId) -> ReplicaMetadata | None:
    """Load the metadata of a replica; None if it is not on this node. Raises Corruption."""
    row = reader.get(replica_metadata_key(replica_set_id))
    return None if row is None else decode_row(replica_set_id, row)


def load_all_metadata(reader: Reader) -> Iterator[tuple[ReplicaSetId, ReplicaMetadata]]:
    """Yield every replica on this node, by id. Raises Corruption."""
    for key, row in reader.scan(REPLICA_METADATA, _next_table(REPLICA_METADATA)):
        replica_set_id = ReplicaSetId(int.from_bytes(key[1:], "big"))
        yield replica_set_id, decode_row(replica_set_id, row)


def decode_row(replica_set_id: ReplicaSetId, row: bytes) -> ReplicaMetadata:
    """Decode the metadata from its row. Raises Corruption."""
    what = f"group {replica_set_id}: its metadata"
    try:
        return _DECODER.decode(verified_body(row, what))
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"{what} cannot be decoded: {error}", group=replica_set_id) from error


def next_storage_id(reader: Reader) -> int:
    """Return a storage id that no row on this disk uses. Called once at the start; the node counts up from there."""
    used = [_last_storage_id(reader, table) for table in (*STATE_TABLES, DELETING)]
    for _, metadata in load_all_metadata(reader):
        used += [metadata.storage_id, metadata.staging]
    used += [partition.storage_id for _, partition in load_partitions(reader)]
    for record in load_split_records(reader):
        used += [record.storage_id, *record.division.children.values()]
    return max(used) + 1


def _last_storage_id(reader: Reader, table: bytes) -> int:
    """Return the highest storage id with a row in this table: rows are sorted by id first."""
    for key, _ in reader.scan(table, _next_table(table), reverse=True):
        return int.from_bytes(key[1:5], "big")
    return FIRST_STORAGE_ID - 1


def _next_table(table: bytes) -> bytes:
    return bytes([table[0] + 1])
