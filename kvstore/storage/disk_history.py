"""Disk history: how far a disk was written, and which start of the node wrote which part.

    row p  := record(write_sequence:8)
    row ps := record(msgpack [incarnation, [[boot, first], …]])     the latest starts, oldest first

Each batch of log entries and hard states adds one to the *write sequence*, in the same transaction, so it costs no
fsync. A boot is the random id of one start of the node. Each boot wrote all batches from its `first` on, up to that of
the next boot. The row of starts is written with the first batch after a start.

Two disks with the same history up to a write sequence hold the same up to there. So a peer that remembers "boot 7 had
batch 150 on its disk" proves that a disk is older than it was if that disk ends before batch 150, or if another start
wrote 150 there. It is the log matching rule of Raft, with starts in the place of terms.
"""

from collections.abc import Sequence
from struct import Struct

import msgspec

from kvstore.core.errors import Corruption
from kvstore.core.ids import Incarnation
from kvstore.storage.checksummed import verified_body, with_checksum
from kvstore.storage.engine import DiskBatch, Reader
from kvstore.storage.keys import STARTS, WRITE_SEQUENCE

STARTS_KEPT = 32
"""Number of stored starts. Write sequences that peers recorded during older ones cannot be checked."""

Start = tuple[int, int]
"""(boot, first write sequence)."""

_WRITE_SEQUENCE = Struct(">Q")
_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(tuple[int, list[Start]])


def writer_of(starts: Sequence[Start], write_sequence: int) -> int | None:
    """Return the boot that wrote the batch with this write sequence; None if it is older than all known starts.

    >>> [writer_of(((7, 1), (9, 101)), write_sequence) for write_sequence in (0, 1, 100, 101, 500)]
    [None, 7, 7, 9, 9]
    """
    for boot, first in reversed(starts):
        if first <= write_sequence:
            return boot
    return None


def refutes(starts: Sequence[Start], end: int, boot: int, write_sequence: int) -> bool:
    """Return whether a disk with these starts and this `end` lacks a batch of `boot` up to `write_sequence`.

    >>> starts = ((7, 1), (9, 101))
    >>> refutes(starts, 120, 7, 100), refutes(starts, 120, 7, 150), refutes(starts, 120, 9, 121)
    (False, True, True)
    """
    return write_sequence > end or writer_of(starts, write_sequence) not in (None, boot)


class DiskHistory:
    """The history of an open disk, which one start of the node continues."""

    __slots__ = ("_assigned", "_is_marked", "boot", "incarnation", "opened_at", "persisted", "starts")

    def __init__(self, reader: Reader, incarnation: Incarnation, boot: int) -> None:
        """Raises Corruption."""
        self.incarnation = incarnation
        self.boot = boot
        self.opened_at, _, starts = _load(reader)
        self.starts: list[Start] = [*starts[1 - STARTS_KEPT :], (boot, self.opened_at + 1)]
        self.persisted = self._assigned = self.opened_at
        """The write sequence up to which everything is on disk."""
        self._is_marked = False
        """Whether the row of starts was written since this start."""

    @property
    def previous_boot(self) -> int | None:
        """The last start before this one that has written to the disk."""
        return writer_of(self.starts, self.opened_at)

    def advance(self, batch: DiskBatch) -> None:
        """Assign the next write sequence to a batch that is about to be written."""
        self._assigned += 1
        batch.put_log(WRITE_SEQUENCE, with_checksum(_WRITE_SEQUENCE.pack(self._assigned)))
        if not self._is_marked:
            self._is_marked = True
            batch.put_log(STARTS, with_checksum(_ENCODER.encode((self.incarnation, self.starts))))

    def on_persisted(self, batches: int) -> None:
        """Record that this many batches of this start are on disk."""
        self.persisted = self.opened_at + batches

    def is_refuted_by(self, boot: int, write_sequence: int) -> bool:
        """Return whether this record of a peer proves that the disk is an older copy."""
        return refutes(self.starts, self.persisted, boot, write_sequence)


def owner_of(reader: Reader) -> int:
    """Return the incarnation of the node that wrote the disk; 0 if it is unknown. Raises Corruption."""
    return _load(reader)[1]


def claim(reader: Reader, batch: DiskBatch, incarnation: Incarnation) -> None:
    """Record that another incarnation of the node continues the disk. Raises Corruption."""
    batch.put(STARTS, with_checksum(_ENCODER.encode((incarnation, _load(reader)[2]))))


def _load(reader: Reader) -> tuple[int, int, list[Start]]:
    """Return write sequence, incarnation and starts; zeros for a new disk, or one of a release that kept no history."""
    row = reader.get(WRITE_SEQUENCE)
    starts = reader.get(STARTS)
    try:
        end = 0 if row is None else _WRITE_SEQUENCE.unpack(verified_body(row, "the write sequence of the disk"))[0]
        return (end, 0, []) if starts is None else (end, *_DECODER.decode(verified_body(starts, "the list of starts")))
    except (ValueError, msgspec.DecodeError) as error:
        raise Corruption(f"the history of the disk cannot be decoded: {error}") from error
