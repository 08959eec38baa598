"""Large rows in a data file that cannot grow, and whose free pages are scattered."""

import asyncio
import os
from contextlib import closing, suppress
from itertools import count

import pytest

from kvstore.core.errors import StorageFull
from kvstore.server.storage.data_directory import DataDirectory, accept_older_data
from kvstore.server.storage.disk_writer import DiskWriter
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import LmdbEngine
from kvstore.storage.lmdb_engine.split_rows import PLACEHOLDER

MIB = 1 << 20
LARGE = os.urandom(MIB)


def commit(engine, *operations):
    batch = DiskBatch(urgent=True)
    batch.operations += operations
    engine.commit(batch)


def open_small(folder, **more):
    return closing(LmdbEngine.open(folder, map_bytes_max=8 * MIB, reserve_bytes=MIB, **more))


@pytest.fixture
def scattered(tmp_path):
    with open_small(tmp_path / "data") as engine:
        for first in range(0, 680, 40):
            commit(engine, *((b"k%03d" % number, bytes(10_000), None) for number in range(first, first + 40)))
        commit(engine, *((b"k%03d" % number, None, None) for number in range(0, 680, 2)))
        assert engine.free_bytes() > 3 * MIB
        yield engine


def test_a_large_row_fits_only_in_pieces(scattered):
    with pytest.raises(StorageFull):
        commit(scattered, (b"large", LARGE, None))
    scattered.may_split_rows = True
    commit(scattered, (b"large", LARGE, None), (b"same", PLACEHOLDER, None))
    assert scattered.get_many([b"large", b"same"]) == [LARGE, PLACEHOLDER]
    scattered.close()
    with open_small(scattered.path, readonly=True) as engine:
        rows = dict(engine.scan(b"", b"\xff"))
        assert len(rows) == 342 and rows[b"large"] == LARGE


@pytest.mark.parametrize("removal", [(b"large", None, None), (b"l", None, b"m"), (b"large", b"small", None)])
def test_pieces_are_freed_with_their_row(scattered, removal):
    scattered.may_split_rows, before = True, scattered.size_bytes()
    for _ in range(8):
        commit(scattered, (b"large", LARGE, None))
        snapshot = scattered.snapshot()
        commit(scattered, removal)
        assert snapshot.get(b"large") == LARGE and scattered.get(b"large") == removal[1]
        snapshot.close()
    assert scattered.size_bytes() < before + 20_000
    scattered.close()
    with open_small(scattered.path) as engine:
        assert not engine.may_have_split_rows


@pytest.fixture
def without_runs(tmp_path):
    """A split row whose freed pages would be listed in more consecutive pages than the file has free."""
    with closing(LmdbEngine.open(tmp_path / "data", map_bytes_max=28 * MIB, reserve_bytes=4 * MIB)) as engine:
        with suppress(StorageFull):
            for first in count(0, 20):
                batch = DiskBatch()
                batch.operations += ((b"k%04d" % number, bytes(3_000), None) for number in range(first, first + 20))
                engine.commit(batch)
        for start in range(0, first, 200):
            commit(engine, *((b"k%04d" % number, None, None) for number in range(start, start + 200, 2)))
        with suppress(StorageFull):
            for number in count():
                commit(engine, (b"run%d" % number, bytes(10_000), None))
        engine.may_split_rows = True
        commit(engine, (b"large", 5 * LARGE, None))
        yield engine


@pytest.mark.parametrize(
    "removal",
    [(b"large", None, None), (b"l", None, b"m"), (b"large", 5 * LARGE[::-1], None)],
    ids=["delete", "range", "put"],
)
def test_a_split_row_is_removed_without_consecutive_pages(without_runs, removal):
    engine, before = without_runs, without_runs.size_bytes()
    commit(engine, removal)
    assert engine.get(b"large") == removal[1]
    assert engine.size_bytes() < before - 5 * MIB + len(removal[1] or b"") + 100_000


async def test_dead_pieces_are_hidden_and_deleted_after_a_restart(without_runs, monkeypatch):
    rows, before = list(without_runs.scan(b"", b"l")), without_runs.size_bytes()
    monkeypatch.setattr(without_runs, "_sweep", lambda: None)
    commit(without_runs, (b"large", None, None))
    without_runs.close()
    with closing(LmdbEngine.open(without_runs.path)) as engine:
        assert list(engine.scan(b"", b"m")) == rows and engine.size_bytes() >= before - 100_000
        done, batch = asyncio.Event(), DiskBatch()
        batch.put(b"next", b"")
        with closing(DiskWriter(engine, lambda _: done.set())) as writer:
            writer.submit(batch, 1)
            await done.wait()
        assert engine.size_bytes() < before - 4 * MIB


def test_a_row_above_the_limit_is_not_split(tmp_path):
    with closing(LmdbEngine.open(tmp_path / "data", map_bytes_max=MIB)) as engine:
        engine.may_split_rows, batch = True, DiskBatch()
        batch.put(b"large", LARGE)
        with pytest.raises(StorageFull):
            engine.commit(batch)
        assert not engine.may_have_split_rows


def test_rows_are_split_only_at_a_level_that_the_release_refuses(tmp_path):
    with DataDirectory.open_or_create(tmp_path, "cluster", "n1") as directory:
        with closing(directory.open_engine()) as engine:
            assert not engine.may_split_rows
            directory.record_level(2)
            assert engine.may_split_rows
        with closing(directory.open_engine()) as engine:
            assert engine.may_split_rows


@pytest.mark.parametrize("level", [1, 2])
def test_accepting_older_data_splits_the_rows_of_the_journal_as_a_start_does(tmp_path, monkeypatch, level):
    with DataDirectory.open_or_create(tmp_path, "cluster", "n1") as directory, closing(directory.open_engine()):
        directory.record_level(level)
    monkeypatch.setattr("kvstore.server.storage.data_directory.accept", lambda engine: engine.may_split_rows)
    assert accept_older_data(tmp_path) is (level == 2)
