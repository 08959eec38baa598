"""Replaces the data file by a copy without its free pages, which LMDB reuses but never returns to the file system.

The copy is written beside the file, synced and checked, and then renamed over it. Both have the same rows, so a crash
at any step leaves a complete data file, and at most a stray copy that the next start removes. Nothing may be committed
from the beginning of `write_copy` to the end of `install_copy`. Failures raise OSError or lmdb.Error.

LMDB copies the pages of a large value whole, and leaves earlier pages in the gaps of later ones. These unused parts are
cleared, because releases before 2.0 have written the heap of their process there.
"""

import os
import shutil
import stat
from pathlib import Path
from typing import Final

import lmdb

from kvstore.core.errors import Corruption, StorageFull
from kvstore.core.text_format import format_size
from kvstore.storage.lmdb_engine.environment import DATA_FILE
from kvstore.storage.lmdb_engine.pages import unused_parts
from kvstore.system.files import allocate, fsync, fsync_folder

COPY_SUFFIX: Final = ".compacting"
_BUFFER_BYTES: Final = 1 << 20
"""After each system call, this thread waits for the interpreter's lock, which a serving node holds."""


def write_copy(environment: lmdb.Environment, folder: Path, size_bytes: int) -> None:
    """Write a copy with at least this size. Raises StorageFull or Corruption, too; then there is no copy."""
    copy = _copy_in(folder)
    discard_copy(folder)

    disk = shutil.disk_usage(copy.parent)
    if disk.total and disk.free < size_bytes:
        raise StorageFull(
            f"nothing was changed: a compaction needs {format_size(size_bytes)} for a copy of the data, and the disk "
            f"has {format_size(disk.free)} free. Delete other files, or enlarge the disk"
        )

    # The copy has all data, so only its owner may read it until it has the permissions of the original.
    descriptor = os.open(copy, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        _inherit_permissions(descriptor, _original_in(folder).stat())
        allocate(descriptor, 0, size_bytes)
        environment.copyfd(descriptor, compact=True)
        _clear_unused_parts(descriptor, environment.stat()["psize"])
        fsync(descriptor)
        _check_copy(environment, copy)
    except BaseException:
        discard_copy(folder)
        raise
    finally:
        os.close(descriptor)


def install_copy(folder: Path) -> None:
    """Make the copy the data file. That is durable on return."""
    original = _original_in(folder)
    _copy_in(folder).replace(original)
    fsync_folder(original.parent)


def discard_copy(folder: Path) -> None:
    _copy_in(folder).unlink(missing_ok=True)


def _original_in(folder: Path) -> Path:
    return (folder / DATA_FILE).resolve()  # it may be a link to another disk


def _copy_in(folder: Path) -> Path:
    return Path(f"{_original_in(folder)}{COPY_SUFFIX}")


def _inherit_permissions(descriptor: int, original: os.stat_result) -> None:
    own = os.fstat(descriptor)
    if (own.st_uid, own.st_gid) != (original.st_uid, original.st_gid):  # a hardened service may not even call chown
        os.fchown(descriptor, original.st_uid, original.st_gid)
    os.fchmod(descriptor, stat.S_IMODE(original.st_mode))


def _clear_unused_parts(descriptor: int, page_bytes: int) -> None:
    """The descriptor stands at the end of the pages that LMDB has written."""
    with open(descriptor, "r+b", buffering=_BUFFER_BYTES, closefd=False) as copy:
        for start, end in unused_parts(copy, page_bytes, end=copy.tell()):
            zeros = bytes(max(0, end - start))
            copy.seek(start)
            if copy.read(len(zeros)) != zeros:
                copy.seek(start)
                copy.write(zeros)


def _check_copy(environment: lmdb.Environment, copy: Path) -> None:
    with lmdb.open(str(copy), subdir=False, readonly=True, lock=False) as opened:
        if opened.stat() != environment.stat():
            raise Corruption(f"nothing was changed: {copy} has other numbers of rows or pages than the data file")
