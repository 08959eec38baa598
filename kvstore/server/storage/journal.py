"""The write-ahead journal in front of a node's LMDB data file; `kvstore/storage/journal.py` defines its format.

Its full size is reserved when it is created, so an append never runs out of disk space.

Not thread-safe. The event loop owns the journal while no batches are being written; otherwise the thread that has them
does: the journal's thread for a record, the data file's thread when it takes over the content.
"""

import os
import secrets
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from errno import ENOSPC
from pathlib import Path
from typing import Self

from kvstore.core.errors import Corruption, OutcomeUnknown, StorageFull
from kvstore.storage.engine import DiskBatch, RowChange
from kvstore.storage.journal import (
    JournalPosition,
    PendingRows,
    describe_lost_end,
    encode_end_mark,
    encode_record,
    load_position,
    put_position,
    read_records,
)
from kvstore.storage.keys import JOURNAL_POSITION
from kvstore.storage.lmdb_engine import LmdbEngine
from kvstore.system.files import allocate, fdatasync, fsync, fsync_folder

_STAT_BLOCK_BYTES = 512
END_MARK_SUFFIX = ".end"


def refuse_lost_end(problem: str) -> None:
    raise Corruption(problem)


class Journal:
    """An open journal and the rows that it holds."""

    def __init__(self, descriptor: int, mark_descriptor: int, position: JournalPosition) -> None:
        self.pending = PendingRows()
        """The rows that the data file lacks, except those in `copying`."""
        self.copying = PendingRows()
        """Older rows that are being copied to the data file, or whose copy failed."""
        self._descriptor: int | None = descriptor
        self._mark_descriptor = mark_descriptor
        self._position = position
        self._number = position.number
        self._offset = 0
        self.sync: Callable[[int], None] = fdatasync
        """Writes the file of a descriptor to disk. Raises OSError. Fault injection replaces it."""

    @classmethod
    def open(
        cls, file: Path, engine: LmdbEngine, size_bytes: int, on_lost_end: Callable[[str], None] = refuse_lost_end
    ) -> Self | None:
        """Write the file's content to the engine, then start with an empty journal. For a size of 0 remove the file and
        return None.

        If synced records are missing at the end, `on_lost_end` is called before anything changes. Unless it raises, the
        journal continues without them.

        Raises Corruption, StorageFull (no space for the file or for its content), or OSError.
        """
        position = load_position(engine)
        if position is not None:
            position = _take_over(file, engine, position, on_lost_end)
        if size_bytes == 0:
            if position is not None:
                engine.commit(_position_removal_batch())
            file.unlink(missing_ok=True)
            file.with_suffix(END_MARK_SUFFIX).unlink(missing_ok=True)
            return None
        new_position = (
            JournalPosition(0, size_bytes, secrets.randbits(32))
            if position is None
            else position._replace(size_bytes=size_bytes)
        )
        if position is not None and size_bytes < position.size_bytes:
            # before the file is truncated, or the next start would report it as too short
            engine.commit(_position_batch(new_position))
        with ExitStack() as opened:
            # The mark begins empty, because the numbers of lost records are used again.
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
            mark_descriptor = os.open(file.with_suffix(END_MARK_SUFFIX), flags, 0o600)
            opened.callback(os.close, mark_descriptor)
            descriptor = _create_file(file, size_bytes)
            opened.callback(os.close, descriptor)
            if position is None or size_bytes > position.size_bytes:
                engine.commit(_position_batch(new_position))  # from now on a missing file is reported
            opened.pop_all()
        return cls(descriptor, mark_descriptor, new_position)

    @property
    def size_bytes(self) -> int:
        return self._position.size_bytes

    @property
    def used_bytes(self) -> int:
        """Bytes used since the journal was last emptied."""
        return self._offset

    @property
    def deferred_bytes(self) -> int:
        """Size of the rows that the data file lacks."""
        return self.copying.size_bytes + self.pending.size_bytes

    def next_record(self, operations: Sequence[RowChange]) -> bytes | None:
        """Encode the next record. Return None if the file has no space for it until the next `restart`.

        Raises TypeError for keys or values that are not bytes.
        """
        record = encode_record(self._number + 1, operations, self._position.salt)
        return record if self._offset + len(record) <= self._position.size_bytes else None

    def append(self, record: bytes, operations: Sequence[RowChange]) -> None:
        """Write `next_record(operations)`; it is durable on return. Raises OutcomeUnknown: never call it again then."""
        if self._descriptor is None:
            raise OutcomeUnknown("the journal is closed")
        try:
            written = 0
            while written < len(record):
                written += os.pwrite(self._descriptor, record[written:], self._offset + written)
            self.sync(self._descriptor)
        except OSError as error:
            raise OutcomeUnknown(
                f"writing the journal failed, whether the batch is on disk is unknown: {error}"
            ) from error
        self._number += 1
        self._offset += len(record)
        self.pending.add(operations)
        try:
            os.pwrite(self._mark_descriptor, encode_end_mark(self._number, self._position.salt), 0)
        except OSError:
            return  # the record is durable, and an older mark is still a lower bound

    def begin_copy(self) -> DiskBatch:
        """Return a batch with the pending rows, to be written to the data file while more records are appended.

        Call `end_copy` once it is there. The records stay in the journal, and a start after a crash repeats them.
        """
        assert not self.copying, "one copy at a time"
        self.copying, self.pending = self.pending, PendingRows()
        batch = self.copying.as_batch()
        batch.urgent = False  # on a full disk it is refused and does not wait: `take_over_batch` has the rows, too
        return batch

    def end_copy(self) -> None:
        self.copying.clear()

    def take_over_batch(self, before: DiskBatch | None = None) -> DiskBatch:
        """Return a batch with the journal's rows, then the operations of `before`, and the journal's new position.

        Call `restart` once it is in the data file. It is urgent if `before` is, and always without one, as its rows
        were already accepted.
        """
        batch = self.copying.as_batch(before)
        batch.extend(self.pending.as_batch(before))
        if before is not None:
            batch.extend(before)
            batch.urgent = before.urgent
        put_position(batch, self._position._replace(number=self._number))
        return batch

    def restart(self) -> None:
        """Empty the journal, because the data file contains everything. The next record is written at the beginning."""
        self._offset = 0
        self.pending.clear()
        self.copying.clear()

    def close(self) -> None:
        if self._descriptor is not None:
            # An empty journal has no end to lose. A copy of release 0.9 that is restored here would keep this mark.
            if not self._offset:
                with suppress(OSError):
                    os.ftruncate(self._mark_descriptor, 0)
            os.close(self._descriptor)
            os.close(self._mark_descriptor)
            self._descriptor = None


