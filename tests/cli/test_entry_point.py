"""The command line from words to exit code: options, variables, usage errors, help, connections."""

import os
import sys
from unittest.mock import Mock

import pytest

from kvstore.cli.entry_point import run_program
from kvstore.cli.terminal import Terminal
from kvstore.core.errors import BY_CODE, KvError
from tests.support.cli.fake_client import CommandLine


@pytest.fixture
def kvstore() -> CommandLine:
    return CommandLine()


def test_options_may_precede_or_follow_the_verb(kvstore: CommandLine) -> None:
    kvstore("put", "61", "v", "--key-format", "hex")
    for words in (
        ["-o", "json", "--key-format=hex", "get", "61"],
        ["get", "-o", "json", "61", "--key-format", "hex"],
        ["--key-format", "hex", "get", "61", "-ojson"],
    ):
        assert b'"key": "61"' in kvstore(*words).out
    assert kvstore("get", "a").text == "v\n"


def test_a_negative_number_is_a_value(kvstore: CommandLine) -> None:
    assert kvstore("put", "a", "-3.25", "--ttl", "1h", "-q").code == 0
    assert kvstore("shell", "-e", "put b -.5").code == 0
    assert (kvstore.client.rows[b"a"][0], kvstore.client.rows[b"b"][0]) == (b"-3.25", b"-.5")
    assert kvstore.client.read(b"a").expires is not None
    assert kvstore("put", "a", "-x").code == 2


def test_variables_are_options(kvstore: CommandLine) -> None:
    kvstore("put", "a", "1")
    kvstore.environment = {
        "KVSTORE_OUTPUT": "jsonl",
        "KVSTORE_CONSISTENCY": "follower",
        "KVSTORE_ACKS": "all",
        "KVSTORE_TIMEOUT": "250ms",
        "KVSTORE_URL": "kv://h:1",
    }
    assert kvstore("get", "a").text.startswith('{"key":"a","value":"1"')
    assert kvstore.client.store.requested[-1] == (
        "default",
        {"consistency": "follower", "acks": "all", "timeout": 0.25},
    )
    assert kvstore.settings[-1].cluster == "kv://h:1"
    kvstore("get", "a", "-c", "demo")
    assert kvstore.settings[-1].cluster == "demo"
    kvstore.environment["KVSTORE_CLUSTER"] = "other"
    kvstore("get", "a")
    assert kvstore.settings[-1].cluster == "other"


def test_a_wrong_variable_is_named(kvstore: CommandLine) -> None:
    kvstore.environment = {"KVSTORE_TIMEOUT": "soon"}
    run = kvstore("get", "a")
    assert run.code == 2
    assert "KVSTORE_TIMEOUT: 'soon' is not a duration such as 200ms" in run.err


USAGE = [
    (["gett", "a"], "no such command: gett (did you mean get?)"),
    (["loss"], "no such command: loss (did you mean local loss?)"),
    (["local", "isolate"], "local partition NODES"),
    (["local", "latency", "80"], "'80' is not a delay"),
    (["local", "loss", "n1", "10%"], "before any nodes"),
    (["local", "reorder", "10%"], "reorder takes no percentage"),
    (["node", "salvage", "./n1"], "node salvage needs DIR... and then NEW_DIR"),
    (["get"], "error: get needs KEY...\n  get KEY... [--raw | --meta]"),
    (
        ["put", "a"],
        "put KEY VALUE|-|@FILE [--replace | --if-absent | --if-version V | --context V] [--level causal] [--ttl TIME]",
    ),
    (["put", "a", "b", "c"], "error: got unexpected extra argument (c)"),
    (["get", "a", "--nope"], "no such option: --nope"),
    (["get", "a", "-o", "xml"], "'xml' is not one of table, raw, json, jsonl, csv"),
    (["-o", "xml", "get", "a"], "'xml' is not one of"),
    (["scan", "--limit", "-3"], "--limit: '-3' is not a number from 1"),
    (["get", "a", "--timeout", "3 fortnights"], "is not a duration such as"),
    (["put", "a", "b", "--if-absent", "--if-version", "x"], "--if-absent and --if-version cannot be used together"),
    (["keyspace"], "keyspace needs a verb: create | list | describe | spread | accept | drop"),
    (["keyspace", "mak", "a"], "no such command: keyspace mak"),
    (["begin"], "begin is a command of the shell; kvstore without a verb starts the shell"),
    (["completion", "tcsh"], "'tcsh' is not one of bash, zsh, fish"),
    (["del"], "del takes keys, or --prefix and no keys"),
    (["del", "a", "--prefix", "b"], "del takes keys, or --prefix and no keys"),
    (["del", "a", "b", "--if-version", "x"], "--if-version and --context apply to a single key"),
    (["scan", "a", "--from", "b"], "scan takes a PREFIX or --from and --to, not both"),
    (["get", "a", "b", "--raw"], "--raw writes the bytes of a single value"),
    (["get", "a", "--key-format", "hex"], "'a' is not hex"),
    (["help", "everything"], "there is no help page for everything"),
    (["import", "no-such-file"], "no-such-file cannot be read: No such file"),
    (["put", "a", "@no-such-file"], "no-such-file cannot be read: No such file"),
]


