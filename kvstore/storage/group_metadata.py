"""Metadata of a group on this node: the data id of its state, the start of its log, and a snapshot being received.

    row g(group) := record(msgpack [data, [term, index], voter_status, staging, [term, index], cursor, disk])

A snapshot is received under a new data id (`staging`, 0: none). When it is complete, one small write points the group
at it; the former state is marked in the `d` table and deleted in slices. An incomplete snapshot is resumed from its
cursor if the sender still has the same one (the same mark), and dropped otherwise.
"""

from collections.abc import Iterator

import msgspec

from kvstore.core.checksummed import seal, unseal
from kvstore.core.errors import Corruption
from kvstore.core.ids import GroupId
from kvstore.core.log_entries import LOG_START, LogPosition
from kvstore.storage.engine import Batch, Reader
from kvstore.storage.keys import DELETING, GROUP_METADATA, STATE_TABLES, group_metadata_key
from kvstore.storage.partition_rows import load_partitions

FIRST_DATA_ID = 1
BEHIND = "behind"
"""Stored instead of a disk's name: the rows are older than those that this node had."""
KEPT, EMPTIED = 3, 4
KEPT_BIT = 1 << 31


class GroupMetadata(msgspec.Struct, array_like=True, frozen=True):
    """The metadata that a node needs before it reads a group's log: the state `data` contains the entries up to
    `log_start`.
    """

    data: int
    log_start: LogPosition = LOG_START
    voter_status: int = 0
    """0: a voter. 1: recovering: its vote or part of its log may be lost. 2: no replica, but a store of hints for
    others. 3: kept under another number until the replica of the group is complete (see `node/storage/rollback.py`).
    4: no replica any more, because its partition was handed over (see `node/leader/sealed_rows.py`).
    """
    staging: int = 0
    staging_mark: LogPosition = LOG_START
    """The log position of the snapshot being received."""
    staging_cursor: bytes = b""
    """All rows before this one are on disk."""
    disk: str = ""
    """Multileader mode: the disk where the leader last wrote its log. On another disk the rows are a copy, perhaps
    an older one.
    """

    def with_voter_status(self, voter_status: int) -> "GroupMetadata":
        return msgspec.structs.replace(self, voter_status=int(voter_status))

    def as_behind(self) -> "GroupMetadata":
        """Return the metadata of a replica whose disk is an older copy: it recovers, and keeps its rows."""
        return msgspec.structs.replace(self, voter_status=1, disk=BEHIND)

    def with_disk(self, disk: str) -> "GroupMetadata":
        return msgspec.structs.replace(self, disk=disk)

    def with_log_start(self, log_start: LogPosition) -> "GroupMetadata":
        return msgspec.structs.replace(self, log_start=log_start)

    def with_staging(self, data: int, mark: LogPosition = LOG_START, cursor: bytes = b"") -> "GroupMetadata":
        """Record that a snapshot is being received, up to `cursor`; with 0 and no other arguments it is dropped."""
        return msgspec.structs.replace(self, staging=data, staging_mark=mark, staging_cursor=cursor)

    def with_installed_snapshot(self, mark: LogPosition) -> "GroupMetadata":
        """Replace the state by the snapshot, which is complete; the log starts after it."""
        assert self.staging, "installing a snapshot that was never received"
        return GroupMetadata(self.staging, mark, self.voter_status)


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(GroupMetadata)


def kept_number(group: GroupId) -> GroupId:
    """Return the number under which the older rows of a group are kept."""
    return GroupId(group | KEPT_BIT)


def put_metadata(batch: Batch, group: GroupId, metadata: GroupMetadata) -> None:
    batch.put(group_metadata_key(group), seal(_ENCODER.encode(metadata)))


def delete_metadata(batch: Batch, group: GroupId) -> None:
    """Delete the metadata of a group that has left this node."""
    batch.delete(group_metadata_key(group))


def load_metadata(reader: Reader, group: GroupId) -> GroupMetadata | None:
    """Load the metadata of a group; None if the group is not on this node. Raises Corruption naming the group."""
    row = reader.get(group_metadata_key(group))
    return None if row is None else decode_row(group, row)


def load_all_metadata(reader: Reader) -> Iterator[tuple[GroupId, GroupMetadata]]:
    """Yield every group on this node, by number. Raises Corruption naming the group."""
    for key, row in reader.scan(GROUP_METADATA, _next_table(GROUP_METADATA)):
        group = GroupId(int.from_bytes(key[1:], "big"))
        yield group, decode_row(group, row)


def decode_row(group: GroupId, row: bytes) -> GroupMetadata:
    """Decode the metadata from its row. Raises Corruption naming the group."""
    what = f"group {group}: its metadata"
    try:
        return _DECODER.decode(unseal(row, what))
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"{what} cannot be decoded: {error}", group=group) from error


def next_data_id(reader: Reader) -> int:
    """Return a data id that no row on this disk uses. Called once at the start; after that the node counts up by
    itself.
    """
    used = [_last_data_id(reader, table) for table in (*STATE_TABLES, DELETING)]
    for _, metadata in load_all_metadata(reader):
        used += [metadata.data, metadata.staging]
    used += [partition.data for _, partition in load_partitions(reader)]
    return max(used) + 1


def _last_data_id(reader: Reader, table: bytes) -> int:
    """Return the highest data id with a row in this table: rows are sorted by id first."""
    for key, _ in reader.scan(table, _next_table(table), reverse=True):
        return int.from_bytes(key[1:5], "big")
    return FIRST_DATA_ID - 1


def _next_table(table: bytes) -> bytes:
    return bytes([table[0] + 1])
