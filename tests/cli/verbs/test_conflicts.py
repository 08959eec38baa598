"""Lost values on the command line: listed, shown, counted, and put back."""

import json
from collections.abc import Iterator

import pytest

from kvstore.client.sync.client import Client
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.fake_shell import ShellDriver
from tests.support.cli.leaderless import leaderless_line
from tests.support.client.fake_leaderless import FakeLeaderlessCluster
from tests.support.client.lost_values import lost

Line = tuple[CommandLine, Client, FakeLeaderlessCluster]


@pytest.fixture
def line() -> Iterator[Line]:
    with leaderless_line() as made:
        made[2].lost = [lost(2, b"cart:1", None), lost(1)]
        yield made


def test_the_table_shows_lost_and_winning_values(line: Line) -> None:
    run = line[0]("conflicts", "list", is_terminal=True)
    head, first, second, *_ = run.text.splitlines()
    assert head.split() == ["id", "key", "lost", "lost", "to", "reason", "dropped"]
    assert first.split()[:5] == ["7f3a-2", "cart:1", "-", "new", "lww"]
    assert second.split()[:5] == ["7f3a-1", "user:1", "old", "new", "lww"]
    nothing = line[0]("conflicts", "list", "nobody:", is_terminal=True).text
    assert nothing == "(no lost values; scan --siblings lists the keys that are in conflict now)\n"
    run = line[0]("conflicts", "list", "--limit", "1", "-o", "jsonl")
    assert run.err == "there are more than 1 lost values; --limit all shows all\n"
    assert json.loads(run.text) == {
        "id": "7f3a-2", "key": "cart:1", "lost": None, "winner": "new", "reason": "lww",
        "dropped": "2023-11-14T22:13:20.002Z", "written": "2023-11-14T22:13:15.000Z",
        "winner_written": "2023-11-14T22:13:16.000Z", "partition": 2, "node": "n3",
    }  # fmt: skip


def test_one_is_shown_with_both_versions(line: Line) -> None:
    run = line[0]("conflicts", "show", "7f3a-1", "-o", "table")
    assert run.text.splitlines()[0] == "key      user:1"
    assert "lost     old   (written " in run.text and "lost to  new   (written " in run.text
    assert "reason   a concurrent write was newer\n" in run.text
    assert run.text.rstrip().endswith("by n3, partition p02 of default")
    document = json.loads(line[0]("conflicts", "show", "7f3a-1", "-o", "json").text)
    assert document["lost"] == {"value": "old", "written": "2023-11-14T22:13:15.000Z"}
    assert "lost     a delete" in line[0]("conflicts", "show", "7f3a-2", "-o", "table").text
    line[2].lost[1].ClearField("winner")
    assert "lost to  -\n" in line[0]("conflicts", "show", "7f3a-1", "-o", "table").text
    assert line[0]("conflicts", "show", "7f3a-3").code == 3
    assert line[0]("conflicts", "show", "nonsense").code == 2


def test_a_restored_value_is_there_again_and_a_restored_delete_deletes(line: Line) -> None:
    kvstore, db, _ = line
    db.put("user:1", b"new")
    db.put("cart:1", b"new")
    run = kvstore("conflicts", "restore", "7f3a-1", is_terminal=True)
    assert run.code == 0 and run.text.startswith("OK  user:1 is old") and db.get("user:1") == b"old"
    run = kvstore("conflicts", "restore", "7f3a-2", is_terminal=True)
    assert run.text.startswith("OK  cart:1 is deleted") and db.get("cart:1") is None


def test_lost_values_are_counted_and_an_unreachable_node_is_named(line: Line) -> None:
    kvstore, _, cluster = line
    shown = "2 lost values\n  2 lww: a concurrent write was newer\n"
    assert kvstore("conflicts", "count", "-o", "table").text == shown
    assert kvstore("conflicts", "count", "user:").text == "1\n"
    cluster.silent = ["n2"]
    for verb in ("count", "list"):
        run = kvstore("conflicts", verb)
        assert run.code == 5 and run.err == "! n2 did not answer: values that only this node has recorded are missing\n"
    assert json.loads(kvstore("conflicts", "count", "-o", "json").text)["complete"] is False


def test_in_the_shell(line: Line) -> None:
    shell = ShellDriver(line[0], is_terminal=True)
    assert "7f3a-1" in shell.run_line("conflicts list user:")
    assert shell.run_line("CONFLICTS COUNT").startswith("2 lost values\n")


def test_scan_lists_the_keys_that_are_in_conflict(line: Line) -> None:
    kvstore, db, _ = line
    assert kvstore("scan", "--siblings", is_terminal=True).text == "(no keys with siblings)\n"
    for number, key in enumerate("abbcddd"):
        db.put(key, b"%d" % number)

    run = kvstore("scan", "--siblings", "-o", "csv")
    assert (run.text.split(), run.err, run.code) == (["key,siblings,escaped", "b,2,", "d,3,"], "", 0)
    run = kvstore("scan", "--siblings", "--keys", "--limit", "1", "-o", "csv")
    assert run.text.split() == ["key,escaped", "b,"] and "--after b" in run.err
    assert "scan --siblings" in kvstore("conflicts", "--help").text
