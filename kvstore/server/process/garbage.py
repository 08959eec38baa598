"""Garbage collection in the process of a node, and the return of freed memory to the system.

Python collects after a number of new objects, whatever their size. A few reference cycles with large values may then
keep gigabytes, so no request may leave its values in one (`tests/support/garbage.py`). A timer for young objects is no
remedy: it would make every open connection old, and keep Python from ever collecting those.
"""

import asyncio
import ctypes
import gc
import sys
import time

from kvstore.node.replicas.registry import Replicas

THRESHOLDS = (50_000, 20, 20)
"""A node creates many small objects and hardly any cycles, so collections at the default rate only cost pauses."""
INTERVAL_S = 5.0
"""Seconds between two checks."""
SHARE_MAX = 0.005
"""Share of the time that collections for removed replicas may take."""
BLOCKS_MAX = 1_000_000
"""They wait while more objects are allocated: three million take as long as an election timeout."""
BUSY_S = 0.5
IDLE_SHARE = 0.05
"""Freed memory goes back to the system after that much CPU time, in the first interval that uses less than this."""


def tune_collector() -> None:
    gc.freeze()  # objects created by imports are never garbage
    gc.set_threshold(*THRESHOLDS)


async def free_removed_replicas(replicas: Replicas) -> None:
    """Collect garbage after replicas were moved away or dropped.

    The parts of a replica refer to each other and to the end of its log, and they are too old for all but the rare full
    collections.
    """
    freed = 0
    seconds = 0.0
    while True:
        removed = replicas.removed_count  # before the wait, in which the disk writes that refer to them end
        await asyncio.sleep(max(INTERVAL_S, seconds / SHARE_MAX))
        if removed > freed and sys.getallocatedblocks() <= BLOCKS_MAX:
            began = time.thread_time()
            gc.collect()
            freed = removed
            seconds = time.thread_time() - began


async def return_freed_memory() -> None:
    """Give freed memory back to the system when the node has become idle.

    By itself glibc returns only the end of its heap, so a node would stay as large as it was under its highest load.
    """
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    trimmed_at = 0.0
    while trim is not None:
        began = time.process_time()
        await asyncio.sleep(INTERVAL_S)
        now = time.process_time()
        if now - began < IDLE_SHARE * INTERVAL_S and now - trimmed_at > BUSY_S:
            trim(ctypes.c_size_t(0))
            trimmed_at = time.process_time()
