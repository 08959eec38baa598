"""The files of an LMDB environment: how they are created and opened."""

import mmap
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from errno import ENOSPC
from pathlib import Path
from tempfile import TemporaryDirectory

import lmdb

from kvstore.system.files import disable_copy_on_write, file_in_memory, has_files_in_memory

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
_MEMORY_FOLDER = "/dev/shm"
_READERS_MAX = 510  # largest number of open read transactions: snapshots and scans


def open_environment(path: Path, map_bytes: int, readonly: bool) -> lmdb.Environment:
    is_new = not readonly and file_bytes(path) == 0
    with nullcontext(path) if readonly or not has_files_in_memory() else _lock_file_in_memory(path) as folder:
        try:
            return _open(folder, map_bytes, readonly)
        except lmdb.Error:
            if is_new:  # a full disk may have taken a part of its first pages, which would count as damage
                (path / DATA_FILE).unlink(missing_ok=True)
            raise


def _open(path: Path, map_bytes: int, readonly: bool) -> lmdb.Environment:
    return lmdb.open(
        str(path),
        map_size=-(-map_bytes // mmap.PAGESIZE) * mmap.PAGESIZE,  # rounded up to whole pages
        lib_version=0,  # LMDB 0.9, file format 1, which every tool reads; an environment variable cannot change it
        sync=True,  # fdatasync before the meta page is written …
        metasync=True,  # … and the meta page through O_DSYNC: commit returns when both are on disk
        writemap=False,  # changed pages are written, not mapped: a stray pointer cannot reach the data
        map_async=False,  # only used with writemap
        meminit=True,  # otherwise the unused parts of new pages have whatever this process had in its heap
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
        folder = path
        lock = cleanup.enter_context(file_in_memory(LOCK_FILE))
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


def make_folder(path: Path) -> None:
    """Create the environment's folder if it is absent.

    btrfs writes each changed page to a new place, and needs space for it, unless the folder was marked before the file
    was created (`chattr +C`, usual for databases). Then blocks that are allocated are of use on a full disk.
    """
    if path.exists():
        return
    path.mkdir(mode=0o700)
    disable_copy_on_write(path)


def file_bytes(path: Path) -> int:
    try:
        return os.stat(path / DATA_FILE).st_size
    except FileNotFoundError:
        return 0


def folder_bytes(path: Path) -> int:
    """Return the size of the files in a folder, as far as they can be found."""
    total = 0
    with suppress(OSError):
        for file in path.iterdir():
            total += file.stat().st_size if file.is_file() else 0
    return total
