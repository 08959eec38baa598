"""The LMDB environment: its transactions, and the disk space of its file.

The write transaction lasts from `begin` to the fsync at the end of `commit`. A view is one read transaction, shared by
all scans and snapshots that begin at the same time.

LMDB's errors are translated here: the engine raises no errors but KvErrors.

`DiskSpace` knows how much the data file may still grow, and allocates blocks for it in advance.

A full disk must not prevent the operations that free space. A delete, a vote and a compaction each write new pages
before old ones are free. So the file is always longer than its last used page by a reserve, whose blocks are allocated:
neither this process nor another one can use them for anything else. Ordinary writes stop before the reserve is touched.

`free_pages` reads the list of free pages from an LMDB data file. LMDB does not write a page that a transaction took at
the end of the file and freed before its commit. The file is then shorter than its meta page says, but complete: the
missing pages are free. py-lmdb gives no access to the tree of free pages, so it is read here, in the format of LMDB 0.9
on 64-bit machines:

    page    number u64 · pad u16 · flags u16 · lower u16 · upper u16, then an offset u16 for each node
    meta    a page whose content is: magic u32 · version u32 · two u64 · the free tree's record, with its root at 40 ·
            the main tree's record · last page u64 · transaction u64
    node    low u16 · high u16 · flags u16 · key's length u16 · key · data. Of a leaf `high low` is the data's length,
            of a branch `flags high low` is the child's page
    data    the number of pages u64, and their numbers; if the flag BIG is set, the number of the page where that begins
"""

import ctypes
import fcntl
import mmap
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from errno import ENOSPC
from functools import partial
from pathlib import Path
from struct import Struct, iter_unpack, unpack_from
from tempfile import TemporaryDirectory
from threading import get_ident
from typing import TYPE_CHECKING, Final

import lmdb

from kvstore.core.errors import (
    Corruption,
    InvalidRequest,
    KvError,
    Overloaded,
    RequestTooLarge,
    StorageFull,
    Unavailable,
    VersionSkew,
)
from kvstore.core.ids import Millis
from kvstore.storage.engine import DiskBatch, Operation, Row, check_row_key
from kvstore.storage.lmdb_engine.split_rows import (
    Get,
    delete_some_dead_pieces,
    get_whole,
    has_split_rows,
    whole_rows,
    with_pieces,
)

if TYPE_CHECKING:
    from kvstore.storage.lmdb_engine.engine import LmdbEngine

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
_MEMORY_FOLDER = "/dev/shm"
_FLAGS = Struct("l")
_MFD_CLOEXEC = 1  # linux/memfd.h
_READERS_MAX = 510  # largest number of open read transactions: snapshots and scans
_GET_FLAGS, _SET_FLAGS, _NO_COPY_ON_WRITE = 0x8008_6601, 0x4008_6602, 0x0080_0000  # linux/fs.h


def open_environment(path: Path, map_bytes: int, readonly: bool) -> lmdb.Environment:
    is_new = not readonly and file_bytes(path) == 0
    with nullcontext(path) if readonly else _lock_file_in_memory(path) as folder:
        try:
            return _open(folder, map_bytes, readonly)
        except lmdb.Error:
            if is_new:  # a full disk may have taken a part of its first pages, which would count as damage
                (path / DATA_FILE).unlink(missing_ok=True)
            raise


