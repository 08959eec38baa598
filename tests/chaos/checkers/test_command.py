"""`kvstore chaos check`: last line, exit status, and clear words about bad files."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from chaos.history import HistoryRecorder, to_json_lines
from tests.support.chaos.check_command import ROOT, last_line, run
from tests.support.outside_data.cases import published
from tests.support.outside_data.verdicts import judged_cases, judged_histories

STALE = """\
INFO  jepsen.util - 0\t:invoke\t:write\t1
INFO  jepsen.util - 0\t:ok\t:write\t1
INFO  jepsen.util - 1\t:invoke\t:read\tnil
INFO  jepsen.util - 1\t:ok\t:read\tnil
"""
ENDLESS = "".join(f"{{:process {n} :type :invoke :f :acquire}}" for n in range(40)) + "".join(
    f"{{:process {n} :type :ok :f :acquire}}" for n in range(40)
)


def test_valid_is_status_0() -> None:
    result = run("--model", "cas-register", "-", text=STALE.replace(":ok\t:read\tnil", ":ok\t:read\t1"))
    assert (result.exit_code, last_line(result)) == (0, "valid")
    assert "2 operations" in result.stdout and "1 key" in result.stdout


def test_invalid_is_status_1_with_an_explanation() -> None:
    result = run("--model", "cas-register", "-", text=STALE)
    assert (result.exit_code, last_line(result)) == (1, "invalid")
    assert "state then: 1" in result.stdout
    assert "process 1: read -> None" in result.stdout.splitlines()[-1]


@pytest.mark.parametrize("encoding", ("utf-8-sig", "utf-16"))
def test_a_history_that_another_program_saved(encoding: str) -> None:
    events = [("invoke", "write", 0, 1), ("ok", "write", 0, 1), ("invoke", "read", 1, None), ("ok", "read", 1, 4)]
    history = [dict(zip(("type", "f", "process", "value"), event, strict=True)) for event in events]
    result = run("--model", "cas-register", "-", text=json.dumps(history, indent=1).encode(encoding))
    assert (result.exit_code, last_line(result)) == (1, "invalid")


def test_unknown_is_status_3() -> None:
    log = STALE.replace(":ok\t:read\tnil", ":ok\t:read\t1")
    result = run("--model", "cas-register", "--time-limit", "0", "-", text=log)
    assert (result.exit_code, last_line(result)) == (3, "unknown")
    assert "time limit" in result.stdout


@pytest.mark.parametrize("text", ("", "\n\n", "; nothing\n", "[]", "()"))
@pytest.mark.parametrize("model", ("cas-register", "bank", "list-append"))
def test_of_an_empty_history_nothing_is_known(text: str, model: str) -> None:
    result = run("--model", model, "-", text=text)
    assert (result.exit_code, last_line(result)) == (3, "unknown")
    assert "no operation was read" in result.stdout


WROTE_3, READ_4 = (
    [
        {"type": type_, "f": f, "process": process, "value": value}
        for type_, value in (("invoke", asked), ("ok", reported))
    ]
    for f, process, asked, reported in (("write", 0, 3, 3), ("read", 1, None, 4))
)


def as_lines(events: list[dict[str, Any]]) -> str:
    return "".join(json.dumps(event) + "\n" for event in events)


def with_processes(name: Callable[[int], object]) -> list[dict[str, Any]]:
    return [event | {"process": name(event["process"])} for event in (*WROTE_3, *READ_4)]


@pytest.mark.parametrize(
    "text",
    (
        as_lines(with_processes(int)),
        as_lines(with_processes(float)),
        as_lines(with_processes(str)),
        as_lines(with_processes("client-{}".format)),
        json.dumps(with_processes(int), indent=1),
        "\ufeff" + json.dumps(with_processes(int)),
        "\ufeff" + as_lines(with_processes(int)).replace("\n", "\r\n"),
        "\ufeff" + STALE.replace("\n", "\r\n"),
        "\n".join(json.dumps(event, indent=4) for event in with_processes(int)),
    ),
)
def test_a_wrong_answer_is_found_however_the_file_is_written(text: str) -> None:
    result = run("--model", "cas-register", "-", text=text)
    assert (result.exit_code, last_line(result)) == (1, "invalid")


@pytest.mark.parametrize(
    ("text", "status", "because"),
    (
        (as_lines(with_processes(lambda _: None)), 3, "4 events of processes that are not clients"),
        (as_lines(with_processes(lambda number: number + 0.5)), 2, "line 1: a process is a whole number"),
        (as_lines([*WROTE_3[:1], *READ_4[:1]]), 3, "no operation in it has an answer"),
        (as_lines([*WROTE_3, *READ_4])[:-9], 2, "line 4: not JSON"),
        (json.dumps([*WROTE_3, *READ_4])[:-1], 2, "never closed"),
        (json.dumps([*WROTE_3, *READ_4], indent=1)[:-30], 2, "not JSON"),
        ("INFO  jepsen.core - starting\n", 3, "1 lines about other things"),
    ),
)
def test_an_unread_history_is_not_valid(text: str, status: int, because: str) -> None:
    result = run("--model", "cas-register", "-", text=text)
    assert result.exit_code == status and because in result.output
    assert not result.stdout.endswith("\nvalid\n")


def test_a_cut_recording_is_neither_valid_nor_invalid_for_what_was_cut() -> None:
    recorder = HistoryRecorder()
    reading, writing = recorder.invoke("c1", "read", "k", None, 1), recorder.invoke("c2", "write", "k", 4, 1)
    recorder.ok(reading, 2, 4)
    recorder.ok(writing, 2)
    read, wrote = to_json_lines(recorder.operations())
    cases = ((f"{read}\n{wrote}\n", 0), (f"{read}\n{wrote[:-9]}", 3), (wrote[:-9], 3), (f"{read}\n", 1))
    for text, status in cases:
        assert run("--model", "cas-register", "-", text=text).exit_code == status


@pytest.mark.parametrize(
    ("text", "line"),
    (
        ("hello\n", 1),
        (STALE + "INFO  jepsen.util - 1\t:ok\n", 5),
        (STALE + "some words\n", 5),
        ("[{:process 1 :type :invoke :f :read}\n{:process 1", 2),
        ("[{:process 1 :type :invoke :f :read}\n 7]", 2),
        ('{"event": "ok", "id": 3, "at": 1}\n', 1),
        (b"INFO \xff\xfe\n", 1),
        ("{:process 1 :type :invoke :f :dance}", 1),
        ("{:process 1 :type :invoke :f :write :value 1}\n{:process 1 :type :ok :f :read :value 1}", 2),
    ),
)
def test_a_bad_file_is_status_2_and_its_line_is_named(text: str | bytes, line: int) -> None:
    result = run("--model", "cas-register", "-", text=text)
    assert result.exit_code == 2
    assert f"line {line}:" in result.stderr
    assert "valid" not in result.stdout


def test_bad_arguments_are_status_2() -> None:
    assert run("--model", "cas-register", "/no/such/file").exit_code == 2
    assert run("--model", "poetry", "-").exit_code == 2
    assert run("--model", "cas-register", "--initial", "[1", "-").exit_code == 2
    assert run("--model", "mutex", "--initial", "3", "-").exit_code == 2


def test_initial_overrides_the_source() -> None:
    read = "{:process 1 :type :invoke :f :read}{:process 1 :type :ok :f :read :value 5}"
    assert run("--model", "cas-register", "-", text=read).exit_code == 1
    assert run("--model", "cas-register", "--initial", "5", "-", text=read).exit_code == 0
    parts = "{:process 1 :type :invoke :f :txn :value [[:r :y nil]]}{:process 1 :type :ok :f :txn :value [[:r :y 2]]}"
    assert run("--model", "multi-register", "-", text=parts).exit_code == 1
    assert run("--model", "multi-register", "--initial", "{:x 1 :y 2}", "-", text=parts).exit_code == 0
    release = "{:process 1 :type :invoke :f :release}{:process 1 :type :ok :f :release}"
    assert run("--model", "mutex", "-", text=release).exit_code == 1
    assert run("--model", "mutex", "--initial", "held", "-", text=release).exit_code == 0


def test_our_own_recordings_are_read(tmp_path: Path) -> None:
    lines: list[str] = []
    recorder = HistoryRecorder(lines.append)
    recorder.ok(recorder.invoke("c", "put", "k", "v\n", 1), 2)
    recorder.ok(recorder.invoke("c", "get", "k", None, 3), 4, None)
    file = tmp_path / "history.jsonl"
    file.write_text("\n".join(lines) + "\n")
    result = run("--model", "register", str(file))
    assert (result.exit_code, last_line(result)) == (1, "invalid")
    assert str(file) in result.stdout


def test_a_value_with_line_ends_does_not_break_the_last_line() -> None:
    text = json.dumps(
        {
            "process": "c\nvalid",
            "kind": "get",
            "key": "k",
            "input": None,
            "output": "x\ny" * 200,
            "invoked_at": 1,
            "returned_at": 2,
            "outcome": "ok",
        }
    )
    result = run("--model", "register", "-", text=text)
    assert (result.exit_code, last_line(result)) == (1, "invalid")
    assert len(result.stdout.splitlines()[-1]) < 200


def test_forty_holders_of_one_lock_are_refused_at_once() -> None:
    result = run("--model", "mutex", "-", text=ENDLESS)
    assert (result.exit_code, last_line(result)) == (1, "invalid")


def assert_same_verdict(history):
    result = run("--model", history.model, str(history.path))
    expected = (0, "valid") if history.is_valid else (1, "invalid")
    assert (result.exit_code, last_line(result)) == expected, result.output


@pytest.mark.parametrize(
    ("source", "file"),
    [
        ("porcupine", "test_data/jepsen/etcd_000.log"),
        ("porcupine", "test_data/jepsen/etcd_002.log"),
        ("porcupine", "test_data/kv/c01-ok.txt"),
        ("porcupine", "test_data/kv/c50-bad.txt"),
        ("porcupine", "test_data/kv/c50-ok.txt"),
        ("knossos", "data/cas-register/bad/rethink-fail.edn"),
        ("knossos", "data/cas-register/good/memstress3-9.edn"),
        ("knossos", "data/cas-register/bad/bad-analysis.edn"),
        ("knossos", "data/mutex/bad/etcd.edn"),
        ("knossos", "data/multi-register/good/multi-register.edn"),
    ],
)
def test_recorded_histories_through_the_command(source, file):
    path = published(source, file)
    (history,) = (each for each in judged_histories(source) if each.path == path)
    assert_same_verdict(history)


SKEW = """\
{:type :invoke :process 1 :f :txn :value [[:r :x nil] [:append :y 1]]}
{:type :invoke :process 2 :f :txn :value [[:r :y nil] [:append :x 1]]}
{:type :ok :process 1 :f :txn :value [[:r :x []] [:append :y 1]]}
{:type :ok :process 2 :f :txn :value [[:r :y []] [:append :x 1]]}
"""


def test_transactions_are_judged_at_the_level_that_is_asked_for() -> None:
    assert run("--model", "list-append", "--level", "snapshot-isolation", "-", text=SKEW).exit_code == 0
    result = run("--model", "list-append", "-", text=SKEW)
    assert (result.exit_code, last_line(result)) == (1, "invalid")
    assert "G2-item: 2 transactions" in result.stdout and "operations a second" in result.stdout


@pytest.mark.parametrize("history", judged_cases("elle_cli"))
def test_histories_of_elle_cli(history):
    if history.path.stem != "counter":
        assert_same_verdict(history)
        return

    # The source calls a counter without reads valid. Our checkers never pass a history that proves nothing.
    assert history.is_valid and "read" not in history.path.read_text()
    assert last_line(run("--model", history.model, str(history.path))) == "unknown"


def test_sessions_in_a_directory(tmp_path: Path) -> None:
    (tmp_path / "T1.log").write_bytes(b"S" + bytes(8) + b"C" + bytes(8))
    result = run("--model", "rw-register", str(tmp_path))
    assert (result.exit_code, last_line(result)) == (0, "valid")


def test_an_operation_unknown_to_the_checker_is_status_2() -> None:
    result = run("--model", "rw-register", "-", text=SKEW)
    assert (result.exit_code, result.stdout.count("valid")) == (2, 0)
    assert "line 1: not a part" in result.stderr
    assert run("--model", "bank", "--initial", "[1]", "-", text="").exit_code == 2
    assert run("--model", "list-append", "--initial", "1", "-", text="").exit_code == 2


def test_as_a_process() -> None:
    command = [sys.executable, "-m", "chaos", "check", "--model", "cas-register", "-"]
    done = subprocess.run(command, input=STALE, text=True, capture_output=True, cwd=ROOT, timeout=60)
    assert done.returncode == 1
    assert done.stdout.splitlines()[-1].startswith("invalid")
    assert done.stderr == ""
