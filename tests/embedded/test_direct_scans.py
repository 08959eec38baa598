"""An embedded database reads the first page of a scan without a request, and returns what requests would return."""

import asyncio
import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from random import Random
from unittest.mock import patch

import pytest

import kvstore
from kvstore.core.errors import ClientClosed, Corruption, DeadlineExceeded, KvError, UnknownKeyspace
from kvstore.core.ids import Instant
from kvstore.embedded import database
from kvstore.embedded.database import EmbeddedTransport
from kvstore.storage.lmdb_engine import LmdbEngine
from tests.support.seeds import heavy_after

KEYS = [b"{%d}%02d" % divmod(number, 100) for number in range(700)]
KEYSPACES = {
    "leader": {},
    "one partition": {"partitions": 1},
    "hash tags": {"hash_tags": True},
    "multileader": {"mode": "multileader"},
    "leaderless": {"mode": "leaderless"},
}


@pytest.fixture
def db(tmp_path):
    with kvstore.open(tmp_path / "db") as db:
        yield db


@pytest.fixture
def small_flushes(monkeypatch):
    open_runtime = database.open_runtime

    def open_with_small_flushes(config, **options):
        storage = replace(config.storage, flush_rows_max=300, flush_slice_rows=100)
        return open_runtime(replace(config, storage=storage), **options)

    monkeypatch.setattr(database, "open_runtime", open_with_small_flushes)


@pytest.fixture
def direct_pages(monkeypatch):
    """The pages that were read without a request."""
    pages = []
    read_page = EmbeddedTransport.read_page

    def recorded(*arguments):
        page = read_page(*arguments)
        pages.append(page)
        return page

    monkeypatch.setattr(EmbeddedTransport, "read_page", recorded)
    return pages


def by_requests(db):
    return patch.object(db._inner._runtime.dialler, "direct_node", None)


def outcome_of(scan, **arguments):
    try:
        return list(scan(**arguments))
    except KvError as error:
        return type(error)


def let_a_minute_pass(db):
    """Advance only the wall clock, so that the node has no reason for a step."""
    clock = db.embedded.transport._runtime.clock
    read = clock.now

    def later():
        now = read()
        return Instant(now.monotonic, now.wall + 60_000)

    clock.now = later


def change_some_keys(space, random):
    first = random.randrange(len(KEYS))
    keys = KEYS[first : first + random.choice([1, 10, 400])]
    if random.random() < 0.3:
        space.delete_range(start=keys[0], end=keys[-1] + b"\0")
    else:
        space.put_many(dict.fromkeys(keys, random.randbytes(random.choice([0, 5, 500]))))


def draw_range(random):
    start, end = random.choices([*random.sample(KEYS, 8), b"", b"z" * 600], k=2)
    bounds = random.choice([{"prefix": start[: random.randrange(6)]}, {"start": start}, {"start": start, "end": end}])
    return {**bounds, "limit": random.choice([None, 1, 10, 501])}


@pytest.mark.parametrize("seed", heavy_after(1, range(12)))
@pytest.mark.parametrize("kind", KEYSPACES)
def test_both_paths_return_the_same(small_flushes, db, direct_pages, kind, seed):
    random = Random(f"{kind} {seed}")
    db.create_keyspace("rows", **KEYSPACES[kind])
    space = db.keyspace("rows")
    space.put_many(dict.fromkeys(KEYS, b"first"))

    is_leader = space.info().mode == "leader"
    # In the other modes, the removal of an expired sibling may change a record's version between two scans.
    values = (space.scan_records, {}) if is_leader else (space.scan, {"resolver": "lww"})

    for _ in range(10):
        space.put_many(dict.fromkeys(random.sample(KEYS, 30), b"expires"), ttl=random.choice([50, 7200]))
        change_some_keys(space, random)
        list(space.scan(limit=1, keys_only=True))  # gives the partitions their buffered puts
        let_a_minute_pass(db)

        for scan, options in [(space.scan, {}), (space.scan, {"keys_only": True}), values] * 2:
            arguments = draw_range(random) | options
            found = outcome_of(scan, **arguments)
            with by_requests(db):
                assert found == outcome_of(scan, **arguments), arguments
    assert bool(direct_pages) == is_leader


