"""begin, commit, rollback and txn on a real node: their output, their writes and their exit codes."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore import independent
from kvstore.cli.shell.prompt import prompt_text
from kvstore.cli.shell.scripts import run_commands
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.fake_shell import ShellDriver
from tests.support.cli.real_client import command_line_on

PAGE = Path(__file__).parents[3] / "docs" / "guides" / "transactions.md"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kvstore.Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        db.create_keyspace("orders")
        yield db


@pytest.fixture
def db(node: kvstore.Client) -> kvstore.Client:
    with node.batch() as batch:
        for key in node.scan(keys_only=True):
            batch.delete(key)
    return node


@pytest.fixture
def line(db: kvstore.Client) -> CommandLine:
    return command_line_on(db)


@pytest.fixture
def shell(line: CommandLine) -> ShellDriver:
    return ShellDriver(line, is_terminal=True)


def prompt(shell: ShellDriver) -> str:
    return "".join(piece[1] for piece in prompt_text(shell.shell)).partition("[")[2]


def test_the_transcript_of_the_docs(shell: ShellDriver, db: kvstore.Client) -> None:
    db.put("acct:a", b"70")
    (transcript,) = re.findall(r"```console\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    shown = shell.run_line("\\c").partition("connected")[0]
    for line in transcript.splitlines(keepends=True):
        requested = re.fullmatch(r"demo\[(.*?> )(.*)\n", line)
        if requested is None:
            shown = shown.removeprefix(line)
            continue
        assert shown == "" and prompt(shell) == requested[1] and db.get("acct:b") is None
        shown = shell.run_line(requested[2])
    assert shown == "" and prompt(shell) == "leader]> " and db.get("acct:b") == b"40"


def test_a_conflict_names_the_key_and_exits_with_7(shell: ShellDriver, db: kvstore.Client) -> None:
    shell.run_line("begin serializable")
    shell.run_line("get acct:a")
    db.put("acct:a", b"1")
    shell.run_line("put acct:b 1")
    shown = shell.run_line("commit")
    assert shown == "error: acct:a changed since it was read; nothing was written\n  run the whole transaction again\n"
    assert shell.code == 7 and prompt(shell) == "leader]> " and not db.exists("acct:b")


def test_verbs_within_a_transaction(shell: ShellDriver, db: kvstore.Client) -> None:
    db.put_many({"a": b"1", "b": b"2", "c:1": b"3"})
    shell.run_line("begin snapshot pessimistic")
    assert shell.run_line("get a nobody -o jsonl") == '{"key":"a","value":"1"}\n{"key":"nobody","value":null}\n'
    assert shell.run_line("get nobody") == "error: there is no key nobody\n" and shell.code == 3
    shell.run_line("del a b")
    shell.run_line("del --prefix c:")
    shell.run_line("counter visits add 2")
    shell.run_line("counter visits subtract")
    assert shell.run_line("counter visits") == "1\n"
    assert "visits  1\n" in shell.run_line("scan") and shell.run_line("scan --keys --limit 1 -o raw") == "visits\n"
    shell.run_line("use orders")
    shell.run_line("put 17 tea")
    for refused in ("get a --meta", "put a 1 --if-absent", "del a --if-version 1", "counter v add --field x", "begin"):
        assert shell.run_line(refused).startswith("error: ") and shell.code == 2, refused
    for past in ("get a --as-of 1s", "scan --as-of 1s"):
        assert "--as-of cannot be part of a transaction" in shell.run_line(past) and shell.code == 2
    assert "import cannot be part of a transaction; only get, put" in shell.run_line("import x")
    assert "while a transaction is open" in shell.run_line("\\c elsewhere")
    assert "keyspace" in shell.run_line("keyspace list")
    shell.run_line("commit")
    assert db.counter("visits").value() == 1 and db.keyspace("orders").get("17") == b"tea" and not db.exists("a")
    assert "no transaction is open" in shell.run_line("commit")
    assert "snapshot and serializable" in shell.run_line("begin snapshot serializable")
    assert "dirty is not one of" in shell.run_line("begin dirty")


def test_rollback_and_leaving(shell: ShellDriver, db: kvstore.Client) -> None:
    shell.run_line("begin")
    shell.run_line("put a 1")
    assert shell.run_line("rollback") == "rolled back: nothing was written\n"
    shell.run_line("begin")
    shell.run_line("put a 1")
    shown = shell.run_line("\\q")
    assert "will be rolled back. Quit anyway? [y/N]" in shown and not shell.shell.has_quit
    shell.run_line("\\q --yes")
    assert shell.shell.has_quit and not db.exists("a")


def test_an_unfinished_transaction_of_a_script_writes_nothing(line: CommandLine, db: kvstore.Client) -> None:
    shell = ShellDriver(line)
    shell.shell.keeps_going = True
    assert (
        run_commands(shell.shell, ["begin", "put a 1", "get nobody", "putt b 1", "put c 1", "commit", "put d 1"]) == 2
    )
    assert dict(db.scan()) == {b"d": b"1"}
    run = line("shell", "-e", "begin", "-e", "put a 1")
    assert run.code == 2 and "not committed, nothing was written" in run.err and not db.exists("a")


def test_txn(line: CommandLine, db: kvstore.Client, tmp_path: Path) -> None:
    run = line("txn", stdin=b"put a 1\nput b <<END\ntwo\nlines\nEND\nget a\n", is_terminal=True)
    assert run.text == "1\nOK  2 writes, 1 transaction\n" and db.get("b") == b"two\nlines"
    (tmp_path / "file").write_text("del a\ncounter visits add 3\n")
    assert line("txn", "snapshot", "-f", str(tmp_path / "file")).text == "2\n" and not db.exists("a")
    run = line("txn", stdin=b"put a 1\nput b\nput c 1\n")
    assert run.code == 2 and "nothing was written: a command of the transaction failed" in run.err
    assert not db.exists("a") and not db.exists("c")
    run = line("txn", stdin=b"put a 1\nimport x\n")
    assert run.code == 2 and "  remove this command\n" in run.err and not db.exists("a")
    assert "txn commits automatically" in line("txn", stdin=b"put a 1\ncommit\n").err and not db.exists("a")
    assert line("txn", "-f", "no-such-file").code == 2


def test_an_error_before_the_commit_writes_nothing(line: CommandLine, db: kvstore.Client) -> None:
    with db.transaction(strategy="pessimistic") as tx, independent():
        tx.put("a", b"1")
        run = line("txn", "pessimistic", "--timeout", "100ms", stdin=b"put a 2\n")
        assert run.code == 6 and "a could not be locked before the deadline" in run.err
        assert "may have happened" not in run.err and "nothing was written" in run.err
    assert db.get("a") == b"1"


def test_values_of_a_script_keep_separators_other_than_newline(
    line: CommandLine, db: kvstore.Client, tmp_path: Path
) -> None:
    (tmp_path / "script").write_bytes('\ufeffput a \'Grand\u2028Hotel\'\r\nput b {"x": "one\x85two"}\r\n'.encode())
    assert line("txn", "-f", f"{tmp_path}/script").code == 0
    assert db.get("a") == "Grand\u2028Hotel".encode() and db.get("b") == '{"x": "one\x85two"}'.encode()


def test_an_update_with_several_values_outside_a_transaction(shell: ShellDriver) -> None:
    assert shell.run_line("counter clicks add 1 2") == "OK  3\n"
    assert shell.run_line("counter clicks subtract 1 1") == "OK  1\n"
    assert "assign takes one value" in shell.run_line("register name assign Ada Lovelace") and shell.code == 2
