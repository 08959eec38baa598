"""A disk writer with a journal that dies at any moment: what was reported is there, whole and in order."""

from collections.abc import Callable
from pathlib import Path
from random import Random
from threading import Lock
from typing import Any

import pytest

from kvstore.core.ids import Index, ReplicaSetId
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import (
    HARD_STATE,
    LOG,
    deletion_key,
    hard_state_key,
    log_key,
    log_range,
    meta_key,
    replica_metadata_key,
    value_prefix,
)
from kvstore.storage.lmdb_engine import WriteTransaction
from kvstore.storage.memory_engine import MemoryEngine
from tests.support.seeds import heavy_after
from tests.support.server.disk_writer_fixture import (
    KIB,
    WriterHarness,
    copied,
    harness_on,
    journal_of,
    rows_after_a_crash,
    rows_in,
)
from tests.support.sigkill import last_output

ROOT = Path(__file__).parents[3]
G = ReplicaSetId(1)
Rows = dict[bytes, bytes]


class BatchHistory:
    """Random batches as a node makes them, and the rows after each."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.batches: list[DiskBatch] = []
        self.for_journal: list[bool] = []
        self.beside: list[bool] = []
        """Whether it goes beside the batches: rows that the log has already."""
        self._engine = MemoryEngine()
        self.rows: list[Rows] = [{}]
        self._ends = {1: 0, 2: 0}

    def next(self) -> DiskBatch:
        number = len(self.batches)
        makers = (
            self._append,
            self._append,
            self._vote,
            self._flush,
            self._flush,
            self._cut,
            self._compact,
            self._drop,
        )
        batch = DiskBatch()
        batch.urgent = True
        beside = self.rng.random() < 0.3
        for _ in range(self.rng.choice((1, 1, 2))):
            make = self._flush if beside else self.rng.choice(makers)
            make(batch, ReplicaSetId(self.rng.randint(1, 2)), b"%d" % number)
        self.beside.append(beside)
        self.batches.append(batch)
        self.for_journal.append(batch.is_for_journal)
        self._engine.commit(batch)
        self.rows.append(rows_in(self._engine))
        return batch

    def _append(self, batch: DiskBatch, group: ReplicaSetId, mark: bytes) -> None:
        for _ in range(self.rng.randint(1, 3)):
            self._ends[group] += 1
            batch.put_log(log_key(group, Index(self._ends[group])), mark * self.rng.randint(1, 40))

    def _vote(self, batch: DiskBatch, group: ReplicaSetId, mark: bytes) -> None:
        batch.put_log(hard_state_key(group), mark)

    def _flush(self, batch: DiskBatch, group: ReplicaSetId, mark: bytes) -> None:
        for _ in range(self.rng.randint(1, 4)):
            batch.put(value_prefix(group) + b"%d" % self.rng.randint(0, 20), mark * 20)
        batch.delete(value_prefix(group) + b"%d" % self.rng.randint(0, 20))
        batch.put(meta_key(group), mark)

    def _cut(self, batch: DiskBatch, group: ReplicaSetId, mark: bytes) -> None:
        self._ends[group] = max(0, self._ends[group] - self.rng.randint(0, 5))
        batch.delete_log(log_key(group, Index(self._ends[group] + 1)), log_range(group)[1])
        self._append(batch, group, mark)

    def _compact(self, batch: DiskBatch, group: ReplicaSetId, mark: bytes) -> None:
        batch.delete_range(log_range(group)[0], log_key(group, Index(max(0, self._ends[group] - 3))))
        batch.put(replica_metadata_key(group), mark)

    def _drop(self, batch: DiskBatch, group: ReplicaSetId, mark: bytes) -> None:
        batch.delete_range(*log_range(group))
        batch.delete(hard_state_key(group))
        batch.put(replica_metadata_key(group), mark)
        batch.put(deletion_key(group), mark)


class FolderCopier:
    """Copies the folder at moments of the writing threads, while neither syncs anything."""

    def __init__(self, folder: Path, copies: Path, harness: WriterHarness, rng: Random) -> None:
        self._folder, self._copies, self._harness, self._rng = folder, copies, harness, rng
        self._standing_still = Lock()
        self.submitted = 0
        self.taken: list[tuple[Path, set[int], int]] = []
        """Each copy, with the batches that were reported and the number that were submitted when it was made."""

    def take(self, chance: float, torn: bool = False) -> None:
        if self._rng.random() > chance:
            return
        copy = copied(self._folder, self._copies / f"{len(self.taken)}")
        if torn:
            self._tear(copy / "data" / "journal")
        self.taken.append((copy, {done.ticket for done in self._harness.completions}, self.submitted))

    def _tear(self, file: Path) -> None:
        """The record that is being written, up to anywhere."""
        data = bytearray(file.read_bytes())
        start = journal_of(self._harness).used_bytes
        length = 16 + int.from_bytes(data[start + 8 : start + 12], "big")
        kept = self._rng.randint(0, length)
        data[start + kept : start + length] = self._rng.choice((b"\0", b"\xaa")) * (length - kept)
        file.write_bytes(data)

    def around(self, real: Callable[..., Any], torn: bool) -> Callable[..., Any]:
        def instead(*args: Any) -> Any:
            with self._standing_still:
                self.take(0.5)
                if torn:
                    self.take(0.5, torn=True)
                result = real(*args)
                self.take(0.5)
            return result

        return instead


def is_hot(key: bytes) -> bool:
    return key[:1] in (HARD_STATE, LOG)


def explains(history: BatchHistory, found: Rows, reported: set[int], submitted: int) -> bool:
    """Return whether the journal's tables have the rows after this number of batches, and the others after that one.

    Both have what was reported. A batch that is not for the journal is in both or in none.
    """
    hot_found = {key: value for key, value in found.items() if is_hot(key)}
    cold_found = {key: value for key, value in found.items() if not is_hot(key)}
    hot_least = max((ticket for ticket in reported if not history.beside[ticket - 1]), default=0)
    hots = [
        count
        for count in range(hot_least, submitted + 1)
        if {key: value for key, value in history.rows[count].items() if is_hot(key)} == hot_found
    ]
    colds = [
        count
        for count in range(_cold_least(history, reported), submitted + 1)
        if {key: value for key, value in history.rows[count].items() if not is_hot(key)} == cold_found
    ]
    return any(_fit(history, hot, cold) for hot in hots for cold in colds)


def _cold_least(history: BatchHistory, reported: set[int]) -> int:
    """The last one reported that changes anything in the data file."""
    return max((ticket for ticket in reported if not history.for_journal[ticket - 1]), default=0)


def _fit(history: BatchHistory, hot: int, cold: int) -> bool:
    between = range(min(hot, cold), max(hot, cold))
    return all(history.for_journal[number] or history.beside[number] for number in between)


@pytest.mark.parametrize("seed", heavy_after(1, range(6)))
async def test_a_crash_at_any_moment_leaves_what_was_reported(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    history, rng = BatchHistory(seed), Random(seed)
    async with harness_on(tmp_path, journal_bytes=2 * KIB) as harness:
        copier = FolderCopier(tmp_path, tmp_path / "pictures", harness, rng)
        monkeypatch.setattr("kvstore.server.storage.journal.os.fdatasync", copier.around(lambda _: None, torn=True))
        monkeypatch.setattr(WriteTransaction, "commit", copier.around(WriteTransaction.commit, torn=False))
        while len(history.batches) < 100:
            for _ in range(rng.choice((1, 1, 2, 5))):
                batch, ticket = history.next(), len(history.batches)
                copier.submitted = ticket
                if history.beside[-1]:
                    harness.writer.submit_rows(batch, ticket)
                else:
                    harness.writer.submit(batch, ticket)
            await harness.completed(rng.randint(len(harness.completions), len(history.batches)))
        await harness.completed(len(history.batches))
        for beside in (False, True):  # each of both kinds in its order
            tickets = [done.ticket for done in harness.completions if history.beside[done.ticket - 1] is beside]
            assert tickets == [data_folder for data_folder, it in enumerate(history.beside, 1) if it is beside]
        assert set(harness.errors.values()) == {None}
        assert len(copier.taken) > 20
    for copy, reported, submitted in copier.taken:
        found = rows_after_a_crash(copy, 2 * KIB)
        assert explains(history, found, reported, submitted), f"{copy.name}: {len(reported)} of {submitted} reported"
    assert rows_after_a_crash(tmp_path, 2 * KIB) == history.rows[-1]
    assert set(history.for_journal) == {False, True}


ACKNOWLEDGER = """
    import asyncio, sys
    from pathlib import Path
    from kvstore.core.ids import ReplicaSetId, Index
    from kvstore.server.storage.disk_writer import DiskWriter
    from kvstore.server.storage.journal import Journal
    from kvstore.storage.engine import DiskBatch
    from kvstore.storage.keys import hard_state_key, log_key, meta_key
    from kvstore.storage.lmdb_engine import LmdbEngine

    async def main():
        folder = Path(sys.argv[1])
        engine = LmdbEngine.open(folder, map_bytes_start=1 << 20)
        journal = Journal.open(folder / "journal", engine, 16 << 10)
        number = int(engine.get(hard_state_key(1)) or b"0")

        def submit():
            nonlocal number
            number += 1
            batch = DiskBatch()
            batch.urgent = True
            batch.put_log(hard_state_key(1), b"%d" % number)
            batch.put_log(log_key(1, number), b"v" * 50)
            if number % 7 == 0:
                batch.put(meta_key(1), b"%d" % number)
            writer.submit(batch, number)

        def on_done(completions):
            for done in completions:
                assert done.error is None
                print(done.ticket, flush=True)
                submit()

        writer = DiskWriter(engine, on_done, journal)
        for _ in range(8):
            submit()
        await asyncio.Event().wait()

    asyncio.run(main())