def find_lost_end(file: Path, position: JournalPosition, records: int) -> str:
    """Compare the number of records that a journal has beyond `position` with its end mark (`describe_lost_end`)."""
    try:
        mark = file.with_suffix(END_MARK_SUFFIX).read_bytes()
    except FileNotFoundError:  # the name was not durable yet, or the journal is of an earlier release
        return ""
    return describe_lost_end(mark, position, records)


def _take_over(
    file: Path, engine: LmdbEngine, position: JournalPosition, on_lost_end: Callable[[str], None]
) -> JournalPosition:
    """Write the journal's content to the data file. Return the position that the data file then has."""
    try:
        data = file.read_bytes()
    except FileNotFoundError:
        raise Corruption(f"{file} is missing, and with it the last writes of this node") from None
    records = read_records(data, position)
    if problem := find_lost_end(file, position, len(records)):
        on_lost_end(problem)
    if not records:
        return position
    pending = PendingRows()
    for operations in records:
        pending.add(operations)
    new_position = position._replace(number=position.number + len(records))
    batch = pending.as_batch()
    put_position(batch, new_position)
    try:
        engine.commit(batch)
    except StorageFull as error:
        raise StorageFull(
            f"the data file has no space for the content of {file}: raise storage.map_bytes_max or free space: {error}"
        ) from error
    return new_position


def _position_batch(position: JournalPosition) -> DiskBatch:
    batch = DiskBatch(urgent=True)
    put_position(batch, position)
    return batch


def _position_removal_batch() -> DiskBatch:
    """Return a batch that removes the journal's position: there is no journal any more."""
    batch = DiskBatch()
    batch.delete(JOURNAL_POSITION)
    return batch


def _create_file(file: Path, size_bytes: int) -> int:
    """Open the file with a length of `size_bytes`, reserved blocks and a durable name. Raises StorageFull or
    OSError.
    """
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    size_before = os.fstat(descriptor).st_size
    try:
        os.ftruncate(descriptor, size_bytes)
        _reserve(descriptor, size_bytes)
        fsync(descriptor)
        fsync_folder(file.parent)
        fsync_folder(file.parent.parent)
    except BaseException as error:
        if size_before < size_bytes:
            os.ftruncate(descriptor, size_before)  # free the space again on a full disk
        os.close(descriptor)
        if isinstance(error, OSError) and error.errno == ENOSPC:
            raise StorageFull(
                f"the disk has no space for {file}, {size_bytes} bytes (storage.journal_bytes): {error}"
            ) from error
        raise
    return descriptor


def _reserve(descriptor: int, size_bytes: int) -> None:
    """Allocate the file's blocks, unless it has them: XFS would need as much free space again."""
    if os.fstat(descriptor).st_blocks * _STAT_BLOCK_BYTES < size_bytes:
        allocate(descriptor, 0, size_bytes)
