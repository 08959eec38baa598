"""What an earlier revision writes to a database, and what today's must find in it.

Each feature is a pair of functions: the first runs under the earlier revision and may return facts as JSON values; the
second runs today. The makers of fixtures start this file as a program, so it imports nothing but `kvstore`.
"""

import json
import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import kvstore

FACTS = "facts.json"
TEN_YEARS_S = 3650 * 86_400


def write_values(db: Any) -> Any:
    db.put_many({f"row:{i:03}": b"%d" % i * 20 for i in range(200)})
    db.put("changed", b"before")
    db.put("gone", b"soon")
    db.delete("gone")
    return str(db.put("changed", b"after"))


def find_values(db: Any, version: Any) -> None:
    assert list(db.scan("row:")) == [(b"row:%03d" % i, b"%d" % i * 20) for i in range(200)]
    assert db.get("changed") == b"after" and str(db.read("changed").version) == version
    assert not db.exists("gone")
    db.put("changed", b"today", if_version=version)


def write_brief(db: Any) -> Any:
    db.put("brief", b"gone", ttl=0.001)
    db.put("brief:long", b"there", ttl=TEN_YEARS_S)
    return db.read("brief:long").expires.isoformat()


def find_brief(db: Any, expires: Any) -> None:
    assert not db.exists("brief")
    assert db.read("brief:long").expires.isoformat() == expires


def write_past(db: Any) -> Any:
    db.create_keyspace("books", history_seconds=TEN_YEARS_S)
    version = db.keyspace("books").put("title", b"first")
    db.keyspace("books").put("title", b"second")
    return str(version)


def find_past(db: Any, version: Any) -> None:
    assert db.keyspace("books").get("title", as_of=version) == b"first"
    assert [one.value for one in db.keyspace("books").history("title")] == [b"second", b"first"]


def write_transactions(db: Any) -> None:
    with db.transaction() as tx:
        for i in range(10):
            tx.put(f"together:{i}", b"1")
    with db.transaction() as tx:
        for i in range(10):
            tx.put(f"together:{i}", tx.get(f"together:{i}") + b"2")


def find_transactions(db: Any, _: Any) -> None:
    with db.transaction() as tx:
        assert [value for _, value in tx.scan("together:")] == [b"12"] * 10
        tx.put("together:0", b"3")


def write_counter(db: Any) -> None:
    db.counter("visits").add(3)


def find_counter(db: Any, _: Any) -> None:
    db.counter("visits").add()
    assert db.counter("visits").value() == 4


def write_siblings(db: Any, mode: str = "leaderless") -> Any:
    db.create_keyspace(mode, mode=mode)
    space = db.keyspace(mode)
    space.put("plain", b"value")
    space.put("cart", b"milk")
    space.put("cart", b"tea")
    space.put("gone", b"soon")
    space.delete("gone")
    return str(space.read("plain").version)


def find_siblings(db: Any, version: Any, mode: str = "leaderless") -> None:
    space = db.keyspace(mode)
    assert space.get("plain") == b"value" and space.read("plain").version == kvstore.Version.parse(version)
    cart = space.read("cart")
    assert {one.value for one in cart.siblings} == {b"milk", b"tea"}
    space.put("cart", b"milk, tea", context=cart)
    assert space.get("cart") == b"milk, tea"
    assert not space.exists("gone")


def write_merging(db: Any) -> None:
    for mode in ("leaderless", "multileader"):
        db.create_keyspace(f"{mode}-crdt", mode=mode, conflicts="crdt")
        space = db.keyspace(f"{mode}-crdt")
        space.counter("visits").add(3)
        space.set("cart").add("milk", "tea")
        space.set("cart").remove("tea")
        space.map("profile")["tags"].add("admin")


def find_merging(db: Any, _: Any) -> None:
    for mode in ("leaderless", "multileader"):
        space = db.keyspace(f"{mode}-crdt")
        space.counter("visits").add()
        assert space.counter("visits").value() == 4
        assert space.set("cart").value() == {"milk"}
        assert space.map("profile").value() == {"tags": {"admin"}}