def _open(path: Path, map_bytes: int, readonly: bool) -> lmdb.Environment:
    return lmdb.open(
        str(path),
        map_size=-(-map_bytes // mmap.PAGESIZE) * mmap.PAGESIZE,
        lib_version=0,  # LMDB 0.9, file format 1, which every tool reads; an environment variable cannot change it
        sync=True,  # fdatasync before the meta page is written …
        metasync=True,  # … and the meta page through O_DSYNC: commit returns when both are on disk
        writemap=False,  # changed pages are written, not mapped: a stray pointer cannot reach the data
        map_async=False,  # only used with writemap
        meminit=False,  # unused parts of pages may contain old memory of this process; saves clearing every new page
        readahead=False,  # `readahead.py` switches it on while there is memory for it
        max_readers=_READERS_MAX,
        max_dbs=0,
        max_spare_txns=1,  # the read transaction is renewed instead of created again
        mode=0o600,
        readonly=readonly,
        lock=not readonly,  # readers of a directory that is not in use leave no files in it
    )


@contextmanager
def _lock_file_in_memory(path: Path) -> Iterator[Path]:
    """Let LMDB find a lock file that has no blocks on this disk; its name is there only while LMDB opens it.

    LMDB maps the file and writes to it with each transaction. If the disk is full, a page may get no block, and the
    kernel ends the process with SIGBUS: where the file is sparse, and on btrfs at each write, since that needs a new
    block. Opening without the file (MDB_NOLOCK) is no way out: it has the table of readers, without which the writer
    uses pages again that an open snapshot reads. No other process needs the table: one at a time opens the folder.

    Yield the folder that LMDB must open. A disk without free inodes, or a full XFS, takes no new name: then that is a
    folder in memory, with a link to the data file.
    """
    with ExitStack() as cleanup:
        descriptor = _file_in_memory(LOCK_FILE)
        cleanup.callback(os.close, descriptor)
        folder, lock = path, f"/proc/self/fd/{descriptor}"
        (path / LOCK_FILE).unlink(missing_ok=True)
        cleanup.callback((path / LOCK_FILE).unlink, missing_ok=True)
        try:
            (path / LOCK_FILE).symlink_to(lock)
        except OSError as error:
            if error.errno != ENOSPC or not os.access(_MEMORY_FOLDER, os.W_OK):
                raise
            folder = Path(cleanup.enter_context(TemporaryDirectory(prefix="kvstore-", dir=_MEMORY_FOLDER)))
            (folder / DATA_FILE).symlink_to(path.absolute() / DATA_FILE)
            (folder / LOCK_FILE).symlink_to(lock)
        yield folder


def _file_in_memory(name: str) -> int:
    """Create a file without a path, and return its descriptor.

    `os.memfd_create` is missing if Python was built for a glibc before 2.27, as that of conda-forge is. The libc that
    runs is usually newer, and has the function.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, _MFD_CLOEXEC)
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(os.fsencode(name), _MFD_CLOEXEC)
    if descriptor < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return descriptor


def make_folder(path: Path) -> None:
    """Create the environment's folder if it is absent.

    btrfs writes each changed page to a new place, and needs space for it, unless the folder was marked before the file
    was created (`chattr +C`, usual for databases). Then blocks that are allocated are of use on a full disk.
    """
    if path.exists():
        return
    path.mkdir(mode=0o700)
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with suppress(OSError):  # other file systems write in place, and do not know the flag
            (flags,) = _FLAGS.unpack(fcntl.ioctl(descriptor, _GET_FLAGS, bytes(_FLAGS.size)))
            fcntl.ioctl(descriptor, _SET_FLAGS, _FLAGS.pack(flags | _NO_COPY_ON_WRITE))
    finally:
        os.close(descriptor)


def file_bytes(path: Path) -> int:
    try:
        return os.stat(path / DATA_FILE).st_size
    except FileNotFoundError:
        return 0


def fsync_folder(path: Path) -> None:
    """Make the names in a folder, and the folder's own name, durable."""
    for folder in (path, path.parent):
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


# ── errors ────────────────────────────────────────────────────────────────────────────────────────────────────────────

_TRANSLATIONS: tuple[tuple[type[lmdb.Error], type[KvError]], ...] = (
    (lmdb.MapFullError, StorageFull),
    (lmdb.DiskError, StorageFull),  # ENOSPC
    (lmdb.TxnFullError, RequestTooLarge),
    (lmdb.BadValsizeError, InvalidRequest),
    (lmdb.ReadersFullError, Overloaded),
    (lmdb.CorruptedError, Corruption),
    (lmdb.PageNotFoundError, Corruption),
    (lmdb.InvalidError, Corruption),
    (lmdb.BadTxnError, Corruption),  # the transaction met one of the errors above before
    (lmdb.CursorFullError, Corruption),
    (lmdb.PageFullError, Corruption),
    (lmdb.VersionMismatchError, VersionSkew),
)


@contextmanager
def translating(action: str) -> Iterator[None]:
    """Translate LMDB's errors and those of the operating system."""
    try:
        yield
    except KvError:
        raise  # some KvErrors are OSErrors, too
    except lmdb.Error as error:
        raise translated(error, action) from error
    except OSError as error:
        translation = StorageFull if error.errno == ENOSPC else Unavailable
        raise translation(f"{action}: {error}") from error


def translated(error: lmdb.Error, action: str) -> KvError:
    """Return the KvError for an LMDB error. Errors that are not in the table, such as a closed handle, become
    Unavailable.
    """
    translation = next((translation for cause, translation in _TRANSLATIONS if isinstance(error, cause)), Unavailable)
    facts = {"map_full": True} if isinstance(error, lmdb.MapFullError) else {}
    return translation(f"{action}: {error}", **facts)


class WriteTransaction:
    """One atomic write to disk, from `begin` to `commit` or `abort` on one thread, as LMDB requires."""

    __slots__ = ("_engine", "_is_finished", "_live_bytes", "_live_bytes_before", "_thread", "_transaction")

    def __init__(self, engine: "LmdbEngine", transaction: "lmdb.Transaction[bytes]", live_bytes: int) -> None:
        self._engine = engine
        self._transaction = transaction
        self._live_bytes_before = self._live_bytes = live_bytes
        self._is_finished = False
        self._thread = get_ident()

    def apply(self, batch: DiskBatch, rows_deleted_max: int | None = None, *, split_at: int = 0) -> None:
        """Apply the batch's writes in order. After an error the transaction can only be aborted. `split_at` is the size
        of a page if large values are to be split (`split_rows.py`).

        Raises StorageFull (with the fact `map_full` if a larger map would help), EmptyKey, KeyTooLarge, Corruption, and
        RequestTooLarge if its range deletes would delete more rows than `rows_deleted_max`.
        """
        self._check_thread()
        self._engine.on_transaction_write()
        try:
            operations: Iterable[Operation] = batch.operations
            if split_at or (self._engine.may_have_split_rows and has_split_rows(self._transaction)):
                operations = with_pieces(self._transaction, operations, split_at)
            with self._transaction.cursor() as cursor:
                _apply(cursor, operations, rows_deleted_max)
            self._live_bytes = self._engine.live_bytes_of(self._transaction)
        except lmdb.BadValsizeError as error:
            for key, value, _ in batch.operations:
                if value is not None:
                    check_row_key(key)
            raise translated(error, "applying a batch") from error
        except lmdb.Error as error:
            raise translated(error, "applying a batch") from error
        limit = self._engine.capacity(batch.urgent)
        if self._live_bytes > limit and self._live_bytes > self._live_bytes_before:
            message = f"the store would hold {self._live_bytes} bytes, it may hold {limit}: delete something"
            raise StorageFull(message, limit=limit)

    def sweep(self) -> bool:
        """Delete some dead pieces (`split_rows.py`); return False without any. Raises StorageFull or Corruption."""
        self._check_thread()
        self._engine.on_transaction_write()
        with translating("deleting dead pieces"):
            has_deleted = delete_some_dead_pieces(self._transaction)
            self._live_bytes = self._engine.live_bytes_of(self._transaction)
        return has_deleted

    def commit(self) -> None:
        """Commit; on return the writes are on disk. Raises StorageFull (nothing was applied) or OutcomeUnknown (the
        engine then refuses all writes).
        """
        self._check_thread()
        self._is_finished = True
        try:
            self._engine.commit_transaction(self._transaction)
        except lmdb.Error as error:
            self._engine.on_transaction_end(None)
            raise self._engine.commit_failed(error) from error
        self._engine.on_transaction_end(self._live_bytes)

    def abort(self) -> None:
        """Discard the writes. After commit or abort this does nothing."""
        if not self._is_finished:
            self._check_thread()
            self._is_finished = True
            self._transaction.abort()
            self._engine.on_transaction_end(None)

    def _check_thread(self) -> None:
        assert get_ident() == self._thread, "a write transaction belongs to the thread that began it"


def _apply(cursor: "lmdb.Cursor[bytes]", operations: Iterable[Operation], rows_deleted_max: int | None) -> None:
    deleted = 0
    for key, value, end in operations:
        if value is not None:
            cursor.put(key, value)
        elif end is None:
            check_row_key(key)  # LMDB accepts the lookup of an invalid key
            if cursor.set_key(key):
                cursor.delete()
        else:
            allowed = None if rows_deleted_max is None else rows_deleted_max - deleted
            deleted += _delete_range(cursor, key, end, allowed)


def _delete_range(cursor: "lmdb.Cursor[bytes]", start: bytes, end: bytes, rows_max: int | None) -> int:
    deleted = 0
    found = cursor.set_range(start) if start else cursor.first()
    while found and cursor.key() < end:
        if deleted == rows_max:
            raise RequestTooLarge(f"a range delete meets more than {rows_max} rows")
        cursor.delete()  # moves to the next row; after the last one the key is empty
        found = bool(cursor.key())
        deleted += 1
    return deleted


# ── reads ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


class View:
    """One read transaction. The engine keeps the latest one; scans and snapshots may keep older ones."""

    __slots__ = (
        "__weakref__",
        "_close_reason",
        "_joins",
        "_transaction",
        "get",
        "is_damaged",
        "is_shared",
        "outdated_at_ms",
    )

    def __init__(self, environment: lmdb.Environment, engine: "LmdbEngine") -> None:
        self._transaction = environment.begin()
        self._joins = engine.may_have_split_rows  # not earlier: the writer may split the first row meanwhile
        self.get: Get = partial(get_whole, self._transaction.get) if self._joins else self._transaction.get
        self.is_shared = False  # a scan or snapshot uses it, too
        self.is_damaged = False  # it met a damaged page: LMDB refuses further reads through it
        self.outdated_at_ms = Millis(0)
        self._close_reason = "the map grew or the engine was closed: take a new one"

    def scan(self, start: bytes, end: bytes, reverse: bool) -> Iterator[Row]:
        try:
            with self._transaction.cursor() as cursor:
                rows = _backward(cursor, start, end) if reverse else _forward(cursor, start, end)
                yield from whole_rows(self._transaction.get, rows) if self._joins else rows
        except lmdb.Error as error:
            raise self.translate_error(error) from error

    def close(self, reason: str) -> None:
        self._close_reason = reason
        self._transaction.abort()

    def translate_error(self, error: lmdb.Error) -> KvError:
        self.is_damaged = True
        translation = translated(error, "reading")
        return (
            Unavailable(f"this view of the data has ended: {self._close_reason}") if _is_ended(error) else translation
        )


class LmdbSnapshot:
    """An unchanging view of the committed data."""

    __slots__ = ("_view",)

    def __init__(self, view: View) -> None:
        self._view: View | None = view

    def get(self, key: bytes) -> bytes | None:
        view = self._open_view()
        try:
            return view.get(key)
        except lmdb.BadValsizeError:
            check_row_key(key)
            raise
        except lmdb.Error as error:
            raise view.translate_error(error) from error

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in keys]

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Row]:
        return self._open_view().scan(start, end, reverse)

    def close(self) -> None:
        self._view = None  # the transaction ends when no scan or snapshot refers to the view any more

    def _open_view(self) -> View:
        if self._view is None:
            raise Unavailable("this snapshot is closed")
        return self._view


