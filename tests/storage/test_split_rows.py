"""Large rows in a data file that cannot grow, and whose free pages are scattered."""

import os
from contextlib import closing

import pytest

from kvstore.core.errors import StorageFull
from kvstore.server.storage.data_directory import DataDirectory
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
