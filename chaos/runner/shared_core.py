"""Confines the nodes of a local cluster to one core, and this process to the others.

A flood costs its generator CPU time, too. On the nodes' cores it would lower the capacity that it is compared with, and
it could not offer a multiple of what nodes with a core each can do.
"""

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def on_one_core(node_pids: Collection[int]) -> Iterator[None]:
    """Separate the cores during the block. That needs Linux and two cores; elsewhere nothing changes."""
    cores = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else set()
    if len(cores) < 2:
        yield
        return

    own_pid = os.getpid()
    node_core = sorted(cores)[own_pid % len(cores)]  # parallel runs should choose different ones
    try:
        _confine(node_pids, {node_core})
        _confine([own_pid], cores - {node_core})
        yield
    finally:
        _confine([own_pid, *node_pids], cores)


def _confine(pids: Collection[int], cores: set[int]) -> None:
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").glob("*"):
            with suppress(ProcessLookupError):  # the thread has ended
                os.sched_setaffinity(int(thread.name), cores)
