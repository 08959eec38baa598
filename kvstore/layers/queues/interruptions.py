"""Tells the exceptions that end a worker from those that are a failure of its job."""

import gc
from asyncio import CancelledError, FutureCallGraph, Timeout, capture_call_graph, current_task
from typing import Final

_SHUTDOWN_STATUSES: Final = (None, 0, 130, 143)
"""Success, and what shells report for SIGINT and SIGTERM."""


def is_shutdown(error: BaseException) -> bool:
    """Return whether an exception ends the worker, and says nothing about its job."""
    match error:
        case CancelledError():
            task = current_task()
            return task is not None and task.cancelling() > 0
        case SystemExit():
            return error.code in _SHUTDOWN_STATUSES
        case BaseExceptionGroup():
            return all(map(is_shutdown, error.exceptions))
    # gevent and eventlet end a green thread with GreenletExit. Their Timeout is no Exception either, but a failure.
    return isinstance(error, KeyboardInterrupt | GeneratorExit) or type(error).__name__ == "GreenletExit"


def is_timeout(error: BaseException | None) -> bool:
    """Return whether an `asyncio.timeout` or `wait_for` around the running code has caused this cancellation."""
    graph = capture_call_graph() if isinstance(error, CancelledError) else None
    return graph is not None and _has_expiring_timeout(graph)


def _has_expiring_timeout(graph: FutureCallGraph) -> bool:
    # A CancelledError does not name its cause, but a coroutine refers to the context managers of its open blocks.
    held = gc.get_referents(*(entry.frame.f_generator for entry in graph.call_stack))
    # `expired()` is true also for a timeout whose block has ended, and which a variable still has.
    states = (each._state.name for each in held if type(each) is Timeout)  # type: ignore[attr-defined]  # noqa: SLF001
    return "EXPIRING" in states or any(map(_has_expiring_timeout, graph.awaited_by))
