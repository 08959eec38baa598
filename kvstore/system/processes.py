"""Processes: their state and identity, forks, page faults, and the limit of open files."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.system import IS_POSIX

if IS_POSIX:
    import resource

    _FAULTS_OF: Final = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)

POLL_S: Final = 0.005
# Fields of /proc/PID/stat, counted from after the name, which may contain anything.
_STATE = 0
_THREADS = 17
_START_TIME = 19
_OPEN_MAX: Final = 10_240
"""The number of open files that macOS always allows."""


class ProcessFacts(NamedTuple):
    state: str
    """As in `ps`: T if it is stopped, Z or X if it is a zombie."""
    threads: int
    began: int | None
    """Derived from the start time, so it differs for a later process with this id. macOS may not tell for a zombie."""


def facts_of(pid: int) -> ProcessFacts | None:
    """Return what the kernel knows about a process of this user, or None if there is none."""
    if not os.path.exists("/proc/self/stat"):
        return _facts_by_psutil(pid)
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return None
    fields = text.rpartition(")")[2].split()
    return ProcessFacts(fields[_STATE], int(fields[_THREADS]), int(fields[_START_TIME]))


def _facts_by_psutil(pid: int) -> ProcessFacts | None:
    """Linux does without psutil, because the files of its local clusters have start times in the unit of /proc."""
    import psutil  # noqa: PLC0415  # only macOS has it, and a node would fail to resolve a lazy import

    states: dict[str, str] = {psutil.STATUS_STOPPED: "T", psutil.STATUS_ZOMBIE: "Z"}
    try:
        process = psutil.Process(pid)
        # The hash covers the id and the start time. Unlike `create_time`, it stays the same when the clock is set.
        return ProcessFacts(states.get(process.status(), "R"), process.num_threads(), hash(process))
    except psutil.ZombieProcess:
        return ProcessFacts("Z", 0, None)
    except psutil.NoSuchProcess, psutil.AccessDenied:
        return None


@dataclass(frozen=True, slots=True)
class Process:
    """A process in its stored form. The start time identifies it, because the id may have been reused."""

    pid: int
    began: int
    """See `ProcessFacts.began`."""

    @property
    def state(self) -> str | None:
        """The kernel's state: R, S, T (stopped by SIGSTOP) …, or None if the process is gone. Reaps an ended child.

        A process is gone when its last thread has ended. Until then its ports are in use, even if it is a zombie
        already.
        """
        facts = facts_of(self.pid)
        if facts is None or facts.began not in (None, self.began):
            return None
        return None if facts.state in "ZX" and _has_ended(self.pid) else facts.state

    @property
    def is_alive(self) -> bool:
        return self.state is not None

    @property
    def is_stopped(self) -> bool:
        """Whether the process exists and is stopped until SIGCONT."""
        return (self.state or "") in ("T", "t")

    def signal(self, number: signal.Signals) -> bool:
        """Send a signal, if this is still the process that was started. Return False if it is gone."""
        if not self.is_alive:
            return False
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)
            return True
        return False

    def wait(self, seconds: float) -> bool:
        """Wait for the end of the process. Return whether it ended within `seconds`."""
        return wait_until(lambda: not self.is_alive, seconds)


def _has_ended(zombie: int) -> bool:
    """Return whether a zombie has no threads left. The kernel allows a child to be reaped only then."""
    try:
        return os.waitpid(zombie, os.WNOHANG) != (0, 0)
    except ChildProcessError:  # not a child of this process; its parent may reap it later
        facts = facts_of(zombie)
        return facts is None or facts.threads <= 1


def wait_until(holds: Callable[[], bool], seconds: float) -> bool:
    """Poll a condition. Return whether it became true within `seconds`."""
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)
    return True


def call_in_forked_child(function: Callable[[], object]) -> None:
    """Call a function in the child after each fork. Windows has no forks."""
    if IS_POSIX:
        os.register_at_fork(after_in_child=function)


def raise_file_limit() -> None:
    """Allow as many open files as the system does. With the usual 1,024, idle clients could take all of them."""

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, max(soft, _OPEN_MAX)):
        with suppress(ValueError, OSError):  # the hard limit may exceed that of the kernel
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def major_faults() -> int:
    """Return how often this thread has waited for a page from the disk. macOS counts the whole process."""
    return resource.getrusage(_FAULTS_OF).ru_majflt
