"""Identifies the task or thread that makes a call, and the transactions around it."""

from asyncio import Task, current_task
from contextvars import ContextVar
from threading import Thread, current_thread
from typing import Any

Caller = Task[Any] | Thread
open_scopes: ContextVar[tuple[Any, ...]] = ContextVar("kvstore_transactions", default=())
"""The `scopes.Scope` of each transaction around a call, the innermost last. None stands for an `independent` block.

It is not in `scopes.py`, because the runtime, which that module builds on, clears it for background work.
"""


def current_caller() -> Caller:
    try:
        return current_task() or current_thread()
    except RuntimeError:  # this thread has no event loop
        return current_thread()