"""


def test_a_killed_process_loses_nothing_it_reported(tmp_path: Path) -> None:
    reported = 0
    for lines_wanted in (1, 400, 1):
        reported = last_output(ACKNOWLEDGER, str(tmp_path / "data"), lines=lines_wanted, before=reported)
        rows = rows_after_a_crash(tmp_path, 16 * KIB)
        last = int(rows[hard_state_key(G)])
        assert last >= reported
        assert [key for key in rows if key[:1] == LOG] == [log_key(G, Index(index)) for index in range(1, last + 1)]
        assert last - 8 <= int(rows.get(meta_key(1), b"0")) + 7


EMBEDDER = """
    import sys
    import kvstore

    with kvstore.open(sys.argv[1]) as db:
        number = int(sys.argv[2])
        while True:
            db.put(b"key%06d" % number, b"value%06d" % number)
            print(number, flush=True)
            number += 1
"""


def test_a_killed_node_loses_nothing_it_acknowledged(tmp_path: Path) -> None:
    """The whole node: its votes, its log and its state are what they were."""
    import kvstore

    acknowledged = -1
    for lines_wanted in (1, 300):
        args = str(tmp_path / "db"), str(acknowledged + 1)
        acknowledged = last_output(EMBEDDER, *args, lines=lines_wanted, before=acknowledged)
    with kvstore.open(tmp_path / "db") as db:
        for number in range(acknowledged + 1):
            assert db.get(b"key%06d" % number) == b"value%06d" % number
