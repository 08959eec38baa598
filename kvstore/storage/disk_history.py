"""Disk history: the position up to which a disk was written, and which start of the node wrote which part.

    row p  := record(position:8)
    row ps := record(msgpack [incarnation, [[boot, first], …]])     the latest starts, oldest first

Each batch of log entries and hard states adds one to the *position*, in the same transaction, so it costs no fsync. A
start of the node is identified by its random *boot* number; it wrote all positions from `first` on, up to the next
start's. The row of starts is written with the first batch after a start.

Two disks with the same history up to a position hold the same up to there. So a peer that remembers "boot 7 had
position 150 on its disk" proves that a disk is older than it was if that disk ends before position 150, or if another
start wrote 150 there. It is the log matching rule of Raft, with starts in the place of terms.
"""

from collections.abc import Sequence
from struct import Struct

import msgspec

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.errors import Corruption
from kvstore.core.ids import Incarnation
from kvstore.storage.engine import DiskBatch, Reader
from kvstore.storage.keys import POSITION, STARTS

STARTS_KEPT = 32
"""Number of stored starts. Positions that peers recorded during older ones can neither be confirmed nor refuted."""

Start = tuple[int, int]
"""(boot, first position)."""

_POSITION = Struct(">Q")
_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(tuple[int, list[Start]])


def writer_of(starts: Sequence[Start], position: int) -> int | None:
    """Return the boot that wrote this position; None if it is older than all known starts.

    >>> [writer_of(((7, 1), (9, 101)), position) for position in (0, 1, 100, 101, 500)]
    [None, 7, 7, 9, 9]
    """
    for boot, first in reversed(starts):
        if first <= position:
            return boot
    return None


def refutes(starts: Sequence[Start], end: int, boot: int, position: int) -> bool:
    """Return whether a disk with these starts, which ends at `end`, lacks something that `boot` wrote up to `position`.

    >>> starts = ((7, 1), (9, 101))
    >>> refutes(starts, 120, 7, 100), refutes(starts, 120, 7, 150), refutes(starts, 120, 9, 121)
    (False, True, True)
    """
    return position > end or writer_of(starts, position) not in (None, boot)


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
        """The position up to which everything is on disk."""
        self._is_marked = False

    @property
    def previous_boot(self) -> int | None:
        """The last start before this one that has written to the disk."""
        return writer_of(self.starts, self.opened_at)

    def advance(self, batch: DiskBatch) -> None:
        """Assign the next position to a batch that is about to be written."""
        self._assigned += 1
        batch.put_log(POSITION, with_checksum(_POSITION.pack(self._assigned)))
        if not self._is_marked:
            self._is_marked = True
            batch.put_log(STARTS, with_checksum(_ENCODER.encode((self.incarnation, self.starts))))

    def on_persisted(self, batches: int) -> None:
        """Record that this many batches of this start are on disk."""
        self.persisted = self.opened_at + batches

    def is_refuted_by(self, boot: int, position: int) -> bool:
        """Return whether this record of a peer proves that the disk is an older copy."""
        return refutes(self.starts, self.persisted, boot, position)


def owner_of(reader: Reader) -> int:
    """Return the incarnation of the node that wrote the disk; 0 if it is unknown. Raises Corruption."""
    return _load(reader)[1]


def claim(reader: Reader, batch: DiskBatch, incarnation: Incarnation) -> None:
    """Record that another incarnation of the node continues the disk. Raises Corruption."""
    batch.put(STARTS, with_checksum(_ENCODER.encode((incarnation, _load(reader)[2]))))


def _load(reader: Reader) -> tuple[int, int, list[Start]]:
    """Return position, incarnation and starts; zeros for a new disk, or one of a release that kept no history."""
    position = reader.get(POSITION)
    starts = reader.get(STARTS)
    try:
        end = 0 if position is None else _POSITION.unpack(verified_body(position, "the position of the disk"))[0]
        return (end, 0, []) if starts is None else (end, *_DECODER.decode(verified_body(starts, "the list of starts")))
    except (ValueError, msgspec.DecodeError) as error:
        raise Corruption(f"the history of the disk cannot be decoded: {error}") from error
