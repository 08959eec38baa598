"""An embedded database reads single keys without its event loop, and returns what a request would return."""

import asyncio
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore.client.values import codecs
from kvstore.core.errors import ClientClosed, DeadlineExceeded, EmptyKey, UnknownKeyspace
from kvstore.core.ids import PartitionId
from kvstore.embedded.database import Database, EmbeddedTransport
from kvstore.node.config import StorageConfig


@pytest.fixture
def db(tmp_path: Path) -> Iterator[Database]:
    with kvstore.open(tmp_path / "db") as db:
        db.put("key", b"value")
        db.get("key")  # the first read looks up the keyspace
        yield db


@pytest.fixture
def requests(db: Database, monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Everything that the application's thread gives to the event loop from now on."""
    made: list[object] = []
    run = db._thread.run_direct

    def counted(work: Any) -> Any:
        made.append(work)
        return run(work)

    monkeypatch.setattr(db._thread, "run_direct", counted)
    return made


def test_a_read_needs_no_request(db: Database, requests: list[object]) -> None:
    assert (db.get("key"), db.get("none"), db.get("none", b"?")) == (b"value", None, b"?")
    with pytest.raises(EmptyKey):
        db.get("")
    assert len(requests) == 1, "only the error came from a request"


def test_options_and_time_limits_are_kept(db: Database, requests: list[object]) -> None:
    assert db.get("key", consistency="leader") == db.get("key", timeout=5) == b"value"
    with kvstore.timeout(5):
        assert db.get("key") == b"value"
    with kvstore.timeout(0.001):
        threading.Event().wait(0.01)
        with pytest.raises(DeadlineExceeded):
            db.get("key")
    assert len(requests) == 4


def test_spaces_have_their_prefix_and_codec(db: Database, requests: list[object]) -> None:
    space = db.space("user:", codec=codecs.json)
    space.put("1", None)
    for _ in range(2):
        assert space.get("1", {"a": "default"}) is None
    assert db.get("user:1") == b"null" and len(requests) == 2


def test_a_value_that_may_have_expired_is_requested(db: Database, requests: list[object]) -> None:
    db.put("brief", b"1", ttl=0.05)
    assert db.get("brief") == b"1"
    threading.Event().wait(0.1)
    assert db.get("brief") is None
    assert len(requests) == 3


def test_the_keyspace_may_be_dropped_and_the_database_closed(db: Database) -> None:
    db.create_keyspace("carts")
    carts = db.keyspace("carts")
    carts.put("42", b"tea")
    assert carts.get("42") == carts.get("42") == b"tea"
    db.drop_keyspace("carts")
    with pytest.raises(UnknownKeyspace):
        carts.get("42")
    db.close()
    with pytest.raises(ClientClosed):
        db.get("key")


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_cannot_read(db: Database) -> None:
    child = os.fork()
    if not child:
        try:
            db.get("key")
        except ClientClosed:
            os._exit(0)
        os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert db.get("key") == b"value"


async def test_other_tasks_run_during_direct_reads(tmp_path: Path) -> None:
    async with await kvstore.open_async(tmp_path / "db") as db:
        await db.put("key", b"value")

        async def read_forever() -> None:
            while True:
                assert await db.get("key") == b"value"

        with pytest.raises(TimeoutError):
            await asyncio.wait_for(read_forever(), 0.05)


def test_reads_never_go_back_while_values_move_to_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two threads read what a third one writes, through many flushes; some reads wait for steps of the node."""
    small = StorageConfig(flush_rows_max=20, flush_slice_rows=5, flush_interval_ms=5, journal_bytes=64 << 10)
    create = EmbeddedTransport.__init__

    def with_small_flushes(link: EmbeddedTransport, *arguments: Any, **options: Any) -> None:
        create(link, *arguments, **options)
        object.__setattr__(link._config, "storage", small)

    monkeypatch.setattr(EmbeddedTransport, "__init__", with_small_flushes)
    direct, wrong = [0], list[str]()
    read_key = EmbeddedTransport.read_key

    def counted(link: EmbeddedTransport, partition_id: PartitionId, key: bytes) -> bytes | None:
        value = read_key(link, partition_id, key)
        direct[0] += 1
        return value

    monkeypatch.setattr(EmbeddedTransport, "read_key", counted)
    with kvstore.open(tmp_path / "db") as db:
        keys, written = [f"k{i}" for i in range(10)], [0]
        db.put_many(dict.fromkeys(keys, b"0"))

        def read(key: str) -> None:
            while written[0] < 100:
                least = written[0]
                found = int(db.get(key) or -1)
                if found < least:
                    wrong.append(f"{key}: {found} after {least}")

        readers = [threading.Thread(target=read, args=(key,)) for key in keys[:2]]
        for reader in readers:
            reader.start()
        for number in range(1, 101):
            db.put_many(dict.fromkeys(keys, b"%d" % number))
            written[0] = number
        for reader in readers:
            reader.join()
    assert wrong == [] and direct[0] > 50
