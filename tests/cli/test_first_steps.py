"""The first commands of a new user: habits from Redis, values that look like options, folders, wrong patterns."""

from pathlib import Path
from typing import Any

import pytest

from kvstore import __version__
from kvstore.cli import connection
from kvstore.cli.connection import connect, is_folder
from kvstore.cli.global_options import GlobalOptions
from kvstore.client.arguments import config
from kvstore.client.arguments.config import ParsedUrl
from kvstore.client.sync import client
from kvstore.core.errors import ConfigError, NotConnected
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.fake_shell import ShellDriver

HABITS = [
    (["set", "a", "1"], "to write a value: kvstore put a 1\n"),
    (["SET", "a", "two words", "EX", "60", "NX"], "kvstore put a 'two words' --ttl 60s --if-absent\n"),
    (["keys", "some.file", "other.file"], "use: kvstore scan --keys  "),
    (["zadd", "board", "120", "ada"], "use: kvstore put board:120:ada ''"),
    (["put", "a", "b", "--lease=5"], "put KEY VALUE --ttl 60"),
    (["put", "a", "b", "--ttl"], "put KEY VALUE"),
    (["decrby", "hits", "3"], "use: kvstore increment hits -3\n"),
    (["exists", "a"], "use: kvstore get a   (exit status 3"),
    (["put", "a", "-x"], "kvstore put KEY -- VALUE\n"),
    (["put", "handle", "@ada"], "for the text itself write @@ada\n"),
]


@pytest.mark.parametrize(("words", "hint"), HABITS, ids=[" ".join(words) for words, _ in HABITS])
def test_a_hint_names_the_full_command(words: list[str], hint: str) -> None:
    run = CommandLine()(*words)
    assert run.code == 2
    assert hint in run.err
    assert "did you mean" not in run.err


def test_hints_name_commands_that_exist() -> None:
    from kvstore.cli.aliases import ALIASES
    from kvstore.cli.entry_point import make_registry
    from kvstore.cli.hints import EQUIVALENTS
    from kvstore.cli.registry import Availability

    registry = make_registry()
    for line in [*ALIASES.values(), *(line for _, line, _ in EQUIVALENTS.values())]:
        assert registry.find(line.split(), Availability.SHELL)[0] is not None, line
    assert not {command.name for command in registry.commands} & {
        name.removesuffix(" ...") for name in [*ALIASES, *EQUIVALENTS]
    }


def test_the_shell_has_the_same_hints_and_aliases() -> None:
    shell = ShellDriver()
    assert shell.run_line("decrby 'my hits' 2").endswith('use: increment "my hits" -2\n')
    assert "to write a value: put a b\n" in shell.run_line("set a b")
    shell.run_line("put a 1")
    assert shell.run_line("rm a") == "1\n"


def test_aliases_are_the_same_command() -> None:
    kvstore = CommandLine()
    kvstore("put", "a", "1")
    assert kvstore("mget", "a", "b").text == "a\t1\nb\t\n"
    assert kvstore("rm", "a").text == "1\n"


def test_negative_numbers_are_values() -> None:
    kvstore, shell = CommandLine(), ShellDriver()
    assert kvstore("put", "temp", "-5").code == 0
    assert kvstore("put", "-1", "-.5e3", "-qo", "json").code == 0
    assert kvstore("get", "temp", "-1").text == "temp\t-5\n-1\t-.5e3\n"
    assert kvstore("put", "a", "--", "-x").code == 0
    shell.run_line("put temp -5")
    assert shell.run_line("get temp") == "-5\n"
    assert "option '-o' requires an argument" in kvstore("get", "a", "-o").err
    assert kvstore("del", "-1", "--if-versoin", "x").code == 2, "a misspelled option is no key"


def test_version_option() -> None:
    assert CommandLine()("--version").text == CommandLine()("-V").text == f"kvstore {__version__}\n"


def test_a_pattern_is_no_prefix() -> None:
    kvstore = CommandLine()
    kvstore("put", "user:1", "Ada")
    hint = "* is an ordinary character in keys; to select keys by prefix: "
    assert kvstore("scan", "user:*").err == f"{hint}scan user:\n"
    assert kvstore("get", "user:*").err.startswith(f"{hint}scan user:\n")
    assert kvstore("del", "user:*").err.startswith(f"{hint}del --prefix user:\n")
    assert kvstore("del", "--prefix", "user:*").err == f"{hint}del --prefix user:\n"
    kvstore("put", "user:*", "a key like any other")
    assert kvstore("scan", "user:*").err == ""