def _is_ended(error: lmdb.Error) -> bool:
    """Return whether the transaction was aborted or closed, for which py-lmdb has no error class of its own."""
    return type(error) is lmdb.Error


def _forward(cursor: "lmdb.Cursor[bytes]", start: bytes, end: bytes) -> Iterator[Row]:
    if cursor.set_range(start) if start else cursor.first():
        for row in cursor.iternext():
            if row[0] >= end:
                return
            yield row


def _backward(cursor: "lmdb.Cursor[bytes]", start: bytes, end: bytes) -> Iterator[Row]:
    if not end:
        return
    if cursor.prev() if cursor.set_range(end) else cursor.last():
        for row in cursor.iterprev():
            if row[0] < start:
                return
            yield row


# ── disk space ────────────────────────────────────────────────────────────────────────────────────────────────────────

_SHARE_OF_DISK: Final = 16
"""The reserve is at most this part of the disk …"""
RESERVE_BYTES_MIN: Final = 512 << 10
"""… and at most half of the data and this: deletes from a small tree need little space."""
_STEP_BYTES_MAX: Final = 8 << 20
"""Largest step in which the file grows; otherwise it grows by a quarter."""
_SURPLUS_BYTES_MAX: Final = _STEP_BYTES_MAX + (1 << 20)
"""Unused space behind the reserve that the file may keep. It exceeds a step, or each one would be undone."""


