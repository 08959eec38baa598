"""The verbs that edit a key, on a real node."""

import json

import pytest

import kvstore
from kvstore.data_model.typed_values import MAGIC
from tests.support.cli.fake_shell import ShellDriver
from tests.support.cli.real_client import command_line_on


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        yield db


@pytest.fixture
def line(db):
    return command_line_on(db)


def test_numbers_appends_and_expiry(line, db):
    assert [line("increment", "n", *amount).text for amount in ((), ("-3",), ("0.5",))] == ["1\n", "-2\n", "-1.5\n"]
    assert line("append", "n", "x").text == "5\n" and line("increment", "n").code == 2
    assert line("expire", "n", "1h").code == 0 and db.read("n").expires is not None
    assert line("expire", "n", "2h", "--only", "earlier").code == 4 and line("expire", "none", "60").code == 3
    assert line("expire", "n").code == line("expire", "n", "--at", "soon").code == 2
    assert line("persist", "n").code == 0 and db.read("n").expires is None
    assert line("increment", "h", "--field", "a", "--ttl", "1m").text == "1\n" and db.read("h").expires is not None
    assert line("pop", "n").text == "-1.5x\n" and line("pop", "n").code == 3


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_expiry_and_increments_in_the_other_modes(line, db, mode):
    db.create_keyspace(mode, mode=mode, conflicts="crdt", partitions=1)
    counters = db.keyspace(mode)
    assert [line("increment", "n", "2", "--ttl", "1h", "-k", mode).text for _ in range(2)] == ["2\n", "4\n"]
    assert line("expire", "n", "2h", "--only", "earlier", "-k", mode).code == 4
    assert line("persist", "n", "-k", mode).code == 0 and counters.read("n").expires is None
    assert line("expire", "n", "1h", "-k", mode).code == 0 and counters.read("n").expires is not None


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_put_in_the_shell_replaces_the_displayed_value_after_a_new_expiry(line, db, mode):
    db.create_keyspace(f"{mode}-roles", mode=mode, partitions=1)
    roles = db.keyspace(f"{mode}-roles")
    shell = ShellDriver(line)
    for command in (f"use {mode}-roles", "put ann admin", "expire ann 1h", "persist ann", "put ann guest"):
        shell.run_line(command)
    assert roles.get("ann") == b"guest"

    roles["ann"] = b"unseen"
    for command in ("expire ann 1h", "put ann owner"):
        shell.run_line(command)
    assert [each.value for each in roles.read("ann").siblings] == [b"unseen", b"owner"]


def test_hashes_and_sets_also_in_a_transaction(line):
    assert line("hash", "user", "set", "name", "Ada", "city", "London").text == "2\n"
    assert line("hash", "user", "set", "name").code == line("members", "user", "add", "x").code == 2
    commands = b"hash user remove city\nincrement user --field visits\nmembers online add b a\n"
    assert line("txn", stdin=commands).code == 0
    assert line("hash", "user").text == "name\tAda\nvisits\t1\n" and line("members", "online").text == "a\nb\n"
    assert json.loads(line("get", "user").text) == {"name": "Ada", "visits": "1"}
    assert line("members", "online", "REMOVE", "a", "b").text == "2\n" and line("members", "online").code == 3


def test_export_and_import_keep_the_types(line, db):
    db.hash("x:hash").update({b"\xff": b"\xfe"})
    db.members("x:set").add("a")
    db.put("x:string", MAGIC + b"h")
    exported = line("export", "x:").out
    assert db.delete_range("x:") == 3 and line("import", "-", stdin=exported).code == 0
    assert (db.hash("x:hash").value(), db.members("x:set").value()) == ({b"\xff": b"\xfe"}, {b"a"})
    assert db.get("x:string") == MAGIC + b"h"
