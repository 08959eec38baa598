"""Keeps gRPC's core from installing its fork handlers, which crash children of a process with an asyncio channel.

The core reads the setting when it starts, and any channel may be the one that starts it. If the program has
started the core by itself, the handlers are there to stay, and clients avoid the core instead.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Final

from kvstore.system.processes import thread_names

SETTING: Final = "GRPC_ENABLE_FORK_SUPPORT"
_CORE_THREADS: Final = frozenset({"grpc_global_tim", "event_engine", "lifeguard"})
"""grpcio has no function that says whether its core runs, but these threads exist only then."""


@cache
def has_fork_handlers() -> bool:
    """Return whether the core ran with its fork handlers before kvstore first used it. It is known only on Linux."""
    is_disabled = os.environ.get(SETTING, "").lower() in ("0", "false", "no")
    return not is_disabled and not _CORE_THREADS.isdisjoint(thread_names())


@contextmanager
def without_fork_handlers() -> Iterator[None]:
    """Prevent gRPC's core from installing fork handlers if it starts in this block."""
    has_fork_handlers()  # caches the answer before this block starts the threads
    is_set = SETTING in os.environ
    os.environ.setdefault(SETTING, "0")
    try:
        yield
    finally:
        if not is_set:
            os.environ.pop(SETTING, None)
