"""Keys of a leaderless keyspace on the command line: siblings shown and resolved, contexts, levels."""

import json
from collections.abc import Iterator

import pytest

from kvstore.client.sync.client import Client
from kvstore.testing import SimCluster
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.fake_shell import ShellDriver
from tests.support.cli.leaderless import leaderless_line
from tests.support.cli.real_client import command_line_on
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.fake_leaderless import FakeLeaderlessCluster

Line = tuple[CommandLine, Client, FakeLeaderlessCluster]


@pytest.fixture
def line() -> Iterator[Line]:
    with leaderless_line() as made:
        _, db, _ = made
        db.put("cart:42", b'{"milk": 1}')
        db.put("cart:42", b'{"tea": 2}')
        db.put("user:1", b"Ada")
        yield made


def test_get_shows_siblings_on_a_terminal(line: Line) -> None:
    run = line[0]("get", "cart:42", is_terminal=True)
    shown = run.text.splitlines()
    assert run.code == 4
    assert shown[0] == "! cart:42 has 2 siblings"
    assert shown[1].split() == ["#", "value", "written", "dot"]
    assert shown[2].startswith('1  {"milk": 1}') and shown[3].startswith('2  {"tea": 2}')
    assert shown[4].startswith("1 and 2 are concurrent. The key's vector clock is {")
    assert shown[5] == "put cart:42 VALUE --replace"
    assert shown[6] == "resolve cart:42 --pick N | --value V | --merge NAME"


def test_get_in_json_has_them_all_with_their_versions(line: Line) -> None:
    run = line[0]("get", "cart:42", "-o", "json")
    document = json.loads(run.text)
    assert run.code == 4 and document["key"] == "cart:42"
    assert [one["value"] for one in document["siblings"]] == ['{"milk": 1}', '{"tea": 2}']
    put = line[0]("put", "cart:42", "both", "--context", document["version"])
    assert put.code == 0 and line[0]("get", "cart:42").text == "both\n"


@pytest.mark.parametrize("words", [["get", "cart:42"], ["get", "cart:42", "--raw"], ["get", "cart:42", "-o", "csv"]])
def test_a_pipe_gets_one_value_or_none(line: Line, words: list[str]) -> None:
    run = line[0](*words)
    assert (run.code, run.out) == (4, b"")
    assert run.err.startswith("error: cart:42 has 2 siblings\n") and "resolve KEY" in run.err


def test_get_of_several_keys_continues_after_siblings(line: Line) -> None:
    run = line[0]("get", "user:1", "cart:42", "nobody")
    assert run.code == 4 and run.text == "user:1\tAda\ncart:42\t\nnobody\t\n"
    assert run.err == "! cart:42 has 2 siblings\n"
    run = line[0]("get", "user:1", "cart:42", "--meta")
    assert run.code == 4 and [len(row.split("\t")) for row in run.text.splitlines()] == [4, 4]
    assert line[0]("get", "user:1", "nobody").code == 0


def test_siblings_and_resolve(line: Line) -> None:
    kvstore, db, _ = line
    assert kvstore("siblings", "cart:42", is_terminal=True).text.splitlines()[1].startswith('1  {"milk": 1}')
    assert kvstore("siblings", "nobody").code == 3
    assert kvstore("resolve", "cart:42").code == 2
    assert kvstore("resolve", "cart:42", "--pick", "3").err.startswith("error: there is no sibling 3: cart:42 has 2")
    assert "cannot be used together" in kvstore("resolve", "cart:42", "--pick", "1", "--value", "x").err
    run = kvstore("resolve", "cart:42", "--pick", "2", is_terminal=True)
    assert run.code == 0 and run.text.startswith('OK  {"tea": 2}') and db.get("cart:42") == b'{"tea": 2}'
    db.put("cart:42", b"again")
    assert kvstore("resolve", "cart:42", "--value", "-", stdin=b"from a pipe").code == 0
    assert db.get("cart:42") == b"from a pipe"


