"""Puts to an embedded database keep all guarantees of requests."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvstore
from kvstore.core.errors import (
    ClientClosed,
    DeadlineExceeded,
    EmptyKey,
    OutcomeUnknown,
    PreconditionFailed,
    ValueTooLarge,
)
from kvstore.embedded.channel import EmbeddedChannel
from kvstore.embedded.database import Database
from kvstore.local.process import wait_until
from kvstore.node.step.requests import Failure
from kvstore.server.runtime import NodeRuntime
from kvstore.server.storage.journal import Journal
from kvstore.wire.client_messages import encode_failure
from tests.support.client.direct_calls import until_direct


@pytest.fixture
def db(tmp_path: Path) -> Iterator[Database]:
    with kvstore.open(tmp_path / "db") as db:
        db.put("first", b"looks up the keyspace")
        yield db


class Disk:
    """Counts the fsyncs of the journal, and runs a hook of the test before each."""

    def __init__(self, journal: Journal) -> None:
        self.syncs = 0
        self.before: Callable[[], object] = lambda: None
        self._sync, journal.sync = journal.sync, self.sync

    def sync(self, descriptor: int) -> None:
        self.syncs += 1
        self.before()
        self._sync(descriptor)


@pytest.fixture
def disk(db: Database) -> Disk:
    journal = runtime_of(db).journal
    assert journal is not None
    return Disk(journal)


def runtime_of(db: Database) -> NodeRuntime:
    runtime = db.embedded.transport._runtime
    assert runtime is not None
    return runtime


def test_a_put_is_on_disk(db: Database, disk: Disk) -> None:
    version = db.put("key", b"value")
    assert disk.syncs == 1 and db.read("key").version == version
    assert db.put("key", b"next", if_version=version) > version
    with pytest.raises(PreconditionFailed):
        db.put("key", b"late", if_version=version)


def test_single_requests_are_direct_calls(db):
    until_direct(lambda: (db.put("key", b"1", ttl=60), db.increment("key"), db.read("key"), db.delete("key")))


@pytest.mark.parametrize("sync_s", [0, 0.02])
def test_a_late_answer_reaches_the_dispatcher(db, disk, monkeypatch, sync_s):
    monkeypatch.setattr("kvstore.embedded.channel.WAIT_S", 0)
    disk.before = lambda: time.sleep(sync_s)
    assert [db.increment("key") for _ in range(5)] == [1, 2, 3, 4, 5]


@pytest.mark.detects("direct-calls-keep-their-id")
def test_an_attempt_with_an_unknown_outcome_is_repeated_with_its_operation_id(db, monkeypatch):
    def with_doubt(channel, request):
        reply = exchange(channel, request).as_protobuf()
        reply.replies[0].failure.CopyFrom(encode_failure(Failure.of(OutcomeUnknown("the answer was lost"))))
        return reply

    exchange = EmbeddedChannel.exchange
    monkeypatch.setattr(EmbeddedChannel, "exchange", with_doubt)
    monkeypatch.setattr("kvstore.embedded.channel.WAIT_S", 30)
    assert db.increment("key") == 1
    assert db.write("key", b"value").receipt.repeated


def test_invalid_puts(db: Database) -> None:
    with pytest.raises(EmptyKey):
        db.put("", b"value")
    with pytest.raises(ValueTooLarge):
        db.put("key", bytes(2 << 20))
    with kvstore.timeout(0.001):
        time.sleep(0.01)
        with pytest.raises(DeadlineExceeded) as passed:
            db.put("key", b"value")
    assert "nothing was sent" in str(passed.value) and not db.exists("key")


def test_threads_share_their_fsyncs(db: Database, disk: Disk) -> None:
    disk.before = lambda: time.sleep(0.005)
    with ThreadPoolExecutor(16) as threads:
        versions = list(threads.map(lambda number: db.put(f"key:{number}", b"%d" % number), range(160)))
    assert len(set(versions)) == 160 and disk.syncs < 80
    assert db.get_many([f"key:{n}" for n in range(160)]) == {f"key:{n}": b"%d" % n for n in range(160)}


def test_a_slow_disk_delays_neither_deadlines_nor_other_requests(db: Database, disk: Disk) -> None:
    hung = threading.Event()
    disk.before = lambda: hung.wait(20)
    began = time.monotonic()
    with ThreadPoolExecutor(1) as thread:
        scanned = thread.submit(lambda: (time.sleep(0.1), list(db.scan("first"))))
        with kvstore.timeout(0.5), pytest.raises(DeadlineExceeded) as late:
            db.put("key", b"value")
        assert scanned.result()[1] == [(b"first", b"looks up the keyspace")]
    assert time.monotonic() - began < 10
    assert late.value.key == b"key"
    hung.set()
    assert wait_until(lambda: db.outcome(late.value).written, 20) and db.get("key") == b"value"


def test_a_database_that_is_closed_answers_every_put(db: Database, disk: Disk) -> None:
    reached, hung = threading.Event(), threading.Event()
    disk.before = lambda: (reached.set(), hung.wait(20))
    with ThreadPoolExecutor(2) as threads:
        put = threads.submit(db.put, "key", b"value")
        reached.wait(20)
        closing = threads.submit(db.close)
        with pytest.raises((OutcomeUnknown, ClientClosed)):
            put.result(30)
        hung.set()
        closing.result(30)
    with pytest.raises(ClientClosed):
        db.put("key", b"value")
