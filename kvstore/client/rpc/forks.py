"""What happens to clients in a forked child.

Only the thread that forks continues in the child. The event loops of other threads stop there, but share their sockets
and epoll with the parent. So the child uses none of these objects. It keeps them until the process ends, and each
client connects anew on its next use, with a new client id. Other objects detect a fork by comparing that id.
"""

import ctypes
import os
import sys
from typing import Protocol
from weakref import WeakSet

from kvstore.client.basics.green_threads import green_library
from kvstore.system.processes import call_in_forked_child


class ForkAware(Protocol):
    """An object that must be reset in a forked child."""

    def on_fork(self) -> None:
        """Reset the object in the child. No other thread runs; do not wait for any of them."""
        ...


_fork_aware: "WeakSet[ForkAware]" = WeakSet()
_inherited_grpc = False


def register_fork_aware(listener: ForkAware) -> None:
    """Call the object's `on_fork` in every forked child, as long as the object exists."""
    _fork_aware.add(listener)


def never_finalize(value: object) -> None:
    """Never finalize an object and what it refers to, not even at exit: that would affect connections of the parent."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


def uses_grpcio() -> bool:
    """Return whether the user has chosen grpcio's channel, and it can work: not after a fork, or with green threads."""
    return os.environ.get("KVSTORE_GRPC") == "grpcio" and not _inherited_grpc and green_library() is None


def _in_child() -> None:
    global _inherited_grpc
    _inherited_grpc = "grpc" in sys.modules
    for listener in list(_fork_aware):
        listener.on_fork()


call_in_forked_child(_in_child)
