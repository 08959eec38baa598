"""FileSpace: the reserve, allocation and release of a real file, on a disk whose size the test sets."""

import errno
import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.storage.lmdb_engine.file_space import RESERVE_BYTES_MIN, FileSpace

MIB = 1 << 20
RESERVE_MAX = 4 * MIB


class Disk:
    """A disk that holds the file and `other_bytes`. Allocation only extends the file, so the test needs no space."""

    def __init__(self, file: Path) -> None:
        self.file, self.size_bytes, self.other_bytes = file, 1_000 * MIB, 0
        self.allocations = 0
        self.error: OSError | None = None

    @property
    def file_bytes(self) -> int:
        return self.file.stat().st_size

    def leave(self, free_bytes: int) -> None:
        self.other_bytes = self.size_bytes - self.file_bytes - free_bytes

    def fstatvfs(self, descriptor: int) -> SimpleNamespace:
        free_bytes = self.size_bytes - self.other_bytes - self.file_bytes
        return SimpleNamespace(f_frsize=1, f_blocks=self.size_bytes, f_bavail=free_bytes)

    def posix_fallocate(self, descriptor: int, offset: int, length: int) -> None:
        self.allocations += 1
        if self.error is not None:
            raise self.error
        assert offset == self.file_bytes and length <= self.fstatvfs(descriptor).f_bavail
        os.ftruncate(descriptor, offset + length)


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk(tmp_path / "data.mdb")
    disk.file.touch()
    monkeypatch.setattr(os, "fstatvfs", disk.fstatvfs)
    monkeypatch.setattr(os, "posix_fallocate", disk.posix_fallocate)
    return disk


@pytest.fixture
def space(disk: Disk) -> Iterator[FileSpace]:
    space = FileSpace(disk.file, RESERVE_MAX)
    yield space
    space.close()


@pytest.mark.parametrize(
    ("disk_bytes", "used_bytes", "expected"),
    [
        (1_000 * MIB, 0, RESERVE_BYTES_MIN),
        (1_000 * MIB, 2 * MIB, RESERVE_BYTES_MIN + MIB),
        (1_000 * MIB, 100 * MIB, RESERVE_MAX),
        (32 * MIB, 20 * MIB, 2 * MIB),
    ],
)
def test_the_reserve_is_limited_by_the_data_the_disk_and_the_setting(
    disk: Disk, space: FileSpace, disk_bytes: int, used_bytes: int, expected: int
) -> None:
    disk.size_bytes = disk_bytes
    space.allocate_ahead(used_bytes)
    space.refresh()
    assert (space.reserve_bytes, space.capacity_bytes) == (expected, disk_bytes - expected)


def test_the_reserve_stays_behind_the_last_page_and_the_file_seldom_grows(disk: Disk, space: FileSpace) -> None:
    space.allocate_ahead(20 * MIB)
    for used_bytes in range(20 * MIB, 30 * MIB, MIB // 10):
        space.allocate_ahead(used_bytes)
        assert disk.file_bytes >= used_bytes + RESERVE_MAX
    assert disk.allocations <= 12


def test_an_allocation_covers_the_data_and_the_reserve(disk: Disk, space: FileSpace) -> None:
    assert space.allocate(3 * MIB) == 3 * MIB == disk.file_bytes - space.reserve_bytes
    assert space.allocate(MIB) == 3 * MIB and disk.allocations == 1
    assert space.allocate(3 * MIB + 1) > 3.5 * MIB, "the file grows by a quarter at least"


def test_an_allocation_covers_a_reserve_that_grows_meanwhile(disk: Disk, space: FileSpace) -> None:
    """The data has grown within the allocated space, so the reserve is still that of the smaller data."""
    space.allocate(8 * MIB)
    space.allocate_ahead(6 * MIB)
    assert space.reserve_bytes == RESERVE_BYTES_MIN
    assert space.allocate(20 * MIB) >= 20 * MIB
    assert space.reserve_bytes == RESERVE_BYTES_MIN + 3 * MIB and disk.file_bytes >= 20 * MIB + space.reserve_bytes


def test_an_allocation_takes_what_a_full_disk_has_left(disk: Disk, space: FileSpace) -> None:
    disk.leave(2 * MIB)
    assert not space.is_full()
    assert space.allocate(10 * MIB) == 2 * MIB - RESERVE_BYTES_MIN == space.capacity_bytes
    assert space.is_full()


def test_an_allocation_ends_at_an_error_of_the_disk(disk: Disk, space: FileSpace) -> None:
    space.allocate(MIB)
    disk.error = OSError(errno.EIO, "injected")
    assert space.allocate(10 * MIB) == MIB and disk.allocations == 2


def test_only_a_large_surplus_is_released(disk: Disk, space: FileSpace) -> None:
    space.allocate(40 * MIB)
    space.release(32 * MIB)
    assert disk.file_bytes == 40 * MIB + space.reserve_bytes
    space.release(10 * MIB)
    assert disk.file_bytes == space.file_bytes == 10 * MIB + space.reserve_bytes


def test_a_closed_file_is_not_changed(disk: Disk, space: FileSpace) -> None:
    space.allocate(40 * MIB)
    space.close()
    space.release(0)
    assert space.allocate(50 * MIB) == 40 * MIB == disk.file_bytes - space.reserve_bytes
