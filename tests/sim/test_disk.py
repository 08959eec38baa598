"""The simulated disk: what is synced stays, what is not can be lost or torn, and fsync takes its time."""

from random import Random

import pytest

from kvstore.faults.units import SECOND
from kvstore.sim.disk import Disk
from kvstore.sim.scheduler import Scheduler, Trace
from kvstore.storage.engine import DiskBatch


def batch_of(*numbers: int) -> DiskBatch:
    batch = DiskBatch()
    for number in numbers:
        batch.put(b"r%03d" % number, b"v")
    return batch


class Lab:
    """A disk, and what it said when."""

    def __init__(self, seed: int = 1, fsync_us: tuple[int, int] = (1_000, 1_000)) -> None:
        self.scheduler = Scheduler(Trace())
        self.synced: list[tuple[int, int]] = []
        self.rows_written: list[tuple[int, int]] = []
        self.disk = Disk(self.scheduler, Random(seed), fsync_us, self._on_synced, self._on_rows)

    def _on_synced(self, ticket: int, duration_ms: float) -> None:
        assert duration_ms > 0
        self.synced.append((self.scheduler.now, ticket))

    def _on_rows(self, ticket: int) -> None:
        self.rows_written.append((self.scheduler.now, ticket))

    def rows(self) -> list[int]:
        return [int(key[1:]) for key, _ in self.disk.engine.scan(b"r", b"s")]


@pytest.mark.detects("fsync-before-word")
def test_a_batch_is_readable_and_reported_after_its_fsync() -> None:
    lab = Lab()
    lab.disk.write(batch_of(1), 1)
    lab.scheduler.run_until(999)
    assert lab.rows() == [] and lab.synced == []
    lab.scheduler.run_until(1_000)
    assert lab.rows() == [1] and lab.synced == [(1_000, 1)]


def test_batches_that_wait_share_one_fsync() -> None:
    lab = Lab()
    for ticket in range(1, 6):
        lab.disk.write(batch_of(ticket), ticket)
    lab.scheduler.run_until(SECOND)
    assert lab.synced == [(1_000, 1), (2_000, 5)]
    assert lab.disk.fsyncs == 2
    assert lab.rows() == [1, 2, 3, 4, 5]


def test_power_loss_drops_only_unsynced_batches() -> None:
    lab = Lab()
    lab.disk.write(batch_of(1), 1)
    lab.scheduler.run_until(1_000)
    lab.disk.write(batch_of(2), 2)
    lab.disk.write(batch_of(3), 3)
    assert lab.disk.lose_power(torn=False) == (0, 2)
    lab.scheduler.run_until(SECOND)
    assert lab.rows() == [1]
    assert lab.synced == [(1_000, 1)], "an fsync that a power cut interrupted is never reported"


def test_a_torn_tail_keeps_a_prefix_of_whole_batches() -> None:
    seen = set()
    for seed in range(40):
        lab = Lab(seed)
        lab.disk.write(batch_of(0), 1)
        lab.scheduler.run_until(1_000)
        for ticket in range(2, 5):
            lab.disk.engine.commit_unsynced(batch_of(2 * ticket, 2 * ticket + 1))
        lab.disk.lose_power(torn=True)
        seen.add(tuple(lab.rows()))
    assert seen == {(0,), (0, 4, 5), (0, 4, 5, 6, 7), (0, 4, 5, 6, 7, 8, 9)}


def test_the_disk_works_again_after_power_loss() -> None:
    lab = Lab()
    lab.disk.write(batch_of(1), 1)
    lab.disk.lose_power(torn=False)
    lab.disk.write(batch_of(2), 7)
    lab.scheduler.run_until(SECOND)
    assert lab.rows() == [2]
    assert [ticket for _, ticket in lab.synced] == [7]


def test_a_wiped_disk_is_empty() -> None:
    lab = Lab()
    lab.disk.write(batch_of(1), 1)
    lab.scheduler.run_until(1_000)
    lab.disk.wipe()
    assert lab.rows() == []


def test_a_slow_disk_is_slow_from_the_next_fsync_on() -> None:
    lab = Lab()
    lab.disk.write(batch_of(1), 1)
    lab.disk.fsync_us = (500_000, 500_000)
    lab.disk.write(batch_of(2), 2)
    lab.scheduler.run_until(SECOND)
    assert lab.synced == [(1_000, 1), (501_000, 2)]


def test_an_orderly_end_syncs_everything_without_callbacks() -> None:
    lab = Lab()
    for number in (1, 2, 3):
        lab.disk.write(batch_of(number), number)
    lab.disk.finish()
    assert lab.rows() == [1, 2, 3] and lab.disk.engine.unsynced == 0
    lab.scheduler.run_until(SECOND)
    assert lab.synced == []


def survivors(*batches: DiskBatch) -> set[str]:
    """The rows that may be there after power was lost while these were under way together."""
    seen = set()
    for seed in range(80):
        lab = Lab(seed)
        lab.disk.write(batch_of(0), 1)
        for ticket, batch in enumerate(batches, 2):
            lab.disk.write(batch, ticket)
        lab.scheduler.run_until(1_500)
        assert lab.disk.lose_power(torn=True)[0] <= 2 * len(batches)
        seen.add(" ".join(key.decode() for key, _ in lab.disk.engine.scan(b"a", b"z") if key != b"r000"))
    return seen


def both(number: int) -> DiskBatch:
    """A log entry and a row of a state."""
    batch = DiskBatch()
    batch.put_log(b"l%d" % number, b"entry")
    batch.put(b"v%d" % number, b"value")
    return batch


@pytest.mark.detects("synced-is-kept")
def test_a_batch_with_an_entry_and_a_row_is_lost_whole() -> None:
    assert survivors(both(1), both(2)) == {"", "l1 v1", "l1 l2 v1 v2"}


def test_batches_that_go_to_the_data_file_with_all_that_the_journal_holds_are_lost_whole() -> None:
    place = DiskBatch()
    place.put(b"g3", b"place")
    assert survivors(both(1), place) == {"", "l1 v1", "g3 l1 v1"}


def log_write(key: bytes, value: bytes | None) -> DiskBatch:
    batch = DiskBatch()
    batch.delete_log(key) if value is None else batch.put_log(key, value)
    return batch


def test_the_node_reads_log_writes_only_after_a_batch_for_the_data_file_or_a_start() -> None:
    lab = Lab()
    data_file = lab.disk.open()
    lab.disk.write(batch_of(1, 2, 4), 1)
    for ticket, (key, value) in enumerate([(b"r001", None), (b"r002", b"new"), (b"r003", b"new")], 2):
        lab.disk.write(log_write(key, value), ticket)
    lab.disk.write_rows(batch_of(5), 5)
    lab.scheduler.run_until(SECOND)
    earlier, snapshot = [(b"r%03d" % number, b"v") for number in (1, 2, 4, 5)], data_file.snapshot()
    assert lab.rows() == [2, 3, 4, 5]
    assert list(data_file.scan(b"r", b"s")) == earlier == list(data_file.scan(b"r", b"s", reverse=True))[::-1]
    assert data_file.get_many([b"r001", b"r002", b"r003"]) == [b"v", b"v", None]

    lab.disk.write(batch_of(6), 6)
    lab.disk.write(log_write(b"r007", b"new"), 7)
    lab.scheduler.run_until(2 * SECOND)
    assert data_file.get_many([b"r001", b"r002", b"r003", b"r007"]) == [None, b"new", b"new", None]
    assert list(snapshot.scan(b"r", b"s")) == earlier
    assert lab.disk.open().get(b"r007") == b"new"