def test_help_lists_specific_options_before_global_ones() -> None:
    page = CommandLine()("help", "get").text
    assert page.index("--as-of") < page.index("examples") < page.index("global options")


def test_a_history_duration_is_never_rounded_to_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    from tests.support.cli.fake_client import FakeClient

    made: list[Any] = []
    create = FakeClient.create_keyspace
    monkeypatch.setattr(
        FakeClient, "create_keyspace", lambda self, *a, **k: made.append(k["history_seconds"]) or create(self, *a, **k)
    )
    kvstore = CommandLine()
    assert (
        "--history is rounded up to whole seconds: 1 s\n"
        in kvstore("keyspace", "create", "a", "--history", "500ms").err
    )
    assert "rounded" not in kvstore("keyspace", "create", "b", "--history", "1h30m").err
    assert made == [1, 5400]


# ── connecting ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_without_any_cluster_the_error_names_no_part_of_grpc(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise NotConnected("127.0.0.1:7401: Connection refused")

    monkeypatch.setattr(client, "connect", refuse)
    monkeypatch.setattr(config, "configured_target", lambda name: ParsedUrl(("127.0.0.1:7401",)))
    with pytest.raises(NotConnected, match=r"^no cluster is running \(nothing answers at kv://127.0.0.1:7401\)"):
        connect(GlobalOptions())
    with pytest.raises(NotConnected, match="Connection refused"):
        connect(GlobalOptions(cluster="kv://127.0.0.1:7401"))


def test_a_folder_is_an_embedded_database(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    with_folder = GlobalOptions(cluster=str(folder))
    first = connect(with_folder)
    try:
        assert (first.note, first.address) == (f"created a new database in {folder}", str(folder))
        first.client.put("a", b"1")
    finally:
        first.close()
    again = connect(with_folder)
    try:
        assert (again.note, again.client.get("a")) == ("", b"1")
    finally:
        again.close()


READING = [
    ["get", "a"],
    ["scan"],
    ["del", "a"],
    ["counter", "a"],
    ["import", "FILE", "--dry-run"],
    ["shell", "-e", "get a"],
]
WRITING = [["put", "a", "1"], ["import", "FILE"], ["shell", "-e", "put a 1"]]


@pytest.mark.parametrize("words", [*READING, *WRITING], ids=" ".join)
def test_only_writing_commands_create_a_database(tmp_path: Path, words: list[str]) -> None:
    kvstore, dump, new = CommandLine(), tmp_path / "a.jsonl", tmp_path / "new"
    dump.write_text('{"key": "a", "value": "1"}')
    run = kvstore("-c", str(new), *(str(dump) if word == "FILE" else word for word in words))
    if words in WRITING:
        assert run.code == 0 and kvstore.settings
    else:
        assert (run.code, kvstore.settings) == (2, [])
        assert f"there is no database in {new}: `kvstore -c {new} put KEY VALUE` creates one" in run.err


def test_folders_of_others_are_left_alone(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("…")
    with pytest.raises(ConfigError, match="has other files and no database"):
        connect(GlobalOptions(cluster=str(tmp_path)))
    (tmp_path / "cluster.json").write_text("{}")
    with pytest.raises(ConfigError, match="kvstore local up --dir"):
        connect(GlobalOptions(cluster=str(tmp_path)))
    with pytest.raises(ConfigError, match="Not a directory"):
        connect(GlobalOptions(cluster=str(tmp_path / "thesis.txt")))
    assert {entry.name for entry in tmp_path.iterdir()} == {"thesis.txt", "cluster.json"}


@pytest.mark.parametrize(
    ("where", "expected"),
    [("./data", True), (".", True), ("~/kv", True), ("a/b", True), ("/a:b", True), ("demo", False),
     ("kv://h/carts", False), ("h:7401/carts", False), ("h:7401", False)],
)  # fmt: skip
def test_arguments_that_name_a_folder(where: str, expected: bool) -> None:
    assert connection.is_folder is is_folder
    assert is_folder(where) == expected
