"""Rows of the partitions that a Raft group carries on this node, and of their seals.

    row s(group, partition) := record(msgpack [group, data, settings, dropped_at, adopted_at, offset, hand_over])
    row m(data) s           := record(msgpack Seal)

A group with a single partition has no row `s`: its metadata names the partition's data. A row is written when the entry
that opens or adopts the partition is applied. It is deleted with the data, once the group's rows on disk include the
entry that dropped the partition. Around a hand-over, two groups have a row for the same partition.

The seal is part of the partition's state. The last slice of a flush writes it, so it proves that the rows are complete.
"""

from collections.abc import Iterator

import msgspec

from kvstore.core.checksummed import seal, unseal
from kvstore.core.errors import Corruption
from kvstore.core.ids import GroupId, Index
from kvstore.core.log_entries import PartitionSettings, Seal
from kvstore.storage.engine import Batch, Reader
from kvstore.storage.keys import PARTITION, partition_key, seal_key, table_range

NO_DATA = 0
"""In place of a data id: another group has taken over the rows."""


class PartitionRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Where a partition's rows are, and what its state machine needs."""

    group: GroupId
    data: int
    settings: PartitionSettings
    dropped_at: int = 0
    """Index of the entry that dropped it; 0: none."""
    adopted_at: int = 0
    """Index of the entry that adopted it; 0: the group opened it."""
    offset: int = 0
    """An index of the group's log plus this is the partition's position. So a hand-over lets no position fall."""
    hand_over: int = 0
    """The number of the hand-over that brought it."""

    def with_data(self, data: int) -> "PartitionRow":
        return msgspec.structs.replace(self, data=data)

    def as_dropped(self, index: Index) -> "PartitionRow":
        return msgspec.structs.replace(self, dropped_at=index)


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(PartitionRow)
_SEALS = msgspec.msgpack.Decoder(Seal)


def put_partition(batch: Batch, partition: GroupId, row: PartitionRow) -> None:
    batch.put(partition_key(row.group, partition), encode_row(row))


def delete_partition(batch: Batch, partition: GroupId, row: PartitionRow) -> None:
    batch.delete(partition_key(row.group, partition))


def encode_row(row: PartitionRow) -> bytes:
    return seal(_ENCODER.encode(row))


def decode_row(partition: GroupId, row: bytes) -> PartitionRow:
    """Raises Corruption naming the partition."""
    what = f"partition {partition}: its row"
    try:
        return _DECODER.decode(unseal(row, what))
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"{what} cannot be decoded: {error}", group=partition) from error


def load_partitions(reader: Reader, group: GroupId | None = None) -> Iterator[tuple[GroupId, PartitionRow]]:
    """Yield the partitions of one group, or those of one group after the other, by number. Raises Corruption."""
    rows = (PARTITION, bytes((PARTITION[0] + 1,))) if group is None else table_range(PARTITION, group)
    for key, row in reader.scan(*rows):
        yield partition_of(key), decode_row(partition_of(key), row)


def partition_of(key: bytes) -> GroupId:
    return GroupId(int.from_bytes(key[-4:], "big"))


def put_seal(batch: Batch, data: int, sealed: Seal | None) -> None:
    """Write the seal of a state, or delete it."""
    if sealed is None:
        batch.delete(seal_key(data))
    else:
        batch.put(seal_key(data), seal(_ENCODER.encode(sealed)))


def load_seal(reader: Reader, data: int) -> Seal | None:
    """Return the seal of a state; None if it has none. Raises Corruption."""
    row = reader.get(seal_key(data))
    return None if row is None else _SEALS.decode(unseal(row, "the seal of a partition"))