@pytest.mark.parametrize(("words", "output"), USAGE, ids=[" ".join(words) for words, _ in USAGE])
def test_wrong_usage_exits_with_2_and_shows_the_right_usage(
    kvstore: CommandLine, words: list[str], output: str
) -> None:
    run = kvstore(*words)
    assert run.code == 2
    assert run.out == b""
    assert run.err.startswith("error: ")
    assert output in run.err
    assert not kvstore.client.store.writes


@pytest.mark.parametrize("code", sorted(BY_CODE))
def test_every_error_ends_with_its_exit_code(kvstore: CommandLine, code: str) -> None:
    kvstore.client.store.error = BY_CODE[code]("something happened", key=b"a", operation="c-1")
    run = kvstore("put", "a", "1")
    assert run.code == BY_CODE[code].exit_code
    assert run.out == b""
    assert run.err.startswith("error: something happened.")
    fault_drawn = "Nothing was written." if BY_CODE[code].definite else "The write may have happened."
    assert fault_drawn in run.err
    assert ("kvstore outcome c-1" in run.err) == (not BY_CODE[code].definite)


@pytest.mark.parametrize("code", sorted(BY_CODE))
def test_a_failed_read_is_not_reported_as_maybe_applied(kvstore: CommandLine, code: str) -> None:
    kvstore.client.store.error = BY_CODE[code]("something happened")
    run = kvstore("get", "a")
    assert run.code == BY_CODE[code].exit_code
    assert "may have happened" not in run.err
    assert "Nothing was written" not in run.err


def test_no_node_in_reach_ends_with_8(kvstore: CommandLine) -> None:
    kvstore.unreachable = True
    run = kvstore("get", "a")
    assert run.code == 8
    assert "kvstore local up" in run.err


def test_every_connection_is_closed(kvstore: CommandLine) -> None:
    kvstore("put", "a", "1")
    kvstore("get", "nobody")
    kvstore.client.store.error = KvError("no")
    kvstore("get", "a")
    assert kvstore.client.store.closed == len(kvstore.settings) == 3


def test_help_needs_no_cluster(kvstore: CommandLine) -> None:
    kvstore.unreachable = True
    for words in (["--help"], ["help"], ["get", "--help"], ["help", "get"], ["keyspace", "-h"], ["help", "keyspace"]):
        run = kvstore(*words)
        assert (run.code, run.err) == (0, "")
        assert run.out
    assert kvstore("get", "--help").out == kvstore("help", "get").out
    assert kvstore("--help").out == kvstore("help").out
    assert b"keyspace create NAME" in kvstore("keyspace", "--help").out
    assert kvstore("help", "keyspace", "create").text.startswith("kvstore keyspace create NAME")
    assert "130  interrupted with Ctrl-C" in kvstore("help", "exit-codes").text
    assert kvstore("help", "begin").text.startswith("Only in the shell:\n\nbegin [LEVEL|STRATEGY...]\n")


def test_help_on_a_terminal_has_bold_headings(kvstore: CommandLine) -> None:
    assert "\x1b[1mdata\x1b[0m" in kvstore("help", is_terminal=True, color=True).text
    assert "\x1b[1mfirst steps\x1b[0m" in kvstore("--help", is_terminal=True, color=True).text
    assert "\x1b" not in kvstore("help", "--no-color", is_terminal=True, color=True).text
    kvstore.environment = {"KVSTORE_NO_COLOR": "1"}
    assert "\x1b" not in kvstore("help", is_terminal=True, color=True).text


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts(kvstore: CommandLine, shell: str) -> None:
    run = kvstore("completion", shell)
    assert run.code == 0
    assert "_KVSTORE_COMPLETE" in run.text
    assert "add to ~/" in run.err
    assert kvstore("completion", shell, "--quiet").err == ""


