"""The log of a leader: which entries it keeps in memory, reads from the disk, and must not drop."""

import pytest

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index
from kvstore.replication.multileader.change_sets import LoggedChangeSet
from kvstore.replication.multileader.log import EMPTY_STEP, Log, LoggedStep, Numbered

ENTRY = b"x" * 100


class Disk:
    """Entries up to `stored` can be read; younger ones are in its journal."""

    def __init__(self) -> None:
        self.entries: dict[int, LoggedStep] = {}
        self.stored = self.reads = 0

    def read(self, after: Index, count: int) -> list[Numbered]:
        self.reads += 1
        upto = min(self.stored, after + count)
        return [(Index(index), self.entries[index]) for index in range(after + 1, upto + 1)]


def written(disk: Disk, count: int) -> Log:
    log = Log(Index(0), Index(0), EMPTY_STEP, disk.read, lambda: Index(disk.stored), tail_bytes=500)
    write(log, disk, count)
    return log


def write(log: Log, disk: Disk, count: int) -> None:
    for _ in range(count):
        number = log.last + 1
        step = LoggedStep(7, {7: number}, log.step.position + len(ENTRY), 0, [LoggedChangeSet(7, number, ENTRY)])
        disk.entries[log.append(step)] = step


def indexes(found: list[Numbered]) -> list[int]:
    return [index for index, _ in found]


def test_entries_that_cannot_be_read_from_the_disk_yet_stay_in_memory() -> None:
    disk = Disk()
    log = written(disk, 30)
    assert indexes(log.after(Index(0), 100)) == list(range(1, 31)) and disk.reads == 0
    disk.stored = 30
    write(log, disk, 10)
    assert indexes(log.after(Index(2), 5)) == [3, 4, 5, 6, 7] and disk.reads == 1, "the disk has them now"
    assert indexes(log.after(Index(36), 100)) == [37, 38, 39, 40] and disk.reads == 1
    assert log.at(Index(12)).vector == {7: 12}


def test_an_entry_that_is_nowhere_is_damage() -> None:
    disk = Disk()
    disk.stored = 20
    log = written(disk, 20)
    disk.stored = 0
    with pytest.raises(Corruption, match="log entry 3 is missing"):
        log.after(Index(2), 5)
