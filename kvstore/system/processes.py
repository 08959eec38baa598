"""Processes: their state and identity, forks, and the limit of open files."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.system import IS_POSIX

_STATE, _THREADS, _START_TIME = 0, 17, 19  # fields of /proc/PID/stat after the name, which may contain anything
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
    except (FileNotFoundError, ProcessLookupError):
        return None
    fields = text.rpartition(")")[2].split()
    return ProcessFacts(fields[_STATE], int(fields[_THREADS]), int(fields[_START_TIME]))


def _facts_by_psutil(pid: int) -> ProcessFacts | None:
    """Linux does without psutil, because the files of its local clusters have start times in the unit of /proc."""
    import psutil

    states: dict[str, str] = {psutil.STATUS_STOPPED: "T", psutil.STATUS_ZOMBIE: "Z"}
    try:
        process = psutil.Process(pid)
        # The hash covers the id and the start time. Unlike `create_time`, it stays the same when the clock is set.
        return ProcessFacts(states.get(process.status(), "R"), process.num_threads(), hash(process))
    except psutil.ZombieProcess:
        return ProcessFacts("Z", 0, None)
    except (psutil.NoSuchProcess, psutil.AccessDenied):
        return None


def thread_names() -> set[str]:
    """Return the kernel's names for the threads of this process, also those of C libraries; none without /proc."""
    names = set()
    for thread in Path("/proc/self/task").glob("*"):
        with suppress(OSError):  # it has ended
            names.add((thread / "comm").read_text(encoding="utf-8", errors="replace").strip())
    return names


def call_in_forked_child(function: Callable[[], object]) -> None:
    """Call a function in the child after each fork. Windows has no forks."""
    if IS_POSIX:
        os.register_at_fork(after_in_child=function)


def raise_file_limit() -> None:
    """Allow as many open files as the system does. With the usual 1,024, idle clients could take all of them."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, max(soft, _OPEN_MAX)):
        with suppress(ValueError, OSError):  # the hard limit may exceed that of the kernel
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return
