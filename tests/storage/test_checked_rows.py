"""Key checksums: what the engine notices, and how the rows of an earlier format level get them."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from random import Random

import lmdb
import pytest

from kvstore.core.errors import Corruption, StorageFull
from kvstore.server.storage.damage import audit_all
from kvstore.storage.checksummed import with_checksum
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import DATA_FILE, LmdbEngine
from kvstore.storage.lmdb_engine.key_checksums import SUMMARY_KEY
from kvstore.storage.lmdb_engine.pages import page_problems
from kvstore.storage.memory_engine import MemoryEngine
from tests.support.seeds import heavy_after

ROWS = {b"vkey%04d" % number: with_checksum(b"value%04d" % number) for number in range(1, 5_000, 2)}


def commit(engine, *operations):
    batch = DiskBatch()
    batch.operations += operations
    engine.commit(batch)


def fill(engine):
    commit(engine, *((key, value, None) for key, value in ROWS.items()))


@pytest.fixture
def engine(tmp_path):
    with closing(LmdbEngine.open(tmp_path)) as opened:
        opened.add_key_checksums()
        fill(opened)
        yield opened


def overwrite(engine, old, new):
    with (engine.path / DATA_FILE).open("r+b") as file:
        content = file.read()
        assert old in content
        file.seek(0)
        file.write(content.replace(old, new))


USES = {
    "get the false key": lambda engine: engine.get(b"vkey0110"),
    "get the true key": lambda engine: engine.get(b"vkey0111"),
    "scan": lambda engine: list(engine.scan(b"vkey0111", b"w")),
    "scan backward": lambda engine: list(engine.scan(b"vkey0111", b"w", reverse=True)),
    "put the false key": lambda engine: commit(engine, (b"vkey0110", b"new", None)),
    "put the true key": lambda engine: commit(engine, (b"vkey0111", b"new", None)),
    "delete the false key": lambda engine: commit(engine, (b"vkey0110", None, None)),
    "delete the true key": lambda engine: commit(engine, (b"vkey0111", None, None)),
    "delete a range": lambda engine: commit(engine, (b"vkey0111", None, b"w")),
    "audit": audit_all,
}


@pytest.mark.parametrize("use", USES)
@pytest.mark.detects("absence-is-checked", "new-rows-are-in-place")
def test_every_use_of_a_damaged_key_is_refused_and_so_are_later_writes(engine, use):
    overwrite(engine, b"vkey0111", b"vkey0110")
    with pytest.raises(Corruption, match="fails its checksum"):
        USES[use](engine)
    with pytest.raises(Corruption, match="the data file is damaged"):
        commit(engine, (b"elsewhere", b"value", None))


def test_a_damaged_value_is_left_to_its_reader_and_can_be_replaced(engine):
    overwrite(engine, b"value0111", b"value0110")
    assert engine.get(b"vkey0111").endswith(b"value0110")
    assert engine.get(b"vkey0110") is None

    commit(engine, (b"vkey0111", ROWS[b"vkey0111"], None))
    audit_all(engine)
    assert dict(engine.scan(b"v", b"w")) == ROWS


def test_a_file_without_its_summary_is_not_taken_for_an_older_one(engine):
    engine.close()
    with lmdb.open(str(engine.path)) as environment, environment.begin(write=True) as transaction:
        assert transaction.delete(SUMMARY_KEY)
    with pytest.raises(Corruption, match="summary is missing"):
        LmdbEngine.open(engine.path)


def test_old_rows_get_checksums_across_restarts_but_not_on_a_full_disk(tmp_path):
    with closing(LmdbEngine.open(tmp_path)) as engine:
        fill(engine)
        engine.map_bytes_max = engine.size_bytes()
        with pytest.raises(StorageFull):
            engine.add_key_checksums()
    with lmdb.open(str(tmp_path)) as environment, environment.begin() as transaction:
        assert dict(transaction.cursor()) == ROWS, "an older version can still read the file"

    for has_rows_left in True, True, False:
        with closing(LmdbEngine.open(tmp_path)) as engine:
            engine.may_add_key_checksums = True
            engine.add_key_checksums()
            assert engine.needs_key_checksums == has_rows_left
            assert dict(engine.scan(b"", b"w")) == ROWS
            audit_all(engine)


@pytest.mark.parametrize("count", [1, 250])
def test_values_that_shrink_within_a_commit_are_no_damage(engine, count):
    commit(engine, *((b"large%d" % number, bytes(size), None) for number in range(count) for size in (9_000, 5_000)))
    assert page_problems(engine.path / DATA_FILE) == []


@pytest.mark.parametrize("seed", heavy_after(1, range(10)))
def test_audits_and_reads_beside_a_writer_find_no_damage_in_an_intact_file(tmp_path, seed):
    """The tree has three levels, the map grows, and the rows get their checksums meanwhile."""
    rng = Random(seed)
    model = MemoryEngine()

    def key_of(number):
        return b"vkey%04d" % number + bytes(200)

    def draw_operation():
        number = rng.randrange(3_000)
        if rng.random() < 0.01:
            return key_of(number), None, key_of(number + rng.randrange(100))
        return key_of(number), rng.choice((None, b"", rng.randbytes(50), rng.randbytes(5_000))), None

    def write():
        for turn in range(60):
            operations = [draw_operation() for _ in range(rng.choice((1, 300)))]
            commit(engine, *operations)
            commit(model, *operations)
            if turn % 10 == 9:
                engine.add_key_checksums()

    with closing(LmdbEngine.open(tmp_path, map_bytes_start=1 << 16)) as engine, ThreadPoolExecutor(1) as writer:
        written = writer.submit(write)
        while not wait([written], timeout=0.001).done:
            with engine.reading_lock:
                engine.audit(100, 1 << 20)
                engine.get(key_of(1_500))
        written.result()

        audit_all(engine)
        assert list(engine.scan(b"v", b"w")) == list(model.scan(b"v", b"w"))
        assert page_problems(tmp_path / DATA_FILE) == []
