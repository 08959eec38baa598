"""The interactive shell without a terminal: keys come from a pipe, and the screen is a dummy."""

import io
import stat
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import pytest
from prompt_toolkit.application import create_app_session
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from prompt_toolkit.enums import EditingMode
from prompt_toolkit.history import InMemoryHistory
from prompt_toolkit.input import PipeInput, create_pipe_input
from prompt_toolkit.output import DummyOutput

from kvstore.cli.connection import Health
from kvstore.cli.shell import prompt
from kvstore.cli.shell.prompt import HealthWatch, PrivateHistory, RegistryCompleter, health_of, prompt_text, run_prompt
from kvstore.core.errors import NotConnected
from tests.support.cli.fake_client import CommandLine, report
from tests.support.cli.fake_shell import ShellDriver

ENTER, CTRL_C, CTRL_D = "\r", "\x03", "\x04"


@contextmanager
def keyboard() -> Iterator[PipeInput]:
    with create_pipe_input() as keys, create_app_session(input=keys, output=DummyOutput()):
        yield keys


def session(shell: ShellDriver, keys: str, keep_history: bool = False) -> str:
    """Type the keys and return the output."""
    with keyboard() as typed:
        typed.send_text(keys)
        assert run_prompt(shell.shell, keep_history, typed, DummyOutput(), watch_health=False) == 0
    out = cast(io.BytesIO, shell.shell.context.terminal.stdout).getvalue().decode()
    return out + cast(io.BytesIO, shell.shell.context.terminal.stderr).getvalue().decode()


@pytest.fixture
def shell() -> ShellDriver:
    return ShellDriver()


def test_an_interactive_session(shell: ShellDriver) -> None:
    shown = session(shell, f"put a 1{ENTER}get a{ENTER}{CTRL_D}")
    assert shown.startswith("connected to kv://127.0.0.1:1\nfake 3/3 up\n\\? lists all commands")
    assert "\n1\n" in shown
    assert shell.line.client.store.closed == 1


def test_an_incomplete_line_continues_on_the_next(shell: ShellDriver) -> None:
    session(shell, f'put a {{"x":{ENTER}1}}{ENTER}put b <<END{ENTER}one{ENTER}END{ENTER}{CTRL_D}')
    assert shell.line.client.store.keyspaces["default"].keys() == {b"a", b"b"}
    assert shell.rows == {b"a": b'{"x":\n1}', b"b": b"one"}


def test_ctrl_c_clears_the_line(shell: ShellDriver) -> None:
    session(shell, f"put a 1{CTRL_C}put b 'open{ENTER}{CTRL_C}put c 1{ENTER}{CTRL_D}")
    assert set(shell.rows) == {b"c"}


def test_leaving_by_command(shell: ShellDriver) -> None:
    session(shell, f"put a 1{ENTER}\\q{ENTER}")
    assert set(shell.rows) == {b"a"}


def pasted(text: str) -> str:
    """What a terminal sends for a paste."""
    return f"\x1b[200~{text}\x1b[201~"


def test_each_pasted_line_is_a_command(shell: ShellDriver) -> None:
    shell.run_line("put b old")
    shown = session(shell, pasted("del a\nput b 2\r\n\n# it's a remark\nput c 3") + f"0{ENTER}{CTRL_D}")
    assert shell.rows == {b"b": b"2", b"c": b"30"}, shown


def test_a_pasted_line_without_a_newline_is_not_run(shell: ShellDriver) -> None:
    session(shell, pasted("put a 1") + CTRL_C + pasted("put b 1\nput c 1") + CTRL_C + CTRL_D)
    assert set(shell.rows) == {b"b"}


def test_a_pasted_quote_or_block_continues_on_the_next_line(shell: ShellDriver) -> None:
    session(shell, pasted("put a 'one\ntwo'\nput b <<END\nthree\n") + f"four{ENTER}END{ENTER}{CTRL_D}")
    assert shell.rows == {b"a": b"one\ntwo", b"b": b"three\nfour"}


