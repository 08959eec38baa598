"""Usual mistakes in a first program: their messages and tracebacks."""

import asyncio
import pickle
import socket
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

import kvstore
from kvstore.client.api.client import AsyncClient
from kvstore.client.sync.client import Client
from kvstore.core.errors import CodecError, ConfigError, InvalidRequest, KvError, NotConnected
from kvstore.testing import SimCluster
from tests.support.client.fake_cluster import FakeCluster


@pytest.fixture
def db() -> Iterator[Client]:
    cluster = FakeCluster()
    with Client(cluster.url, timeout=60, link=cluster.link) as db:
        yield db


@pytest.fixture
def closed_port() -> Iterator[int]:
    """A port that is reserved for this test, and on which nothing listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


# ── no cluster ────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("first", [kvstore.connect, lambda url: Client(url, timeout=0.3).get("a")])
def test_without_a_cluster_the_error_gives_advice(first: Callable[[str], Any], closed_port: int) -> None:
    with pytest.raises(NotConnected) as caught:
        first(f"kv://127.0.0.1:{closed_port}")
    assert str(caught.value) == (
        f"no node could be reached (127.0.0.1:{closed_port}: connection refused); nothing was sent. Check that the "
        "cluster runs and has this address (kv://HOST:PORT, given in the call or in KVSTORE_URL); `kvstore local up` "
        "starts one on this machine"
    )
    assert "During handling" not in "".join(traceback.format_exception(caught.value))


# ── tracebacks ────────────────────────────────────────────────────────────────────────────────────────────────────────

MISTAKES: list[tuple[Callable[[Client], Any], type[KvError], str]] = [
    (lambda db: db.get("a", consistency="folower"), InvalidRequest, "linearizable, leader, follower"),
    (lambda db: db.put("a", "text"), InvalidRequest, "a value must be bytes, got str"),
    (lambda db: db.space(codec=kvstore.codecs.json).put("a", object()), CodecError, "cannot be stored as json"),
    (lambda db: db.space(codec="json"), InvalidRequest, "codec must be one of kvstore.codecs"),
    (lambda db: list(db.scan(limit="5")), InvalidRequest, "limit must be a whole number"),  # type: ignore[arg-type]
    (lambda db: kvstore.connect(7401), ConfigError, "kv://HOST:PORT or by its name, got 7401"),  # type: ignore[arg-type]
    (lambda db: kvstore.open("kv://node"), InvalidRequest, "kvstore.connect connects to a cluster"),
    (lambda db: Client(acks="al", link=FakeCluster().link), InvalidRequest, "majority, all, leader"),
]


@pytest.mark.parametrize(("mistake", "kind", "words"), MISTAKES)
def test_a_traceback_shows_the_call_and_the_message(
    mistake: Callable[[Client], Any], kind: type[KvError], words: str, db: Client
) -> None:
    with pytest.raises(kind, match=words) as caught:
        mistake(db)
    shown = traceback.extract_tb(caught.value.__traceback__)[2:]  # without this function and the lambda
    assert len(shown) <= 3, "the method of the client, and where it hands the call over"
    assert len("".join(traceback.format_exception(caught.value)).split("Traceback")) == 2, "one error, not a chain"


def test_a_value_that_cannot_be_stored_is_refused_before_connecting(closed_port: int) -> None:
    with (
        Client(f"kv://127.0.0.1:{closed_port}", timeout=60) as db,
        pytest.raises(InvalidRequest, match="must be bytes"),
    ):
        db.put("a", "text")  # type: ignore[arg-type]


# ── one client in two event loops ─────────────────────────────────────────────────────────────────────────────────────


async def first_of(stream: Any) -> Any:
    async for each in stream:
        return each


async def entered(block: Any) -> None:
    async with block:
        pass


ELSEWHERE: dict[str, Callable[[AsyncClient, dict[str, Any]], Awaitable[Any]]] = {
    "get": lambda db, _: db.get("a"),
    "put": lambda db, _: db.put("a", b"1"),
    "delete": lambda db, _: db.delete("a"),
    "put_many": lambda db, _: db.put_many({"a": b"1"}),
    "scan": lambda db, _: first_of(db.scan()),
    "status": lambda db, _: db.status(),
    "watch": lambda db, _: entered(db.watch()),
    "lock": lambda db, _: entered(db.lock("other")),
    "transaction": lambda db, _: db.run_transaction(lambda tx: tx.get("a")),
    "held lock": lambda db, held: held["lock"].release(),
    "held transaction": lambda db, held: held["transaction"].rollback(),
    "held scan": lambda db, held: held["scan"].chunk(),
    "close": lambda db, _: db.close(),
}


@pytest.mark.parametrize("name", ELSEWHERE)
def test_a_client_in_a_second_event_loop(name: str) -> None:
    cluster, held = FakeCluster(), dict[str, Any]()
    db = AsyncClient(cluster.url, timeout=60, link=cluster.link)

    async def begin() -> None:
        await db.put("a", b"1")  # from now on `get` and `put` need no new route
        await db.get("a")
        await db.delete("a")
        held["lock"], held["transaction"] = db.lock("mine"), db.transaction()
        held["scan"] = db._view.open_scan(db._view.range_of("", "", "", None, False), db._view.options)
        await held["lock"].acquire()

    async def go_on() -> None:
        await ELSEWHERE[name](db, held)

    asyncio.run(begin())
    with pytest.raises(RuntimeError, match="a client belongs to the event loop that used it first: create another"):
        asyncio.run(go_on())


def test_a_client_explains_why_it_cannot_be_pickled(tmp_path):
    url = "kv://127.0.0.1:1"
    with kvstore.open(tmp_path / "data") as embedded, closing(kvstore.Client(url)) as db:
        for each in (db, db.keyspace("carts"), kvstore.AsyncClient(url), embedded):
            with pytest.raises(TypeError, match="connect there"):
                pickle.dumps(each)


@pytest.mark.parametrize("mode", ["leader", "multileader"])
def test_one_key_is_no_list_of_its_characters(mode):
    with SimCluster(1, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        with db.transaction() as tx:
            reads = [db.get_many, db.read_many, tx.get_many]
            if mode == "leader":
                reads.append(db.documents("users/", dict).get_many)
            for read in reads:
                with pytest.raises(InvalidRequest, match="list of keys"):
                    read("user:1")
