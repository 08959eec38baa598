"""The threads that load pages, on a real engine. A read of a key with `cold` faults, and waits for the test."""

import threading
from collections import Counter
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import LmdbEngine, page_loader
from kvstore.storage.prefetch import Keys, Span

COLD = Keys.under(b"cold", [b"%d" % number for number in range(500)])


class Disk:
    def __init__(self, engine, monkeypatch):
        self.engine = engine
        self.loader = engine.prefetcher
        self.answers = threading.Event()
        self.read = []
        self._faults = Counter()
        self._done = threading.Semaphore(0)
        self._begin = self.loader._begin
        monkeypatch.setattr(page_loader, "major_faults", lambda: self._faults[threading.get_ident()])
        monkeypatch.setattr(page_loader, "COLD_S", 1_000)
        self.loader._begin = self._transaction
        self.loader.update()
        self.loader.on_done = self._done.release

    @contextmanager
    def _transaction(self):
        with self._begin() as transaction:
            yield SimpleNamespace(cursor=transaction.cursor, get=lambda key: self._get(transaction, bytes(key)))

    def _get(self, transaction, key):
        self.read.append(key)
        if key.startswith(b"cold"):
            self._faults[threading.get_ident()] += 1
            if key != b"cold0":
                self.answers.wait()
        return transaction.get(key)

    def wait(self, load):
        while not load.is_done:
            assert self._done.acquire(timeout=60)

    def put(self, rows):
        batch = DiskBatch()
        batch.put_all(list(rows), list(rows.values()))
        self.engine.commit(batch)


@pytest.fixture
def disk(tmp_path, monkeypatch):
    with closing(LmdbEngine.open(tmp_path / "data", map_bytes_start=1 << 20)) as engine:
        disk = Disk(engine, monkeypatch)
        yield disk
        disk.answers.set()


def test_warm_rows_cost_a_sample_and_no_thread(disk):
    assert disk.loader.load([Keys.under(b"warm", COLD.keys)]) is None
    assert len(disk.read) == 4
    assert not disk.loader._threads


def test_warm_rows_pass_loads_that_wait_for_the_disk(disk):
    waiting = [disk.loader.load([COLD], is_background=number % 2) for number in range(40)]
    disk.wait(disk.loader.load([Keys.under(b"warm", COLD.keys)]))
    assert not any(load.is_done for load in waiting)
    for load in waiting[1:]:
        load.is_cancelled = True
    disk.answers.set()
    disk.wait(waiting[0])
    assert set(COLD.to_rows(COLD.keys)) <= set(disk.read)


@pytest.mark.parametrize(("faults", "stays_cold"), [(1, False), (20, True)])
def test_the_engine_turns_warm_again_if_faults_are_rare(disk, faults, stays_cold):
    disk.answers.set()
    warm = Keys.under(b"warm", COLD.keys)
    disk.wait(disk.loader.load([Keys.under(b"cold", COLD.keys[:faults]), *[warm] * 4]))
    assert (disk.loader.load([warm]) is not None) == stays_cold


def test_a_span_loads_the_rows_that_it_refers_to_and_the_last_page_of_a_large_value(disk):
    disk.put({b"index1": b"a", b"index2": b"b", b"index3": b"c", b"a": bytes(8_191) + b"!"})
    span = Span(b"index", b"j", rows_max=2, refers_to=lambda _, value: [value])
    disk.wait(disk.loader.load([Keys.under(b"cold", [b"0"]), span]))
    assert set(disk.read) == {b"cold0", b"a", b"!", b"b"}


def test_a_row_refers_to_others_by_its_value_without_the_key_checksum(disk):
    disk.engine.add_key_checksums()
    disk.put({b"index": b"a", b"a": b""})
    disk.wait(disk.loader.load([Keys.under(b"cold", [b"0"]), Span(b"index", b"j", refers_to=lambda _, row: [row])]))
    assert set(disk.read) == {b"cold0", b"a"}


def test_a_row_counts_as_the_rows_that_it_refers_to_and_those_may_refer_to_others(disk):
    disk.put({b"index1": b"ab", b"index2": b"c", b"a": b"x", b"b": b"y", b"c": b"z"})

    def letters(_, row):
        return [Span.of_row(bytes([letter]), lambda _, row: [row]) for letter in row]

    disk.wait(disk.loader.load([Keys.under(b"cold", [b"0"]), Span(b"index", b"j", rows_max=2, refers_to=letters)]))
    assert set(disk.read) == {b"cold0", b"a", b"b", b"x", b"y"}


def test_the_rows_that_a_span_refers_to_are_read_once_and_up_to_its_size(disk, monkeypatch):
    monkeypatch.setattr(page_loader, "THREADS", 1)
    monkeypatch.setattr(page_loader, "SECOND_PASS_S", 1_000)
    large = {b"large%02d" % number: bytes(1_000) for number in range(50)}
    disk.put(large | {b"index%03d" % number: b"large%02d" % (number // 3) for number in range(150)})
    span = Span(b"index", b"j", bytes_max=5_000, refers_to=lambda _, value: [value])
    disk.wait(disk.loader.load([Keys.under(b"cold", [b"0"]), span]))
    assert [key for key in disk.read if key in large] == list(large)[:5]


def test_loads_survive_invalid_keys_growth_and_compaction(disk):
    disk.answers.set()
    loads = [disk.loader.load([COLD, Keys.under(b"", [b""])])]
    for number in range(5):
        loads += [disk.loader.load([Span(b"a", b"z"), COLD]) for _ in range(4)]
        disk.put({b"large": bytes(1 << 19 + number)})
    disk.engine.write_compact_copy()
    loads.append(disk.loader.load([COLD]))
    disk.engine.switch_to_copy()
    for load in [*loads, disk.loader.load([Keys.under(b"", [b"after"])])]:
        disk.wait(load)
    assert b"after" in disk.read


def test_no_sample_is_read_while_the_map_moves(disk):
    with disk.loader.paused():
        assert disk.loader.load([Keys.under(b"warm", COLD.keys)]) is None
    assert not disk.read


def test_the_map_does_not_move_while_a_sample_is_read(disk, monkeypatch):
    def pause():
        with disk.loader.paused():
            disk.read.append("moved")

    def read(transaction, key):
        mover.start()
        mover.join(0.05)
        disk.read.append(key)

    mover = threading.Thread(target=pause)
    monkeypatch.setattr(disk, "_get", read)
    disk.loader.load([Keys.under(b"warm", [b""])])
    mover.join()
    assert disk.read == [b"warm", "moved"]


def test_a_forgotten_load_is_cancelled(disk):
    assert not disk.loader.is_loaded(disk, [COLD])
    load = disk.loader._loads[disk]
    disk.loader.forget(disk)
    assert load.is_cancelled