def test_a_pasted_block_ends_at_an_error_and_the_rest_is_in_the_history(shell: ShellDriver) -> None:
    watch = HealthWatch(Health)
    with keyboard() as keys:
        session = prompt.make_session(shell.shell, watch, InMemoryHistory(), keys, DummyOutput())
        keys.send_text(pasted("get nobody\nput a 1\nputt b 2\nput c 3\nput d 4\nput e 5"))
        prompt.read_and_run(shell.shell, session, watch)
        keys.send_text(f"put f 6{ENTER}")
        prompt.read_and_run(shell.shell, session, watch)
    assert set(shell.rows) == {b"a", b"f"} and "2 pasted commands not run" in shell.run_line("")
    entries = ["get nobody", "put a 1", "putt b 2", "put c 3\nput d 4\nput e 5", "put f 6"]
    assert session.history.get_strings() == entries


def test_lines_written_in_an_editor_are_commands_too(shell: ShellDriver) -> None:
    escape_enter = "\x1b\r"  # a newline, whatever stands before it
    session(shell, f"put a 1{escape_enter}put b 2{ENTER}{CTRL_D}")
    assert shell.rows == {b"a": b"1", b"b": b"2"}


def test_vi_keys(shell: ShellDriver) -> None:
    watch = HealthWatch(Health)
    with keyboard() as keys:
        session = prompt.make_session(shell.shell, watch, InMemoryHistory(), keys, DummyOutput())
        keys.send_text(f"\\set vi on{ENTER}put a 1{ENTER}")
        prompt.read_and_run(shell.shell, session, watch)
        assert session.editing_mode is EditingMode.EMACS
        prompt.read_and_run(shell.shell, session, watch)
        assert session.editing_mode is EditingMode.VI
    assert set(shell.rows) == {b"a"}


