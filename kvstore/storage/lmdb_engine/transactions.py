"""The LMDB environment and its transactions.

The write transaction lasts from `begin` to the fsync at the end of `commit`. A view is one read transaction, shared by
all scans and snapshots that begin at the same time.

LMDB's errors are translated here: the engine raises no errors but KvErrors.
"""

import ctypes
import fcntl
import mmap
import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from errno import ENOSPC
from pathlib import Path
from struct import Struct
from threading import get_ident
from typing import TYPE_CHECKING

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
from kvstore.storage.engine import Batch, Operation, Row, check_row_key

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
_FLAGS = Struct("l")
_MFD_CLOEXEC = 1  # linux/memfd.h
_READERS_MAX = 510  # largest number of open read transactions: snapshots and scans
_GET_FLAGS, _SET_FLAGS, _NO_COPY_ON_WRITE = 0x8008_6601, 0x4008_6602, 0x0080_0000  # linux/fs.h


def open_environment(path: Path, map_bytes: int, readonly: bool) -> lmdb.Environment:
    with nullcontext() if readonly else _lock_file_in_memory(path):
        return _open(path, map_bytes, readonly)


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
        readahead=False,  # copy-on-write scatters pages: the kernel would read 32 to use one
        max_readers=_READERS_MAX,
        max_dbs=0,
        max_spare_txns=1,  # the read transaction is renewed instead of created again
        mode=0o600,
        readonly=readonly,
        lock=not readonly,  # readers of a directory that is not in use leave no files in it
    )


@contextmanager
def _lock_file_in_memory(path: Path) -> Iterator[None]:
    """Let LMDB find a lock file that has no blocks on this disk; its name is there only while LMDB opens it.

    LMDB maps the file and writes to it with each transaction. If the disk is full, a page may get no block, and the
    kernel ends the process with SIGBUS: where the file is sparse, and on btrfs at each write, since that wants a new
    block. Opening without the file (MDB_NOLOCK) is no way out: it has the table of readers, without which the writer
    uses pages again that an open snapshot reads. No other process needs the table: one at a time opens the folder.
    """
    name = path / LOCK_FILE
    descriptor = _file_in_memory(LOCK_FILE)
    try:
        name.unlink(missing_ok=True)
        name.symlink_to(f"/proc/self/fd/{descriptor}")
        yield
    finally:
        name.unlink(missing_ok=True)
        os.close(descriptor)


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


if TYPE_CHECKING:
    from kvstore.storage.lmdb_engine.engine import LmdbEngine


class WriteTransaction:
    """One atomic write to disk, from `begin` to `commit` or `abort` on one thread, as LMDB requires."""

    __slots__ = ("_engine", "_is_finished", "_live_bytes", "_live_bytes_before", "_thread", "_transaction")

    def __init__(self, engine: "LmdbEngine", transaction: "lmdb.Transaction[bytes]", live_bytes: int) -> None:
        self._engine = engine
        self._transaction = transaction
        self._live_bytes_before = self._live_bytes = live_bytes
        self._is_finished = False
        self._thread = get_ident()

    def apply(self, batch: Batch, rows_deleted_max: int | None = None) -> None:
        """Apply the batch's writes in order. After an error the transaction can only be aborted.

        Raises StorageFull (with the fact `map_full` if a larger map would help), EmptyKey, KeyTooLarge, Corruption, and
        RequestTooLarge if its range deletes would delete more rows than `rows_deleted_max`.
        """
        self._check_thread()
        self._engine.on_transaction_write()
        try:
            with self._transaction.cursor() as cursor:
                _apply(cursor, batch.operations, rows_deleted_max)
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
            raise StorageFull(f"the store would hold {self._live_bytes} bytes, it may hold {limit}: delete something")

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


def _apply(cursor: "lmdb.Cursor[bytes]", operations: list[Operation], rows_deleted_max: int | None) -> None:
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

    __slots__ = ("__weakref__", "_close_reason", "_transaction", "get", "is_damaged", "is_shared", "outdated_at_ms")

    def __init__(self, environment: lmdb.Environment) -> None:
        self._transaction = environment.begin()
        self.get = self._transaction.get
        self.is_shared = False  # a scan or snapshot uses it, too
        self.is_damaged = False  # it met a damaged page: LMDB refuses further reads through it
        self.outdated_at_ms = Millis(0)
        self._close_reason = "the map grew or the engine was closed: take a new one"

    def scan(self, start: bytes, end: bytes, reverse: bool) -> Iterator[Row]:
        try:
            with self._transaction.cursor() as cursor:
                yield from _backward(cursor, start, end) if reverse else _forward(cursor, start, end)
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
