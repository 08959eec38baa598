"""Identifies the task or thread that makes a call, and the transactions around it."""

from asyncio import Task, current_task
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from threading import Thread, current_thread
from typing import Any

Caller = Task[Any] | Thread
open_scopes: ContextVar[tuple[Any, ...]] = ContextVar("kvstore_transactions", default=())
"""The `scopes.Scope` of each transaction around a call, the innermost last. None stands for an `independent` block.

It is not in `transactions/scopes.py`, because lower packages clear it for background work.
"""


def current_caller() -> Caller:
    try:
        return current_task() or current_thread()
    except RuntimeError:  # this thread has no event loop
        return current_thread()


@contextmanager
def independent() -> Iterator[None]:
    """Allow calls without `tx` in a transaction's function or block. They take effect in each attempt, even in a failed
    one.

        @db.transactional
        def log_in(tx, user, password):
            if tx.get(f"password:{user}") != password:
                with kvstore.independent():
                    db.increment(f"failures:{user}")
                raise PermissionError(user)

    A logging handler that writes to the store needs it in its `emit`.

    Do not write keys that the transaction uses: it would conflict, and then wait for its own lock until the timeout.
    """
    token = open_scopes.set((*open_scopes.get(), None))
    try:
        yield
    finally:
        open_scopes.reset(token)
