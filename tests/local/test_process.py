"""A started process is never lost track of, never mistaken for another, and ends on request."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.local.process import AwakeTimeout, Process, start, start_watching, wait_until
from kvstore.system.processes import facts_of

SLEEPER = ("/bin/sh", "-c", "echo $$ is up; exec sleep 1000")
TIMEOUT_S = 60.0


def ignore(_: Process) -> None:
    return


def run(tmp_path: Path, *command: str) -> Process:
    return start(command or SLEEPER, tmp_path / "log", dict(os.environ), ignore)


def test_time_while_stopped_does_not_count_towards_a_timeout() -> None:
    moments = iter([100.0, 120.0, 145.0, 545.0, 560.0, 561.0])  # stopped between the second look and the third
    allowance = AwakeTimeout(60.0, lambda: next(moments))
    assert [allowance.is_exceeded for _ in range(5)] == [False, False, False, False, True]


def test_output_goes_to_the_log(tmp_path: Path) -> None:
    process = run(tmp_path, "/bin/sh", "-c", "echo out; echo err >&2; cat; echo $SHELL_WORD")
    assert process.wait(TIMEOUT_S)
    assert (tmp_path / "log").read_text() == "out\nerr\n\n"


def test_arguments_arrive_as_they_are(tmp_path: Path) -> None:
    assert run(tmp_path, "/bin/echo", "a  b", "$HOME", "*", "").wait(TIMEOUT_S)
    assert (tmp_path / "log").read_text() == "a  b $HOME * \n"


def test_a_process_is_paused_resumed_and_killed(tmp_path: Path) -> None:
    process = run(tmp_path)
    assert process.is_alive
    assert process.signal(signal.SIGSTOP)
    assert wait_until(lambda: process.state == "T", TIMEOUT_S)
    assert process.signal(signal.SIGCONT)
    assert wait_until(lambda: process.state in ("R", "S", "D"), TIMEOUT_S)
    assert process.signal(signal.SIGKILL)
    assert process.wait(TIMEOUT_S)
    assert process.signal(signal.SIGKILL) is False


def test_another_process_with_the_same_id_is_left_alone(tmp_path: Path) -> None:
    process = run(tmp_path)
    impostor = Process(pid=process.pid, began=process.began + 1)
    assert impostor.signal(signal.SIGKILL) is False
    assert not impostor.is_alive
    assert process.is_alive
    process.signal(signal.SIGKILL)
    assert process.wait(TIMEOUT_S)


def test_a_process_that_cannot_be_recorded_never_runs(tmp_path: Path) -> None:
    seen: list[Process] = []

    def full_disk(process: Process) -> None:
        seen.append(process)
        raise OSError("no space left")

    with pytest.raises(OSError, match="no space"):
        start(("/bin/sh", "-c", f"touch {tmp_path}/ran"), tmp_path / "log", {}, full_disk)
    assert seen[0].wait(TIMEOUT_S)
    assert not (tmp_path / "ran").exists()


def test_a_missing_command_ends_with_a_message(tmp_path: Path) -> None:
    assert run(tmp_path, "/no/such/program").wait(TIMEOUT_S)
    assert "/no/such/program" in (tmp_path / "log").read_text()


def test_a_watcher_sees_its_stdin_end(tmp_path: Path) -> None:
    process, ours = start_watching(("/bin/cat",), tmp_path / "log", {})
    try:
        os.write(ours, b"still here\n")
        assert wait_until(lambda: (tmp_path / "log").read_text() == "still here\n", TIMEOUT_S)
        assert process.is_alive
    finally:
        os.close(ours)
    assert process.wait(TIMEOUT_S)


def test_other_children_do_not_keep_the_pipe_open(tmp_path: Path) -> None:
    process, ours = start_watching(("/bin/cat",), tmp_path / "log", {})
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as other:
        os.close(ours)
        assert process.wait(TIMEOUT_S)
        assert other.poll() is None
        other.communicate(b"\n")


MANY_THREADS = """
import sys, threading, time
for _ in range(3):
    threading.Thread(target=time.sleep, args=(1000,), daemon=True).start()
sys.stdout.write("up"); sys.stdout.flush()
threading.Thread(target=print).start()
import ctypes
ctypes.CDLL(None).pthread_exit(None)
"""


def test_a_process_is_there_until_its_last_thread_is_gone(tmp_path: Path) -> None:
    """Its first thread has ended, so the kernel reports a zombie; but it still runs and holds its resources."""
    process = run(tmp_path, sys.executable, "-c", MANY_THREADS)
    assert wait_until(lambda: process.state == "Z", TIMEOUT_S)
    assert process.is_alive
    process.signal(signal.SIGKILL)
    assert process.wait(TIMEOUT_S)
    with pytest.raises(ChildProcessError):
        os.waitpid(process.pid, os.WNOHANG)


def test_an_unreaped_zombie_counts_as_ended(tmp_path: Path) -> None:
    """The child ends only after `sleep` has replaced its parent, because the shell would reap it."""
    parent = run(tmp_path, "/bin/sh", "-c", "sleep 1000 & echo $!; exec sleep 1000")
    assert wait_until(lambda: Path(f"/proc/{parent.pid}/comm").read_text() == "sleep\n", TIMEOUT_S)
    pid = int((tmp_path / "log").read_text())
    child = Process(pid=pid, began=facts_of(pid).began)
    assert child.signal(signal.SIGKILL)
    assert wait_until(lambda: facts_of(pid).state == "Z", TIMEOUT_S)
    assert not child.is_alive
    parent.signal(signal.SIGKILL)
    assert parent.wait(TIMEOUT_S)
