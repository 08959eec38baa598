"""The smoke test of another store: its commands translated to kvstore, and the answers that it expects."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore.client.sync.client import Client
from tests.support.outside_data import OUTSIDE_DATA

DATA = OUTSIDE_DATA / "anna_cli"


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


@pytest.mark.skipif(not DATA.exists(), reason="needs KVSTORE_TEST_DATA")
def test_the_transcript(tmp_path: Path) -> None:
    assert "in order" in json.loads((DATA / "verdicts.json").read_text())["input"]["expected"]
    expected = [line for line in (DATA / "expected").read_text().splitlines() if " : " not in line]
    with kvstore.open(tmp_path / "db") as db:
        db.create_keyspace("lww", mode="leaderless", conflicts="lww")
        db.create_keyspace("sets", mode="leaderless", conflicts="crdt:set")
        db.create_keyspace("causal", mode="leaderless")
        seen = [line for command in (DATA / "input").read_text().splitlines() for line in answers(db, command)]
    assert seen == [in_order(line) for line in expected]
