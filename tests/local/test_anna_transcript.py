"""The smoke test of another store: its commands translated to kvstore, and the answers that it expects."""

from collections.abc import Callable, Iterator
from pathlib import Path

import kvstore
from kvstore.client.sync.client import Client
from tests.support.outside_data.cases import published


def answers(db: Client, command: str) -> Iterator[str]:
    """Return the printed text; of causal values only the value, because their clocks are specific to that store."""
    verb, key, *values = command.split()
    verbs: dict[str, Callable[[], object]] = {
        "PUT": lambda: db.keyspace("lww").put(key, values[0].encode()),
        "GET": lambda: db.keyspace("lww").get(key),
        "PUT_SET": lambda: db.keyspace("sets").set(key).add(*values),
        "GET_SET": lambda: db.keyspace("sets").set(key).value(),
        "PUT_CAUSAL": lambda: db.keyspace("causal").put(key, values[0].encode()),
        "GET_CAUSAL": lambda: db.keyspace("causal").get(key),
    }
    found = verbs[verb]()
    if verb.startswith("PUT"):
        yield "Success!"
    elif isinstance(found, frozenset | set):
        yield f"{{ {' '.join(sorted(map(str, found)))} }}"
    else:
        assert isinstance(found, bytes)
        yield found.decode()


def in_order(line: str) -> str:
    """Members of sets come in any order."""
    return f"{{ {' '.join(sorted(line.strip('{ }').split()))} }}" if line.startswith("{ ") else line


def test_the_transcript(tmp_path: Path) -> None:
    commands = published("anna_cli", "tests/simple/input").read_text().splitlines()
    printed = published("anna_cli", "tests/simple/expected").read_text().splitlines()
    expected = [line for line in printed if " : " not in line]

    with kvstore.open(tmp_path / "db") as db:
        db.create_keyspace("lww", mode="leaderless", conflicts="lww")
        db.create_keyspace("sets", mode="leaderless", conflicts="crdt:set")
        db.create_keyspace("causal", mode="leaderless")
        seen = [line for command in commands for line in answers(db, command)]
    assert seen == [in_order(line) for line in expected]