def test_resolving_with_a_merge_function(line: Line) -> None:
    kvstore, db, _ = line
    run = kvstore("resolve", "cart:42", "--merge", "json-union", is_terminal=True)
    assert run.code == 0 and run.text.startswith('OK  {"milk":1,"tea":2}')
    assert db.get("cart:42") == b'{"milk":1,"tea":2}'
    db.put("cart:42", b"no JSON")
    run = kvstore("resolve", "cart:42", "--merge", "json-union@1")
    assert run.code == 2 and "json-union@1 cannot merge the siblings: it raises DecodeError" in run.err
    run = kvstore("resolve", "cart:42", "--merge", "cart")
    assert run.code == 2 and "there is no merge function 'cart' here, only json-union@1" in run.err


def test_a_put_that_creates_a_sibling_is_reported(line: Line) -> None:
    run = line[0]("put", "user:1", "Eve")
    assert (
        run.code == 0
        and run.err == "! user:1 has 2 siblings now; resolve replaces them by one value, as does put --replace\n"
    )
    run = line[0]("put", "user:1", "Eve", "--if-absent")
    assert run.code == 2 and "is leaderless" in run.err and "enable transactions" in run.err
    assert "Nothing was written" in run.err


def test_del_removes_the_current_siblings_or_those_of_a_context(line: Line) -> None:
    kvstore, db, _ = line
    version = kvstore("put", "a", "1").text.strip()
    db.put("a", b"2")
    assert kvstore("del", "a", "--context", version).code == 0 and db.get("a") == b"2"
    assert kvstore("del", "cart:42").code == 0 and kvstore("del", "cart:42").code == 3
    assert kvstore("del", "a", "user:1", "nobody", "-o", "table").text.startswith("OK  2 keys deleted, 1 did not exist")
    assert kvstore("del", "--all", "--yes").code == 0


def test_a_scan_continues_after_siblings_and_reports_them(line: Line) -> None:
    run = line[0]("scan")
    assert run.code == 4 and run.text == "cart:42\t\nuser:1\tAda\n" and run.err == "! cart:42 has 2 siblings\n"
    assert line[0]("scan", "--keys").text == "cart:42\nuser:1\n"
    assert line[0]("count").text == "2\n"


def test_importing_twice_leaves_no_siblings(line: Line) -> None:
    kvstore, db, _ = line
    lines = b'{"key": "cart:42", "value": "one"}\n{"key": "new", "value": "1"}\n{"key": "new", "value": "2"}\n'
    for _ in range(2):
        assert kvstore("import", "-", stdin=lines).code == 0
    assert db.get_many(["cart:42", "new"]) == {"cart:42": b"one", "new": b"2"}
    assert kvstore("export", "new").text == '{"key":"new","value":"2"}\n'


def test_levels_reach_the_nodes_and_wrong_ones_are_refused(line: Line) -> None:
    kvstore, _, cluster = line
    assert kvstore("get", "user:1", "--read", "all").code == 0
    assert kvstore("put", "b", "1", "--write", "1", "--sloppy", "yes").code == 0
    calls = [call for node in cluster.nodes for call in cluster.calls(node)]
    assert 3 in [call.read.read_quorum for call in calls]
    assert (1, 1) in [(call.write.write_quorum, call.write.sloppy) for call in calls]
    run = kvstore("get", "user:1", "--read", "7")
    assert run.code == 2 and "from 1 to 3" in run.err
    run = kvstore("get", "user:1", "--consistency", "leader")
    assert run.code == 2 and "allowed: read=one|quorum|all" in run.err
    assert kvstore("put", "b", "1", "--sloppy", "perhaps").code == 2


def test_inspection_verbs(line: Line) -> None:
    kvstore, _, cluster = line
    row = kvstore("where", "user:1", is_terminal=True).text.splitlines()[1].split()
    assert row[3] == "-" and row[4:7] == cluster.partition(b"user:1").replicas, "none of them leads"
    assert kvstore("bigkeys", "-o", "json").code == 0
    assert json.loads(kvstore("latency", "--seconds", "50ms", "-o", "json").text)["consistency"] == "read=2"
    put = json.loads(kvstore("put", "c", "1", "-o", "json").text)
    assert kvstore("outcome", put["operation"]).text == "written\n"
    reported = kvstore("keyspace", "describe", "default", is_terminal=True).text
    assert "from 2 replicas" in reported and "concurrent values are kept" in reported
    assert kvstore("keyspace", "list", is_terminal=True).text.splitlines()[0].split()[:7] == [
        "name", "mode", "n", "partitions", "r", "w", "conflicts",
    ]  # fmt: skip