def test_a_value_expires_without_a_step(db, direct_pages):
    db.put("brief", b"1", ttl=50)
    assert list(db.scan()) == list(db.scan()) == [(b"brief", b"1")] and direct_pages
    let_a_minute_pass(db)
    assert list(db.scan()) == []


def test_snapshots_time_limits_drops_and_closing_are_kept(db):
    db.create_keyspace("carts")
    carts = db.keyspace("carts")
    first = carts.put("42", b"tea")
    carts.put("42", b"milk")
    assert list(carts.scan()) == [(b"42", b"milk")]
    assert list(carts.scan(as_of=first)) == [(b"42", b"tea")]

    with kvstore.timeout(0.001):
        threading.Event().wait(0.01)
        assert outcome_of(carts.scan) is DeadlineExceeded
    db.drop_keyspace("carts")
    assert outcome_of(carts.scan) is UnknownKeyspace
    assert list(db.scan()) == []
    db.close()
    assert outcome_of(db.scan) is ClientClosed


def test_a_damaged_row_is_reported(tmp_path, monkeypatch):
    with kvstore.open(tmp_path) as db:
        db.put_many({"a": b"sound", "b": b"victim"})
    scan = LmdbEngine.scan

    def damaged_scan(*arguments, **options):
        return ((key, row.replace(b"victim", b"VICTIM")) for key, row in scan(*arguments, **options))

    with kvstore.open(tmp_path) as db:
        assert len(list(db.scan())) == 2
        monkeypatch.setattr(LmdbEngine, "scan", damaged_scan)
        assert list(db.scan("a")) == [(b"a", b"sound")]
        assert outcome_of(db.scan, timeout=1) is Corruption


def test_scans_have_all_acknowledged_writes_of_another_thread(small_flushes, db, direct_pages):
    keys = KEYS[:40]
    db.put_many(dict.fromkeys(keys, b"0"))
    written = 0

    def write():
        nonlocal written
        for number in range(1, 40):
            with db.transaction() if number % 2 else db.batch() as writes:
                for key in keys:
                    writes.put(key, b"%d" % number)
            written = number

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        while not (writer.done() and direct_pages):
            least = written
            found = dict(db.scan())
            assert list(found) == keys and min(map(int, found.values())) >= least
        writer.result()


async def test_other_tasks_run_during_direct_scans(tmp_path):
    async with await kvstore.open_async(tmp_path) as db:
        for _ in range(3):
            other = asyncio.Event()
            asyncio.get_running_loop().call_soon(other.set)
            assert [row async for row in db.scan()] == [] and other.is_set()


@contextmanager
def interrupted_at_a_new_line(seen):
    """Raise KeyboardInterrupt on this thread, at the first line of the node that is not in `seen`, and add it."""

    def trace(frame, event, _):
        if not frame.f_globals["__name__"].startswith("kvstore.node."):
            return None
        line = (frame.f_code, frame.f_lineno)
        if event == "line" and line not in seen:
            seen.add(line)
            raise KeyboardInterrupt
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        with suppress(KeyboardInterrupt):
            yield
    finally:
        sys.settrace(previous)


@pytest.mark.parametrize(("call", "count"), [("get", 4), ("scan", 4), ("scan", 16)])
def test_an_interrupted_read_loses_no_write(tmp_path, call, count):
    """Four puts wait in the buffer of their group, and sixteen go to their partitions at once."""
    seen = set()
    with kvstore.open(tmp_path) as db:
        # Scans remember the deleted keys as gaps, which each later put must be cut out of.
        db.put_many(dict.fromkeys(KEYS, b""))
        db.delete_range("{")
        assert list(db.scan()) == [] and db.get(KEYS[0]) is None

        for number in itertools.count():
            prefix = b"{3}50:%04d:" % number
            rows = {prefix + b"%02d" % each: b"new" for each in range(count)}
            db.put_many(rows)

            lines = len(seen)
            with interrupted_at_a_new_line(seen):
                db.get(min(rows)) if call == "get" else list(db.scan(prefix))
            assert dict(db.scan(prefix)) == rows
            if len(seen) == lines > 0:
                break

    with kvstore.open(tmp_path) as db:
        assert len(list(db.scan())) == count * (number + 1)