def write_changed_expiries(db: Any) -> Any:
    expiries = {}
    for mode in ("leaderless", "multileader"):
        plain, merging = db.keyspace(mode), db.keyspace(f"{mode}-crdt")
        plain.put("renewed", b"value", ttl=60)
        merging.increment("renewed", ttl=60)
        merging.increment("ended")
        merging.expire("ended", 0.001)
        for name, space in {mode: plain, f"{mode}-crdt": merging}.items():
            space.expire("renewed", TEN_YEARS_S)
            expiries[name] = space.read("renewed").expires.isoformat()
        merging.increment("renewed")
    return expiries


def find_changed_expiries(db: Any, expiries: Any) -> None:
    for mode in ("leaderless", "multileader"):
        assert db.keyspace(mode).get("renewed") == b"value"
        assert db.keyspace(f"{mode}-crdt").increment("renewed") == 3
        assert db.keyspace(f"{mode}-crdt").increment("ended") == 1
    assert {name: db.keyspace(name).read("renewed").expires.isoformat() for name in expiries} == expiries


def write_billed_counter(db: Any) -> None:
    for mode in ("leaderless", "multileader"):
        space = db.keyspace(f"{mode}-crdt")
        space.increment("billed", 5)
        billed = space.read("billed")
        space.increment("billed", 2)
        space.delete("billed", context=billed)


def find_billed_counter(db: Any, _: Any) -> None:
    for mode in ("leaderless", "multileader"):
        assert db.keyspace(f"{mode}-crdt").increment("billed") == 3


def write_function(db: Any) -> None:
    db.create_keyspace("lists", mode="leaderless", conflicts="merge:json-union@1")
    db.keyspace("lists").put("cart", b'{"milk": 1}')
    db.keyspace("lists").put("cart", b'{"tea": 2}')


def find_function(db: Any, _: Any) -> None:
    assert json.loads(db.keyspace("lists").get("cart")) == {"milk": 1, "tea": 2}


def write_session(db: Any) -> Any:
    with db.session() as session:
        session.put("session", b"mine")
        return session.token


def find_session(db: Any, token: Any) -> None:
    assert db.session(token).get("session") == b"mine"


FEATURES: dict[str, tuple[Callable[[Any], Any], Callable[[Any, Any], None]]] = {
    "values": (write_values, find_values),
    "values that expire": (write_brief, find_brief),
    "the past": (write_past, find_past),
    "transactions": (write_transactions, find_transactions),
    "a counter with a leader": (write_counter, find_counter),
    "siblings without a leader": (write_siblings, find_siblings),
    "siblings with several leaders": (
        lambda db: write_siblings(db, "multileader"),
        lambda db, facts: find_siblings(db, facts, "multileader"),
    ),
    "values that merge": (write_merging, find_merging),
    "changed expiries": (write_changed_expiries, find_changed_expiries),
    "a counter that was deleted in part": (write_billed_counter, find_billed_counter),
    "a merge function": (write_function, find_function),
    "a session": (write_session, find_session),
}


@contextmanager
def left_out(name: str) -> Iterator[None]:
    """Revisions that lack a feature raise different errors."""
    try:
        yield
    except (AttributeError, TypeError, kvstore.errors.KvError) as error:
        print(f"without {name}: {type(error).__name__}: {error}", file=sys.stderr)


def write_features(db: Any) -> str:
    """Write everything that this revision can, and return the facts as JSON."""
    facts = {}
    for name, (write, _) in FEATURES.items():
        with left_out(name):
            facts[name] = write(db)
    return json.dumps(facts)


def main(folder: Path, end: str) -> None:
    """Write the features, then stop, or die in the middle."""
    with kvstore.open(folder / "db") as db:
        (folder / FACTS).write_text(write_features(db), encoding="utf-8")
        if end == "killed":
            os.kill(os.getpid(), signal.SIGKILL)


def write_to_cluster(url: str) -> None:
    """Write the features, and print their facts."""
    with kvstore.Client(f"{url}?zone=z1", timeout=60) as db:
        print(write_features(db))


if __name__ == "__main__":
    if sys.argv[1].startswith("kv://"):
        write_to_cluster(sys.argv[1])
    else:
        main(Path(sys.argv[1]), sys.argv[2])