def test_in_the_shell(line: Line) -> None:
    kvstore, db, cluster = line
    shell = ShellDriver(kvstore, is_terminal=True)
    assert shell.run_line("get cart:42").startswith("! cart:42 has 2 siblings\n") and shell.code == 4
    peeked = shell.run_line("\\peek cart:42")
    assert "2 siblings, shown below" in peeked and '2  {"tea": 2}' in peeked and "any of them serves requests" in peeked
    assert "value      Ada" in shell.run_line("\\peek user:1")
    assert shell.run_line("\\cl read=one write=2 sloppy=yes") == "read=one  write=2  sloppy=yes\n"
    shell.run_line("put b 1")
    calls = [call for node in cluster.nodes for call in cluster.calls(node) if call.HasField("write")]
    assert (2, 1) in [(call.write.write_quorum, call.write.sloppy) for call in calls]
    refused = shell.run_line("\\cl read=follower")
    assert "not valid for a leaderless keyspace" in refused and "sloppy=yes|no" in refused
    cluster.keyspaces["led"] = FakeCluster.add_keyspace(cluster, "led")
    cluster.publish()
    assert (
        shell.run_line("use led") == "keyspace led (leader); consistency levels were reset to its defaults, see \\cl\n"
    )
    assert shell.run_line("\\cl") == "read=linearizable (default)  write=setting of the keyspace (default)\n"
    assert shell.run_line("use default") == "keyspace default (leaderless)\n"
    assert shell.run_line("\\cl").startswith("read=2 (default)  write=2 (default)  sloppy=no (default)")
    assert (
        shell.run_line("resolve cart:42 --pick 1").startswith('OK  {"milk": 1}') and db.get("cart:42") == b'{"milk": 1}'
    )


def test_a_put_in_the_shell_replaces_what_was_shown_last(line: Line) -> None:
    command, db, _ = line
    shell = ShellDriver(command)
    assert shell.run_line("get user:1") == "Ada\n"
    shell.run_line("put user:1 Eve")
    shell.run_line("put user:1 Grace")
    assert shell.run_line("get user:1") == "Grace\n"
    db.put("user:1", b"Ada again")  # by a client that has not seen that
    shell.run_line("put user:1 Joan")
    assert shell.run_line("get user:1 -o json").count('"value"') == 2, "nothing is lost that was not shown"


def test_a_put_does_not_replace_siblings_that_were_shown(line: Line) -> None:
    shell = ShellDriver(line[0])
    shell.run_line("get cart:42")
    shell.run_line("put cart:42 more")
    assert len(line[1].read("cart:42").siblings) == 3


def test_siblings_show_their_expiry(line: Line) -> None:
    command, db, _ = line
    assert "expires" not in command("siblings", "cart:42", "-o", "table").text
    db.put("cart:42", b"brief", ttl=60)
    shown = command("siblings", "cart:42", "-o", "table").text
    assert "expires" in shown.splitlines()[0] + shown.splitlines()[1]


@pytest.mark.parametrize("choice", [("--keep-ttl",), ("--ttl", "1h")], ids=str)
def test_a_new_value_for_expiring_siblings_needs_an_expiry(line: Line, choice: tuple[str, ...]) -> None:
    command, db, _ = line
    db.put("session", b"one", ttl=60)
    db.put("session", b"two", ttl=60)
    refused = command("resolve", "session", "--value", "both")
    assert refused.code == 2 and len(db.read("session").siblings) == 2

    assert command("resolve", "session", "--value", "both", *choice).code == 0
    assert db.get("session") == b"both" and db.read("session").expires


@pytest.mark.parametrize("choice", [("--pick", "1"), ("--value", "both")], ids=str)
def test_resolve_gives_no_key_the_default_ttl(choice):
    with SimCluster(1, mode="leaderless") as cluster:
        command = command_line_on(db := cluster.client())
        for value in (b"one", b"two"):
            db.put("stays", value)
        db.alter_keyspace("default", ttl=60)
        for value in (b"one", b"two"):
            db.put("expires", value, ttl="30d")

        shown = str(db.read("stays").version)
        assert command("resolve", "stays", "--context", shown, *choice).code == 0
        assert [each.expires for each in db.read("stays").siblings] == [None]
        assert command("resolve", "expires", "--value", "both").code == 2