def test_an_internal_error_does_not_end_the_shell(shell: ShellDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(shell.line.client, "read", broken)
    shown = session(shell, f"get a{ENTER}put b 1{ENTER}{CTRL_D}")
    assert "this is a bug in the shell" in shown
    monkeypatch.undo()
    assert shell.run_line("put b 1 -o raw")
    assert set(shell.rows) == {b"b"}


def test_without_a_cluster_the_shell_reports_it_and_keeps_running() -> None:
    shell = ShellDriver(CommandLine(unreachable=True))
    shown = session(shell, f"help quoting{ENTER}{CTRL_D}")
    assert shown.startswith("not connected: no node could be reached")
    assert "start a cluster with: local up" in shown
    assert "Quoting in the shell" in shown


# ── the prompt and the line at the bottom ───────────────────────────────────────────────────────────────────────────


def shown_prompt(shell: ShellDriver) -> str:
    return "".join(piece[1] for piece in prompt_text(shell.shell))


def test_the_prompt_names_cluster_keyspace_and_mode(shell: ShellDriver) -> None:
    assert shown_prompt(shell) == "(not connected)> "
    shell.run_line("scan")
    assert shown_prompt(shell) == "fake[leader]> "
    shell.run_line("keyspace create carts")
    shell.run_line("use carts")
    assert shown_prompt(shell) == "fake/carts[leader]> "


def test_the_prompt_survives_a_cluster_that_is_gone(shell: ShellDriver) -> None:
    shell.run_line("\\c")
    shell.shell.context.connection._names.clear()
    shell.line.client.store.error = NotConnected("gone")
    assert shown_prompt(shell) == "127.0.0.1:1> "


def toolbar_of(shell: ShellDriver, text: str, health: Health) -> str:
    pieces = prompt.toolbar_line(shell.shell, text, health, columns=80)
    return "".join(piece[1] for piece in pieces) if pieces is not None else "none"


def test_the_line_at_the_bottom(shell: ShellDriver) -> None:
    healthy = Health("demo 3/3 up", "good")
    line = toolbar_of(shell, "where ", healthy)
    assert (line[:12], line[-11:], len(line)) == ("where KEY...", "demo 3/3 up", 80)
    assert toolbar_of(shell, "", healthy).startswith("Tab completes")
    assert toolbar_of(shell, "keyspace create ", healthy).startswith("keyspace create NAME [--mode")  # no room for both
    shell.run_line("\\set hints off")
    assert toolbar_of(shell, "where ", healthy) == "none"


# ── history ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return tmp_path / "kvstore" / "history"


def test_history_is_kept_privately(shell: ShellDriver, state: Path) -> None:
    session(shell, f"put a 1{ENTER} put secret 1{ENTER}{CTRL_D}", keep_history=True)
    assert stat.S_IMODE(state.stat().st_mode) == 0o600
    text = state.read_text()
    assert "+put a 1\n" in text
    assert "secret" not in text
    assert b"secret" in shell.rows


def test_a_history_file_that_others_can_read_is_made_private(state: Path) -> None:
    state.parent.mkdir(parents=True)
    state.touch(mode=0o644)
    PrivateHistory(state)
    assert stat.S_IMODE(state.stat().st_mode) == 0o600


def test_no_history(shell: ShellDriver, state: Path) -> None:
    session(shell, f"put a 1{ENTER}{CTRL_D}", keep_history=False)
    assert not state.exists()


def test_history_that_cannot_be_written_is_kept_in_memory(shell: ShellDriver, state: Path) -> None:
    state.parent.parent.mkdir(parents=True, exist_ok=True)
    state.parent.write_text("a file where the folder should be")
    session(shell, f"put a 1{ENTER}{CTRL_D}", keep_history=True)
    assert set(shell.rows) == {b"a"}


def test_history_on_a_full_disk_is_kept_in_memory(state: Path) -> None:
    history = PrivateHistory(state)
    history.filename = "/dev/full"
    history.append_string("put a 1")
    assert history.get_strings() == ["put a 1"]


def test_the_default_location_of_the_history(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert prompt.history_path() == tmp_path / ".local" / "state" / "kvstore" / "history"


# ── completion ──────────────────────────────────────────────────────────────────────────────────────────────────────


def completed(shell: ShellDriver, text: str) -> list[tuple[str, int]]:
    completer = RegistryCompleter(shell.shell)
    found = completer.get_completions(Document(text), CompleteEvent(completion_requested=True))
    return [(completion.text, completion.start_position) for completion in found]


def test_keyspaces_and_recent_keys_complete(shell: ShellDriver) -> None:
    assert completed(shell, "use ") == []  # nothing is connected for a Tab
    shell.run_line("put user:1 x")
    shell.run_line("put user:2 x")
    shell.run_line("keyspace create carts")
    assert completed(shell, "get us") == [("user:2", -2), ("user:1", -2)]
    assert completed(shell, "use ") == [("carts", 0), ("default", 0)]
    shell.line.client.store.error = NotConnected("gone")
    assert completed(shell, "use ") == []


def test_keys_that_exist_complete(shell: ShellDriver) -> None:
    for key in (b"user:1", b"user:2", b"cart:1"):
        shell.line.client.write(key, b"x")
    assert completed(shell, "get us") == []  # nothing is connected for a Tab
    shell.run_line("get user:2")
    assert completed(shell, "get us") == [("user:2", -2), ("user:1", -2)], "the one used last comes first"
    assert completed(shell, "scan c") == [("cart:1", -1)]
    shell.line.client.store.error = NotConnected("gone")
    assert completed(shell, "get us") == [("user:2", -2)]


# ── health ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_the_text_of_the_health_summary(shell: ShellDriver) -> None:
    assert health_of(shell.shell) == Health("not connected", "bad")
    shell.run_line("\\c")
    store = shell.line.client.store
    assert health_of(shell.shell) == Health("fake 3/3 up", "good")

    silent = {"node": "n3", "healthy": False, "problems": ["does not answer"]}
    store.reports = [report("n1"), report("n2"), silent]
    assert health_of(shell.shell) == Health("fake 2/3 up · n3 down", "warn")
    silent["cut_off"] = True
    assert health_of(shell.shell) == Health("fake 2/3 up · n3 cut off", "warn")
    store.reports[0]["groups"][1] |= {"leader": None, "role": "follower"}
    store.reports[1]["groups"][1]["leader"] = None
    assert health_of(shell.shell) == Health("fake 2/3 up · n3 cut off · 1 without leader", "bad")

    store.error = NotConnected("gone")
    assert health_of(shell.shell) == Health("not reachable (NotConnected)", "bad")


def test_health_is_looked_up_in_the_background() -> None:
    seen, changed = iter([Health("a"), Health("a"), Health("b")]), threading.Event()
    reported: list[Health] = []

    def probe() -> Health:
        return next(seen, Health("b"))

    watch = HealthWatch(probe, period_s=0.001)

    def on_change() -> None:
        reported.append(watch.latest)
        if watch.latest == Health("b"):
            changed.set()

    watch.start(on_change)
    assert changed.wait(30)
    watch.pause()
    watch.resume()
    watch.stop()
    assert reported == [Health("a"), Health("b")]