class DiskSpace:
    """Disk space of one data file, which must exist. Raises OSError if the system call fails."""

    def __init__(self, file: Path, reserve_bytes_max: int) -> None:
        self.reserve_bytes_max = reserve_bytes_max
        self._descriptor: int | None = os.open(file, os.O_RDWR | os.O_CLOEXEC)
        self._used_bytes = 0
        self.refresh()

    def refresh(self) -> None:
        """Update the sizes of disk and file."""
        assert self._descriptor is not None, "closed"
        disk = os.fstatvfs(self._descriptor)
        self.file_bytes = os.fstat(self._descriptor).st_size
        self.disk_bytes, self.disk_free_bytes = disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize
        self.reserve_bytes = min(
            self.reserve_bytes_max, self.disk_bytes // _SHARE_OF_DISK, RESERVE_BYTES_MIN + self._used_bytes // 2
        )

    @property
    def capacity_bytes(self) -> int:
        """Largest size of the live pages that leaves the reserve free. Freed pages are used again."""
        return self.file_bytes + self.disk_free_bytes - self.reserve_bytes

    def is_full(self) -> bool:
        """Return whether the disk has less left than any write needs."""
        self.refresh()
        return self.disk_free_bytes < self.reserve_bytes

    def allocate(self, size_bytes: int) -> int:
        """Allocate space for live pages of this size and the reserve, or as much as the disk has. Return the size of
        the live pages for which there is space. Does not raise.
        """
        while (missing := size_bytes + self.reserve_bytes - self.file_bytes) > 0:  # the reserve may grow meanwhile
            before = self.file_bytes
            self._extend(max(missing, min(_STEP_BYTES_MAX, self.file_bytes // 4)))
            if self.file_bytes <= before:
                break
        return self.file_bytes - self.reserve_bytes

    def allocate_ahead(self, used_bytes: int) -> None:
        """Keep the reserve behind the last used page, or as much of it as the disk has. Does not raise."""
        self._used_bytes = used_bytes
        if not self.reserve_bytes or self.file_bytes >= used_bytes + self.reserve_bytes:
            return
        self._extend(used_bytes + self.reserve_bytes * 5 // 4 - self.file_bytes)  # some more, to do this seldom

    def release(self, used_bytes: int) -> None:
        """Return to the disk what is allocated behind the reserve, if that is much. Does not raise.

        `used_bytes` must include every page that was written, also by a transaction that is not committed.
        """
        kept_bytes = used_bytes + self.reserve_bytes
        if self._descriptor is not None and self.file_bytes > kept_bytes + _SURPLUS_BYTES_MAX:
            with suppress(OSError):
                os.ftruncate(self._descriptor, kept_bytes)
                self.refresh()

    def _extend(self, more_bytes: int) -> None:
        """Extend the file by allocated blocks, at most by what the disk has."""
        if self._descriptor is None:
            return
        with suppress(OSError):  # the next commit reports a fault of the disk
            self.refresh()
            size_bytes = min(more_bytes, self.disk_free_bytes)
            if size_bytes > 0:
                os.posix_fallocate(self._descriptor, self.file_bytes, size_bytes)
                self.refresh()

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


# ── free pages ────────────────────────────────────────────────────────────────────────────────────────────────────────

_HEAD: Final = 16
_BRANCH: Final = 1
_BIG: Final = 1
_NO_PAGE: Final = (1 << 64) - 1
_ROOT_AT: Final = _HEAD + 24 + 40
_TRANSACTION_AT: Final = _HEAD + 24 + 2 * 48 + 8


def free_pages(file: Path, page_bytes: int) -> set[int]:
    """Return the numbers of all free pages. Raises EOFError if the file ends before the tree of free pages does."""
    with file.open("rb") as data:

        def read(number: int, size: int = page_bytes) -> bytes:
            data.seek(number * page_bytes)
            found = data.read(size)
            if len(found) < size:
                raise EOFError(f"{file} ends before page {number} does")
            return found

        def walk(number: int) -> Iterator[int]:
            page = read(number)
            _, _, flags, lower, _ = unpack_from("<QHHHH", page)
            for (at,) in iter_unpack("<H", page[_HEAD:lower]):
                low, high, kind, key_bytes = unpack_from("<HHHH", page, at)
                if flags & _BRANCH:
                    yield from walk(low | high << 16 | kind << 32)
                    continue
                begin, size = at + 8 + key_bytes, low | high << 16
                content = page[begin : begin + size]
                if kind & _BIG:
                    (first,) = unpack_from("<Q", page, begin)
                    content = read(first, _HEAD + size)[_HEAD:]
                (count,) = unpack_from("<Q", content)
                yield from unpack_from(f"<{count}Q", content, 8)

        newest = max((read(0), read(1)), key=lambda meta: int(unpack_from("<Q", meta, _TRANSACTION_AT)[0]))
        (root,) = unpack_from("<Q", newest, _ROOT_AT)
        return set() if root == _NO_PAGE else set(walk(root))
