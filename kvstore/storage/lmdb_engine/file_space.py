"""Space of the data file: how much it may still grow, and the blocks that are allocated for it in advance.

A full disk must not prevent the operations that free space. A delete, a vote and a compaction each write new pages
before old ones are free. So the file is always longer than its last used page by a reserve, whose blocks are allocated:
neither this process nor another one can use them for anything else. Ordinary writes stop before the reserve is touched.
"""

import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.system import files

_SHARE_OF_DISK: Final = 16
"""The reserve is at most the size of the disk divided by this."""
RESERVE_BYTES_MIN: Final = 512 << 10
"""The reserve is also at most this plus half the size of the data: deletes from a small tree need little space."""
_STEP_BYTES_MAX: Final = 8 << 20
"""Largest step in which the file grows; otherwise it grows by a quarter."""
_SURPLUS_BYTES_MAX: Final = _STEP_BYTES_MAX + (1 << 20)
"""Unused space behind the reserve that the file may keep. It exceeds a step, or each one would be undone."""
_UNKNOWN_DISK_BYTES: Final = 1 << 50
"""Assumed for a file system that reports no size, as some of FUSE do. Only a failed write shows that it is full."""


class FileSpace:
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
        self.disk_bytes = disk.f_blocks * disk.f_frsize
        self.disk_free_bytes = disk.f_bavail * disk.f_frsize
        if not self.disk_bytes:
            self.disk_bytes = self.disk_free_bytes = _UNKNOWN_DISK_BYTES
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
                if not files.allocate(self._descriptor, self.file_bytes, size_bytes):
                    _append_zeros(self._descriptor, size_bytes)
                self.refresh()

    def fsync(self) -> None:
        assert self._descriptor is not None, "closed"
        files.fsync(self._descriptor)

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def _append_zeros(descriptor: int, size_bytes: int) -> None:
    """A commit may extend the file meanwhile. O_APPEND keeps the zeros behind its pages."""
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    fcntl.fcntl(descriptor, fcntl.F_SETFL, flags | os.O_APPEND)
    try:
        while size_bytes > 0:
            size_bytes -= os.write(descriptor, bytes(min(size_bytes, _STEP_BYTES_MAX)))
    finally:
        fcntl.fcntl(descriptor, fcntl.F_SETFL, flags)
