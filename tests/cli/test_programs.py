"""Programs of the user: all of them end when kvstore does, and they own the terminal while they run."""

import os
import pty
import select
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from kvstore.cli.programs import Program, run_line
from kvstore.system.supervisor import now

TIMEOUT_S = 30
SCRIPT = """\
sh -c 'echo $$ > child; exec sleep 60' &
(setsid sh -c 'echo $$ > orphan; exec sleep 60' &)
timeout 60 sh -c 'echo $$ > grandchild; {ignore}; sleep 60; sleep 60'
"""
"""Programs in the group of the script, in a session of their own, and in a group of their own."""
PIDS = ("child", "orphan", "grandchild")
RUN = """\
import sys
from kvstore.cli.programs import Program
with Program(["bash", "-c", sys.argv[1]]) as running:
    print("begun", flush=True)
    sys.exit(running.wait())
"""
INTERACTIVE = """\
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
print("got", input())
signal.sigwait([signal.SIGINT])
print("caught")
print("got", input())
"""
"""Waits for Ctrl-C with `sigwait`: bash delays a trap until the next input if the signal arrives just before `read`."""


def until(holds: Callable[[], object]) -> None:
    end = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.01)


def pids_in(folder: Path) -> list[int]:
    until(lambda: all((folder / name).exists() and (folder / name).read_text().strip() for name in PIDS))
    return [int((folder / name).read_text()) for name in PIDS]


def runs(pid: int) -> bool:
    """A zombie counts as ended."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] not in "ZX"
    except OSError:
        return False


def test_all_programs_end_when_kvstore_is_killed(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", RUN, SCRIPT.format(ignore=":")], cwd=tmp_path, stdout=subprocess.PIPE
    ) as kvstore:
        pids = pids_in(tmp_path)
        assert all(map(runs, pids))
        kvstore.kill()
        until(lambda: not any(map(runs, pids)))


def test_a_signal_goes_to_all_programs(tmp_path: Path) -> None:
    with Program(["bash", "-c", f"cd {tmp_path}; {SCRIPT.format(ignore=':')}"]) as running:
        pids = pids_in(tmp_path)
        running.process.send_signal(signal.SIGTERM)
        assert running.wait() == 128 + signal.SIGTERM
        assert not any(map(runs, pids))


def test_all_programs_have_ended_when_the_time_is_up(tmp_path: Path) -> None:
    script = SCRIPT.format(ignore='trap "" TERM')
    with Program(["bash", "-c", f"cd {tmp_path}; {script}"], until=now() + TIMEOUT_S) as running:
        pids = pids_in(tmp_path)
        end = now() + 1.5
        running.extend_deadline(end)
        with pytest.raises(TimeoutError):
            running.wait()
        assert not any(map(runs, pids))


def test_background_programs_of_a_command_keep_running(tmp_path: Path) -> None:
    code, output = run_line(f"cd {tmp_path}; sleep 60 > /dev/null & echo $!; exit 3", captured=True)
    assert code == 3 and runs(int(output))
    os.kill(int(output), signal.SIGKILL)


def test_a_line_has_its_input_and_output() -> None:
    assert run_line(
        "wc -c; echo $NAME", b"x" * 200_000, os.environ | {"NAME": os.fsdecode(b"caf\xe9")}, captured=True
    ) == (
        0,
        b"200000\ncaf\xe9\n",
    )
    assert run_line("exit 5", b"x" * 200_000) == (5, b"")  # it reads nothing
    with Program(["no-such-program"]) as running, pytest.raises(FileNotFoundError):
        running.wait()


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_program_can_read_the_terminal_and_receives_ctrl_c() -> None:
    """As in `kvstore lock x -- bash`: kvstore is between a terminal and an interactive program."""
    script = shlex.join(["exec", sys.executable, "-c", INTERACTIVE])
    pid, terminal = pty.fork()
    if pid == 0:
        os.execv(sys.executable, [sys.executable, "-c", RUN, script])
    seen = b""

    def shown(text: bytes) -> bool:
        nonlocal seen
        if select.select([terminal], [], [], 0.01)[0]:
            seen += os.read(terminal, 1000)
        return text in seen

    until(lambda: shown(b"begun"))
    os.write(terminal, b"one\n")
    until(lambda: shown(b"got one"))
    os.write(terminal, b"\x03")
    until(lambda: shown(b"caught"))
    os.write(terminal, b"two\n")
    until(lambda: shown(b"got two"))
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
    os.close(terminal)
