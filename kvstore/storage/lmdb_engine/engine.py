"""The `Engine` on LMDB: reads, write transactions, growth of the memory map, size limits and errors.

The package's docstring says when a batch is durable, and which thread may call what.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from threading import Lock, get_ident
from time import monotonic
from weakref import WeakSet

import lmdb

from kvstore.core.errors import Corruption, KvError, OutcomeUnknown, StorageFull, Unavailable
from kvstore.core.ids import Millis
from kvstore.storage.engine import AFTER_ALL_KEYS, DiskBatch, Row, check_row_key
from kvstore.storage.lmdb_engine import file_space
from kvstore.storage.lmdb_engine.audit import Audit
from kvstore.storage.lmdb_engine.checked_rows import FileHealth, WrittenRows
from kvstore.storage.lmdb_engine.compact_copy import discard_copy, install_copy, write_copy
from kvstore.storage.lmdb_engine.environment import (
    DATA_FILE,
    file_bytes,
    folder_bytes,
    make_folder,
    open_environment,
)
from kvstore.storage.lmdb_engine.file_space import FileSpace
from kvstore.storage.lmdb_engine.page_loader import PageLoader
from kvstore.storage.lmdb_engine.pages import free_pages, has_consecutive_commits
from kvstore.storage.lmdb_engine.readahead import Readahead
from kvstore.storage.lmdb_engine.split_rows import has_dead_pieces, has_split_rows, needs_consecutive_pages
from kvstore.storage.lmdb_engine.transactions import LmdbSnapshot, View, WriteTransaction, translated, translating
from kvstore.storage.prefetch import Span
from kvstore.system.files import NEEDS_FULL_FSYNC, fsync_folder

MAP_BYTES_START = 1 << 30  # address space, not disk space, so a large start is cheap and postpones growing
MAP_BYTES_MAX_DEFAULT = 64 << 30
RESERVE_BYTES_MIN = 64 << 20
DISK_RESERVE_BYTES = 4 << 20
SNAPSHOT_MS_MAX = Millis(60_000)
KEPT_PER_WANTED = 4  # the space that is wanted varies with each flush, and the file should not follow it
UPGRADE_ROWS_MAX = 1_024
UPGRADE_BYTES_MAX = 1 << 20
"""The limits of one transaction that adds key checksums."""
_NO_ROW = b"\0\xc1"  # no table begins with byte 0


class LmdbEngine:
    """An `Engine` on disk. Create one with `open`. Sizes are in bytes."""

    def __init__(
        self,
        environment: lmdb.Environment,
        path: Path,
        map_bytes_max: int,
        reserve_bytes: int,
        snapshot_ms_max: Millis,
        now_ms: Callable[[], Millis],
        disk: FileSpace | None,
    ) -> None:
        """`disk` is None for an environment that is only read."""
        self.path = path
        self._disk = disk
        self.map_bytes_max = map_bytes_max
        self.reserve_bytes = reserve_bytes
        self._environment = environment
        self._page_bytes = environment.stat()["psize"]
        self._live_bytes = self._live_bytes_of(environment.stat())
        self._snapshot_ms_max = snapshot_ms_max
        self._now_ms = now_ms
        self._write_refusal: str | None = None
        self.deferred_bytes = 0
        """Bytes that are only in the journal so far, and will need space here."""
        self.commit_transaction: Callable[[lmdb.Transaction[bytes]], None] = lmdb.Transaction.commit
        """Commits a write transaction. Raises lmdb.Error. Tests replace it to inject errors."""
        self._reading_thread = get_ident()
        self._writing_thread: int | None = None
        self.reading_lock = Lock()
        """The map does not grow while this is held, so scans can finish. Its holder must not wait for a commit."""
        self._map_lock = Lock()  # held while the map moves or the file shrinks, and while a read transaction begins
        self._is_writing = False
        """Whether the write transaction has changed anything."""
        self._outdated_views: WeakSet[View] = WeakSet()
        self._stale = False
        """Whether the read transaction must be renewed before the next read."""
        self._readahead = Readahead(path / DATA_FILE)
        self._readahead.update()
        self.may_split_rows = False
        """Whether the format level allows large rows to be split (`split_rows.py`)."""
        self.may_have_split_rows = True
        """If not, reads and writes need not look for pieces."""
        self.may_have_dead_pieces = False
        """Whether pieces of replaced rows may be left. Batches must then go through `commit`, which deletes them."""
        self.may_add_key_checksums = False
        """Whether the format level allows them (`key_checksums.py`)."""

        self.health = FileHealth()
        self._check_meta_pages()
        self._view = View(environment, self)
        self._view.rows.check_summary_is_not_lost()
        self._get = self._view.get
        self._audit = Audit(self.health, self._view.rows.summary)
        self.health.has_summary = bool(self._audit.summary.end)
        self.prefetcher = PageLoader(
            lambda: self._environment.begin(buffers=True), lambda: self._audit.summary.end, self.reading_lock
        )

    @classmethod
    def open(
        cls,
        path: Path,
        *,
        map_bytes_max: int = MAP_BYTES_MAX_DEFAULT,
        map_bytes_start: int = MAP_BYTES_START,
        reserve_bytes: int | None = None,
        snapshot_ms_max: Millis = SNAPSHOT_MS_MAX,
        now_ms: Callable[[], Millis] = lambda: Millis(int(monotonic() * 1000)),
        readonly: bool = False,
        disk_reserve_bytes: int = DISK_RESERVE_BYTES,
    ) -> "LmdbEngine":
        """Open the environment in the folder `path`, which is created if absent (its parent must exist).

        No other process may have it open; server/storage/data_directory.py ensures that. `reserve_bytes` defaults to a
        quarter of the limit, at least 64 MiB; `disk_reserve_bytes` are allocated ahead, see `FileSpace`. Raises
        Corruption, VersionSkew, StorageFull or Unavailable.
        """
        reserve = max(RESERVE_BYTES_MIN, map_bytes_max // 4) if reserve_bytes is None else reserve_bytes
        start = max(min(map_bytes_start, map_bytes_max + reserve), file_bytes(path))
        with translating(f"opening {path}", FileHealth()):
            if not readonly:
                make_folder(path)
                discard_copy(path)
            environment = open_environment(path, start, readonly)
            disk = None
            try:
                disk = None if readonly else FileSpace(path / DATA_FILE, disk_reserve_bytes)
                engine = cls(environment, path, map_bytes_max, reserve, snapshot_ms_max, now_ms, disk)
                engine.may_have_dead_pieces = has_dead_pieces(engine._view.rows)
                engine.may_have_split_rows = engine.may_have_dead_pieces or has_split_rows(engine._view.rows)
                engine._stale = True
                if not readonly:
                    engine.reserve_disk(disk_reserve_bytes)
                    environment.reader_check()  # slots of dead processes would pin their pages forever
                    fsync_folder(path)
                    fsync_folder(path.parent)
            except BaseException:
                environment.close()
                if disk is not None:
                    disk.close()
                raise
        return engine

    # ── reading: on the thread of the event loop, or while that does not read ──

    def get(self, key: bytes) -> bytes | None:
        if self._stale:
            self.refresh()
        try:
            return self._get(key)
        except lmdb.Error:
            return self._retry_get(key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        if self._stale:
            self.refresh()
        try:
            return list(map(self._get, keys))
        except lmdb.Error:
            return [self.get(key) for key in keys]

    def _retry_get(self, key: bytes) -> bytes | None:
        """Retry a failed read with a new transaction: the map may have moved since the check of `_stale`."""
        check_row_key(key)
        self._stale = True
        self.refresh()
        try:
            return self._get(key)
        except lmdb.Error as error:
            self._stale = True  # a transaction that met a damaged page cannot be used any more
            raise translated(error, "reading", self.health) from error

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Row]:
        return self._shared_view().scan(start, end, reverse)

    def last_key(self, start: bytes, end: bytes) -> bytes | None:
        return self._shared_view().last_key(start, end)

    def snapshot(self) -> LmdbSnapshot:
        """Return an unchanging view. `close_old_snapshots` or growth of the map closes it. Raises Overloaded."""
        return LmdbSnapshot(self._shared_view())

    def audit(self, rows_max: int, bytes_max: int) -> int | None:
        rows = Span(self._audit.position, AFTER_ALL_KEYS, rows_max, bytes_max)
        if not self.prefetcher.is_loaded(self._audit, [rows]):
            return 0
        view = self._shared_view()
        try:
            return self._audit.read_slice(view.rows, rows_max, bytes_max)
        except lmdb.Error as error:
            raise view.translate_error(error) from error

    def refresh(self) -> None:
        """Renew the read transaction (3 µs). Call it after every commit, to see that and to unpin older pages."""
        if not self._stale:
            return
        with self._map_lock:
            self._stale = False  # before the new transaction begins: a commit that ends meanwhile sets it again
            try:
                view = View(self._environment, self)
                if self._view.is_shared:
                    self._view.outdated_at_ms = self._now_ms()
                    self._outdated_views.add(self._view)
                # If no scan or snapshot shares it, py-lmdb keeps the old transaction as a spare, which the next refresh
                # renews.
                self._view = view
                self._get = view.get
            except BaseException as error:  # also KeyboardInterrupt, during a direct read of the application
                self._stale = True
                if isinstance(error, lmdb.Error):
                    raise translated(error, "beginning a read transaction", self.health) from error
                raise

    def close_old_snapshots(self, now: Millis | None = None) -> int:
        """Close the views that were outdated by a commit more than `snapshot_ms_max` ago. Return how many.

        Until then they prevent the reuse of every page freed since, and the file grows. Call this periodically.
        """
        self.refresh()
        now = self._now_ms() if now is None else now
        old = [view for view in self._outdated_views if now - view.outdated_at_ms > self._snapshot_ms_max]
        for view in old:
            view.close(f"it is older than {self._snapshot_ms_max} ms")
            self._outdated_views.discard(view)
        return len(old)

    def update_readahead(self) -> None:
        """Switch the kernel's readahead on or off, as the unused memory allows. Call this periodically."""
        with self._map_lock:
            self._readahead.update()

    def _shared_view(self) -> View:
        if self._view.is_damaged:
            self._stale = True
        self.refresh()
        self._view.is_shared = True
        return self._view

    # ── writing: only on the writer's thread ──

    def commit(self, batch: DiskBatch) -> None:
        """Begin, apply and commit, growing the map or splitting large rows as needed. See `Engine.commit`.

        If this runs on another thread than the one that opened the engine, the latter must call `refresh` afterwards.
        """
        self._sweep()
        may_release, split_at = batch.urgent, 0
        while True:
            transaction = self.begin()
            try:
                transaction.apply(batch, split_at=split_at)
                transaction.commit()
                if get_ident() == self._reading_thread:
                    self.refresh()
                if split_at:
                    self.may_have_dead_pieces = True
                    self._sweep()
                return
            except StorageFull as error:
                transaction.abort()
                # The remedies, in order: a larger map, the pages that were just freed, and splitting large rows.
                # Splitting helps only if the free pages are scattered, and not if the size limit is reached.
                if error.facts.get("map_full") and self._grow():
                    continue
                if may_release and self._release_freed_pages():
                    may_release = False
                elif not split_at and "limit" not in error.facts and self._can_split(batch):
                    self.may_have_split_rows, split_at = True, self._page_bytes
                else:
                    raise
            finally:
                transaction.abort()

    @property
    def needs_key_checksums(self) -> bool:
        """Whether `add_key_checksums` has rows left."""
        return self.may_add_key_checksums and self._audit.summary.end != AFTER_ALL_KEYS

    def add_key_checksums(self) -> None:
        """Add key checksums to some rows from before format level 7. Raises like `commit`."""
        if self.free_bytes() < min(self._live_bytes, 4 * UPGRADE_BYTES_MAX):
            raise StorageFull("the remaining space is left to the writes of clients")

        transaction = self.begin()
        try:
            transaction.add_key_checksums(UPGRADE_ROWS_MAX, UPGRADE_BYTES_MAX)
            transaction.commit()
        except StorageFull as error:
            transaction.abort()
            if not (error.facts.get("map_full") and self._grow()):
                raise
        finally:
            transaction.abort()

    def _can_split(self, batch: DiskBatch) -> bool:
        """Return whether the batch may have large rows, or replace split ones."""
        return self.may_split_rows and (
            self.may_have_split_rows
            or any(needs_consecutive_pages(each, self._page_bytes) for each in batch.operations)
        )

    def _sweep(self) -> None:
        """Delete the dead pieces in small transactions. After an error, the next commit continues."""
        with suppress(KvError):
            while self.may_have_dead_pieces:
                transaction = self.begin()
                try:
                    self.may_have_dead_pieces = transaction.sweep()
                    if self.may_have_dead_pieces:
                        transaction.commit()
                finally:
                    transaction.abort()
                if get_ident() == self._reading_thread:
                    self.refresh()

    def _release_freed_pages(self) -> bool:
        """Commit a transaction that changes no row, so that the next one can use the pages that the last one freed.

        LMDB does not reuse the pages that a transaction freed in the transaction right after it. If that one fails for
        lack of them, each retry would fail as well, because only a commit advances the transaction's number. Another
        thread's read transaction must be renewed, too, before the pages can be used. Return False if this failed.
        """
        batch = DiskBatch(urgent=True)
        batch.put(_NO_ROW, b"")
        batch.delete(_NO_ROW)
        transaction = self.begin()
        try:
            transaction.apply(batch)
            transaction.commit()
        except StorageFull:
            return False
        finally:
            transaction.abort()
        if get_ident() == self._reading_thread:
            self.refresh()
        return True

    def begin(self) -> WriteTransaction:
        """Begin a write transaction. Raises Unavailable after a disk failure: a new fsync would hide lost writes."""
        if self.health.damage:
            raise Corruption(self.health.damage)
        if self._write_refusal is not None:
            raise Unavailable(f"{self.path} takes no more writes: {self._write_refusal}; restart the node")
        # LMDB would wait for the other thread, and a writer thread keeps its next transaction open while it is idle.
        assert self._writing_thread in (None, get_ident()), "another thread has a write transaction open"
        with translating("beginning a write transaction", self.health):
            transaction = WriteTransaction(self, WrittenRows(self._environment, self.health), self._live_bytes)
        self._writing_thread = get_ident()
        return transaction

    def flush_drive_cache(self) -> None:
        """Complete a commit on macOS, where LMDB leaves the meta page in the drive's cache. Raises OutcomeUnknown."""
        if NEEDS_FULL_FSYNC and self._disk is not None:
            try:
                self._disk.fsync()
            except OSError as error:
                raise self._outcome_unknown(error) from error

    def commit_failed(self, error: lmdb.Error) -> KvError:
        """Return the error for a failed commit. StorageFull is definite, all others are not.

        LMDB reports a full disk as ENOSPC or, after a short write, as EIO. If that happens before it writes the meta
        page, the old state is intact, and later transactions write and sync all pages that they refer to. After a
        failure at the meta page LMDB refuses every later transaction.
        """
        kv_error = translated(error, "committing", self.health)
        if self._is_usable() and (isinstance(error, lmdb.MapFullError | lmdb.DiskError) or self._is_disk_full()):
            return (
                kv_error
                if isinstance(kv_error, StorageFull)
                else StorageFull(f"{kv_error}: the disk of {self.path} is full")
            )
        return self._outcome_unknown(error)

    def _outcome_unknown(self, error: Exception) -> OutcomeUnknown:
        self.refuse_writes(f"a commit failed ({error})")
        return OutcomeUnknown(f"a commit failed, and the batch may or may not be on disk: {error}")

    def _is_usable(self) -> bool:
        try:
            with self.prefetcher.paused():
                self._environment.begin(write=True).abort()
        except lmdb.Error:
            return False
        return True

    def _is_disk_full(self) -> bool:
        return self._disk is not None and self._disk.is_full()

    def refuse_writes(self, reason: str) -> None:
        """Refuse every later batch."""
        self._write_refusal = reason

    @property
    def refuses_writes(self) -> bool:
        return self._write_refusal is not None or bool(self.health.damage)

    def on_transaction_write(self) -> None:
        """Record that the write transaction is about to change pages."""
        with self._map_lock:
            self._is_writing = True

    def on_commit(self, rows: WrittenRows) -> None:
        """Record the changes of a transaction that readers can now see."""
        self.health.has_summary = bool(rows.summary.end)
        self._audit.on_commit(rows)

    def on_transaction_end(self, live_bytes: int | None) -> None:
        """Record the end of the write transaction: committed with this many live bytes, or aborted (None)."""
        self._writing_thread = None
        if live_bytes is not None:
            self._live_bytes = live_bytes
            self._stale = True
            self._allocate_ahead()
        self._is_writing = False

    def capacity(self, urgent: bool) -> int:
        """Return the size limit of the live pages. Part of the map stays free, as transactions need new pages."""
        if urgent:
            return self.map_bytes_max + self.reserve_bytes // 2
        return self.map_bytes_max if self._disk is None else min(self.map_bytes_max, self._disk.capacity_bytes)

    def live_bytes_of(self, transaction: "lmdb.Transaction[bytes]") -> int:
        return self._live_bytes_of(transaction.stat())

    def _grow(self) -> bool:
        """Double the map, up to limit and reserve. No write transaction may be open. Return False if it cannot grow."""
        with (
            self.prefetcher.paused(),
            self.reading_lock,
            self._map_lock,
            translating("growing the map, which needs address space (ulimit -v)"),
        ):
            size = self._environment.info()["map_size"]
            goal = min(2 * size, self.map_bytes_max + self.reserve_bytes)
            if goal <= size:
                return False
            self._environment.set_mapsize(goal)  # ends every open read transaction
            self._stale = True
            self._readahead.on_remapped()
            return True

    # ── compaction: no write transaction may be open from the first call to the end of the second ──

    def write_compact_copy(self) -> None:
        """Copy the live pages to a second file, on any thread.

        Raises StorageFull, Corruption or Unavailable; the engine can go on then.
        """
        with translating(f"nothing was changed: compacting {self.path}", self.health):
            spare_bytes = file_space.RESERVE_BYTES_MIN + 2 * self.deferred_bytes
            write_copy(self._environment, self.path, self._live_bytes + spare_bytes)

    def switch_to_copy(self) -> None:
        """Continue on the copy. Call it on the reading thread; open scans and snapshots end, as when the map grows.

        If this raises KvError, the engine can only be closed.
        """
        assert self._disk is not None, "the environment is read-only"
        with (
            self.prefetcher.paused(),
            self.reading_lock,
            translating(f"switching to the compacted file in {self.path}"),
        ):
            map_bytes = self._environment.info()["map_size"]
            try:
                install_copy(self.path)
                self._close_files()
                self._environment = open_environment(self.path, map_bytes, readonly=False)
                self._disk = FileSpace(self.path / DATA_FILE, self._disk.reserve_bytes_max)
            except BaseException as error:
                self.refuse_writes(f"a compaction failed ({error})")
                raise
            self._stale = True
            self._allocate_ahead()  # records the used size, on which that of the reserve depends
            self.reserve_disk(self._disk.reserve_bytes_max)
            self._readahead.on_remapped()

    # ── size and state of the file ──

    def size_bytes(self) -> int:
        """Return the size of the live pages. The file may be larger: freed pages are reused, and only a compaction
        returns them to the disk.
        """
        return self._live_bytes

    def is_full(self) -> bool:
        """See `Engine.is_full`; also True when the disk itself is nearly full."""
        return self._live_bytes + self.deferred_bytes >= self.capacity(urgent=False)

    def can_defer(self, size_bytes: int, urgent: bool) -> bool:
        """Return whether this many further bytes may stay in the journal for now and will still fit here later.

        In the pages of a B-tree, rows take up to about twice their size.
        """
        if not urgent and self.is_full():
            return False
        return self._live_bytes + 2 * (self.deferred_bytes + size_bytes) <= self.capacity(urgent=True)

    def free_bytes(self) -> int:
        """See `Engine.free_bytes`. Checks the free space of the disk (3 µs)."""
        self.check_disk()
        return self.capacity(urgent=False) - self._live_bytes - self.deferred_bytes

    def allocate(self, more_bytes: int) -> int:
        """See `Engine.allocate`. Space that a burst of writes needed earlier is returned to the disk."""
        size_bytes = self._live_bytes + 2 * self.deferred_bytes  # as in `can_defer`
        if self._disk is None:
            return self.map_bytes_max - size_bytes
        with self._map_lock:
            if not self._is_writing:  # a transaction writes pages behind the last used one
                self._disk.release(self._used_bytes() + 2 * self.deferred_bytes + KEPT_PER_WANTED * more_bytes)
        allocated_bytes = self._disk.allocate(min(size_bytes + more_bytes, self.map_bytes_max))
        return min(allocated_bytes, self.map_bytes_max) - size_bytes

    def is_exhausted(self, more_bytes: int, share_left: int = 2) -> bool:
        """See `Engine.is_exhausted`."""
        size_bytes = self._live_bytes + self.deferred_bytes + more_bytes
        if size_bytes > self.capacity(urgent=True) - self.reserve_bytes // 2 // share_left:
            return True
        if self._disk is None:
            return False
        usable_bytes = self._disk.reserve_bytes - self._disk.reserve_bytes // share_left
        return size_bytes > self._disk.capacity_bytes + usable_bytes

    def check_disk(self) -> None:
        """Check how full the disk is. If that fails, the last result stays; the next commit reports a full disk."""
        if self._disk is not None:
            with suppress(OSError):
                self._disk.refresh()

    def reserve_disk(self, size_bytes: int) -> None:
        """Keep this many bytes of the disk allocated ahead of the data, or as many as fit. No batch may be open."""
        assert self._disk is not None, "the environment is read-only"
        self._disk.reserve_bytes_max = size_bytes
        self.check_disk()
        self._allocate_ahead()

    def _allocate_ahead(self) -> None:
        if self._disk is not None:
            self._disk.allocate_ahead(self._used_bytes())

    def _used_bytes(self) -> int:
        """Return the end of the last page that committed transactions have used."""
        return (self._environment.info()["last_pgno"] + 1) * self._page_bytes

    def file_bytes(self) -> int:
        """Return the size of the data file."""
        return file_bytes(self.path)

    def folder_bytes(self) -> int:
        return folder_bytes(self.path)

    def close(self) -> None:
        """Close the environment. The writer must have stopped: LMDB would wait forever for its open transaction."""
        self.prefetcher.close()
        self._close_files()

    def _close_files(self) -> None:
        self._view.close("the engine was closed")
        self._environment.close()
        if self._disk is not None:
            self._disk.close()

    def _live_bytes_of(self, stat: "lmdb._StatDict") -> int:
        return self._page_bytes * (stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"])

    def _check_meta_pages(self) -> None:
        """Raise Corruption if the last commit is in doubt, or one of its pages is missing from the file."""
        file = self.path / DATA_FILE
        if not has_consecutive_commits(file):
            raise self.health.report("its two meta pages do not follow each other")

        # LMDB does not write a page that a transaction took at the end of the file and freed before its commit. So free
        # pages may be missing. Reading any other would end the process with SIGBUS.
        missing = range(self.file_bytes() // self._page_bytes, self._used_bytes() // self._page_bytes)
        free = free_pages(file) if missing else set()
        if not all(page in free for page in missing):
            raise Corruption(f"{file} was cut off: {self.file_bytes()} of {self._used_bytes()} bytes are there")