def test_the_tab_key_of_bash(
    kvstore: CommandLine, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    kvstore.environment["_KVSTORE_COMPLETE"] = "bash_complete"

    def complete(line: str) -> list[str]:
        words = line.split(" ")
        monkeypatch.setenv("COMP_WORDS", line)
        monkeypatch.setenv("COMP_CWORD", str(len(words) - 1))
        assert kvstore().code == 0
        return [found.partition(",")[2] for found in capsys.readouterr().out.splitlines()]

    assert complete("kvstore ge") == ["get"]
    verbs = ["create", "list", "describe", "spread", "accept", "drop", "alter", "cancel-split", "copy"]
    assert complete("kvstore keyspace ") == verbs
    assert complete("kvstore get a --ra") == ["--raw"]
    assert complete("kvstore get a --output js") == ["json", "jsonl"]
    assert complete("kvstore completion ") == ["bash", "zsh", "fish"]
    assert "quoting" in complete("kvstore help ")


def test_version(kvstore: CommandLine) -> None:
    from kvstore import __version__

    assert kvstore("version").text == f"kvstore {__version__}\n"
    assert {"kvstore", "python", "grpcio"} <= set(kvstore("version", "--all").text.split())


def test_a_reader_that_went_away_is_no_error(kvstore: CommandLine) -> None:
    theirs, ours = os.pipe()
    os.close(theirs)
    terminal = kvstore.terminal()
    with open(ours, "wb", buffering=0) as terminal.stdout:
        assert run_program(["help"], terminal, kvstore.connect, {}) == 0
        terminal.print_line("what is written at exit finds a place")


def test_ctrl_c_during_a_write_reports_an_unknown_outcome(
    kvstore: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(kvstore.client, "write", interrupt)
    monkeypatch.setattr(kvstore.client, "read", interrupt)
    wrote, read = kvstore("put", "a", "1"), kvstore("get", "a")
    assert (wrote.code, read.code) == (130, 130)
    assert "may or may not have happened" in wrote.err
    assert read.err == "interrupted\n"


@pytest.mark.parametrize("words", [("del", "--prefix", "a"), ("put", "a", "-")])
def test_ctrl_c_at_a_question_says_that_nothing_was_changed(kvstore: CommandLine, words: tuple[str, ...]) -> None:
    kvstore("put", "a", "1")
    terminal = kvstore.terminal(is_terminal=True)
    terminal.stdin = Mock(**{"read.side_effect": KeyboardInterrupt, "readline.side_effect": KeyboardInterrupt})
    assert run_program(words, terminal, kvstore.connect, {}) == 130
    assert terminal.stderr.getvalue().endswith(b"cancelled, nothing was changed\n")


def test_the_help_begins_with_the_first_steps(kvstore: CommandLine) -> None:
    first_lines = "\n".join(kvstore("--help").text.splitlines()[:10])
    assert all(f"kvstore {verb}" in first_lines for verb in ("local up", "put", "get", "demo"))


def test_arguments_are_bytes(kvstore: CommandLine) -> None:
    name = b"caf\xe9".decode("utf-8", "surrogateescape")
    assert kvstore("put", name, "x").code == 0
    assert kvstore.client.rows.keys() == {b"caf\xe9"}
    assert kvstore("scan").text == "caf\\xe9\tx\n"


def test_main_passes_on_the_arguments_of_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    from kvstore import cli

    monkeypatch.setattr(sys, "argv", ["kvstore", "version"])
    seen: list[object] = []

    def run(words: list[str], terminal: Terminal) -> int:
        seen.append(words)
        return 7

    monkeypatch.setattr(cli, "run_program", run)
    assert cli.main() == 7
    assert seen == [["version"]]


@pytest.mark.parametrize(
    ("guess", "hint"),
    [
        ("put k v --overwrite", "--replace"),
        ("put greeting hello world", "needs quotes"),
        ("cas k old new", "put k new --if-version"),
        ("local console", "in a browser"),
    ],
)
def test_a_guess_is_refused_with_the_right_form(kvstore, guess, hint):
    run = kvstore(*guess.split())
    assert run.code == 2 and hint in run.err and "did you mean" not in run.err


def test_the_first_help_fits_on_a_screen(kvstore):
    text = kvstore("--help", is_terminal=True).text
    assert len(text.splitlines()) < 20 and "kvstore local up" in text and "list all verbs" in text
