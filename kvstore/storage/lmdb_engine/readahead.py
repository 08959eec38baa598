"""Lets the kernel read ahead in the data file while unused memory could hold all of it.

Without readahead, a scan or a flush after a reboot waits for the disk once for each 4 KiB. But copy-on-write scatters
the pages. So if memory is short, the kernel would read many pages to use one, and evict others for them.

LMDB advises MADV_RANDOM whenever it maps the file, and has no call that changes this. So this module looks the address
of the map up in /proc. Without /proc, readahead stays off.
"""

import ctypes
import mmap
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

PROC: Final = Path("/proc")
CGROUPS: Final = Path("/sys/fs/cgroup")
_CGROUP_FILES: Final = {
    "": ("memory.max", "memory.current"),
    "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes"),
}
"""The files with limit and usage, by the controller in /proc/self/cgroup: none in version 2, `memory` in version 1."""


class Readahead:
    """The advice for the map of one file. The map must not move during a call. No method raises."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._cgroups = list(_memory_cgroups())
        self.is_enabled = False

    def update(self) -> None:
        """Follow the present size of the file and of the unused memory."""
        with suppress(OSError, ValueError):
            fits = self._file.stat().st_size <= self.unused_bytes()
            if fits != self.is_enabled:
                _advise(self._file, mmap.MADV_NORMAL if fits else mmap.MADV_RANDOM)
                self.is_enabled = fits

    def on_remapped(self) -> None:
        """Handle that LMDB has mapped the file again."""
        self.is_enabled = False
        self.update()

    def unused_bytes(self) -> int:
        """Return the memory that this process may fill before the kernel evicts anything. Raises OSError."""
        unused = os.sysconf("SC_AVPHYS_PAGES") * mmap.PAGESIZE
        for limit_file, usage_file in self._cgroups:
            if (limit := limit_file.read_text().strip()) != "max":
                unused = min(unused, int(limit) - int(usage_file.read_text()))
        return unused


def _memory_cgroups() -> Iterator[tuple[Path, Path]]:
    """Yield the files with the limit and the usage of this process's control group, and of those above it."""
    with suppress(OSError, ValueError):
        for line in (PROC / "self/cgroup").read_text().splitlines():
            _, controller, name = line.split(":", 2)
            if controller in _CGROUP_FILES:
                own = Path(name.lstrip("/"))
                for folder in (CGROUPS / controller / each for each in (own, *own.parents)):
                    limit_file, usage_file = (folder / each for each in _CGROUP_FILES[controller])
                    if limit_file.exists():
                        yield limit_file, usage_file


def _advise(file: Path, advice: int) -> None:
    """Call madvise for each map of a file in this process. Raises OSError."""
    ending = b" " + os.fsencode(file.resolve())
    for line in (PROC / "self/maps").read_bytes().split(b"\n"):
        if line.endswith(ending):
            start, end = (int(address, 16) for address in line.split()[0].split(b"-"))
            ctypes.CDLL(None).madvise(ctypes.c_void_p(start), ctypes.c_size_t(end - start), advice)
