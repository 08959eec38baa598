"""Runs programs of the user. They end when kvstore ends, even if it is killed: see `supervisor`."""

import os
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE, Popen, TimeoutExpired, run
from types import TracebackType
from typing import Any, Self

from kvstore.system import IS_POSIX, supervisor

_COMMAND = (sys.executable, "-I", "-S", str(Path(supervisor.__file__)))


class Program:
    """A running command with all programs that it has started. They are ended at the end of the `with` block."""

    def __init__(
        self,
        words: Sequence[str],
        environment: Mapping[str, str] | None = None,
        until: float | None = None,
        **streams: Any,
    ) -> None:
        self._control, theirs = socket.socketpair()
        with theirs:
            if until is not None:
                self.extend_deadline(until)
            fd = theirs.fileno()
            self.process = Popen(
                [*_COMMAND, str(fd), *words], env=environment, pass_fds=[fd], process_group=0, **streams
            )

    def extend_deadline(self, until: float) -> None:
        """Let the command run until this time of `supervisor.now()`. The supervisor ends it a little earlier."""
        with suppress(BrokenPipeError):  # the command has ended
            self._control.sendall(f"{until}\n".encode())

    def wait(self, timeout_s: float | None = None) -> int | None:
        """Return the exit status as in a shell, or None if the command still runs.

        Raises OSError if the command cannot be run, and TimeoutError if its time was over.
        """
        try:
            code = self.process.wait(timeout_s)
        except TimeoutExpired:
            return None
        message = self._control.recv(100)
        if message == b"late":
            raise TimeoutError
        if message:
            raise OSError(int(message), os.strerror(int(message)))
        return code

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._control.close()
        self.process.wait()


def run_line(line: str, stdin: bytes | None = None, environment: Mapping[str, str] | None = None,
             *, captured: bool = False) -> tuple[int, bytes]:  # fmt: skip
    """Run a command line with the system shell. Return its exit status, and its output if `captured` is set."""
    if not IS_POSIX:  # without a supervisor
        done = run(line, shell=True, input=stdin, env=environment, stdout=PIPE if captured else None, check=False)
        return done.returncode, done.stdout or b""
    streams = {"stdin": None if stdin is None else PIPE, "stdout": PIPE if captured else None}
    with Program(["/bin/sh", "-c", line], environment, **streams) as running:
        output, _ = running.process.communicate(stdin)
        code = running.wait()
    return code or 0, output or b""
