"""lock: a command under a lock of a real node, its exit code, and its end when the lock is lost."""

import sys
from collections.abc import Iterator
from pathlib import Path
from threading import Thread
from time import sleep

import pytest

import kvstore
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.real_client import command_line_on

PYTHON = ("--", sys.executable, "-c")


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kvstore.Client]:
    with kvstore.open(tmp_path_factory.mktemp("node") / "data") as db:
        yield db


@pytest.fixture
def line(db: kvstore.Client) -> CommandLine:
    return command_line_on(db)


def test_the_exit_code_is_that_of_the_command_and_the_lock_is_free_afterwards(
    line: CommandLine, db: kvstore.Client, capfd: pytest.CaptureFixture[str]
) -> None:
    script = "import os, sys; print(int(os.environ['KVSTORE_FENCE']) > 0, *sys.argv[1:]); sys.exit(9)"
    assert line("lock", "jobs", *PYTHON, script, "--ttl", "-o").code == 9
    assert capfd.readouterr().out == "True --ttl -o\n"
    assert line("lock", "jobs", *PYTHON, "import os; os.kill(os.getpid(), 9)").code == 128 + 9
    assert not db.exists("jobs")


def test_the_command_is_not_run_without_the_lock(line: CommandLine, db: kvstore.Client) -> None:
    with db.lock("jobs"):
        run = line("lock", "jobs", "--timeout", "2s", *PYTHON, "print('never')")
    assert run.code == 4 and "error: jobs is held by" in run.err and "--timeout 1m" in run.err


def test_a_command_that_cannot_be_run(line: CommandLine, db: kvstore.Client) -> None:
    run = line("lock", "jobs", "--", "no-such-program")
    assert run.code == 127 and "no-such-program cannot be run" in run.err
    run = line("lock", "jobs", "--ttl", "0s", *PYTHON, "print('never')")
    assert run.code == 2 and "ttl must be a positive number of seconds" in run.err
    assert not db.exists("jobs")


def test_the_lock_is_renewed_and_the_command_is_ended_when_that_fails(
    line: CommandLine, db: kvstore.Client, tmp_path: Path
) -> None:
    assert line("lock", "jobs", "--ttl", "3s", *PYTHON, "import time; time.sleep(3.2)").code == 0

    def steal() -> None:
        while not (tmp_path / "begun").exists():
            sleep(0.01)
        db.lock("jobs").force_release()

    competitor = Thread(target=steal)
    competitor.start()
    run = line("lock", "jobs", "--ttl", "3s", "--", "sh", "-c", f"touch {tmp_path}/begun; sleep 60; true")
    competitor.join()
    assert run.code == 4 and "the lock was lost, so the command was ended" in run.err


def test_a_signal_ends_the_command_and_releases_the_lock(line: CommandLine, db: kvstore.Client) -> None:
    run = line("lock", "jobs", *PYTHON, "import os, time; os.kill(os.getppid(), 15); time.sleep(60)")
    assert run.code == 128 + 15 and not db.exists("jobs")


def test_an_operator_finds_the_holder_and_ends_a_stuck_lock(line: CommandLine, db: kvstore.Client) -> None:
    db.lock("stuck", ttl="1h", value=b"worker-1").acquire()
    for words in (["get", "stuck"], ["delete", "stuck"]):
        run = line(*words)
        assert run.code == 2 and "--holder" in run.err and "--force-release" in run.err
    assert line("lock", "stuck", "--holder").out.strip() == b"worker-1"
    assert b"stuck" not in line("export").out

    assert line("lock", "stuck", "--force-release").code == 0
    assert line("lock", "stuck", "--holder").code == 1


@pytest.mark.parametrize("words", [[], ["--force-release", "--", "true"], ["--holder", "--force-release"]])
def test_the_command_does_exactly_one_thing(line: CommandLine, words: list[str]) -> None:
    assert line("lock", "jobs", *words).code == 2
