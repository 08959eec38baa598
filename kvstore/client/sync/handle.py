"""Handle: what the generated classes of the synchronous client have in common."""

from typing import TYPE_CHECKING, Any

from kvstore.client.sync.loop_thread import Runner

if TYPE_CHECKING:
    from kvstore.client.aio.lock import AsyncLock


class Handle:
    """An asynchronous object, and the thread whose event loop runs its coroutines."""

    _inner: Any

    def __init__(self, inner: Any, thread: Runner) -> None:
        self._inner, self._thread = inner, thread

    def __repr__(self) -> str:
        return repr(self._inner).replace("Async", "", 1)


def acquire_lock(lock: "AsyncLock", thread: Runner) -> int:
    """Acquire a lock. Releases it if an exception, such as KeyboardInterrupt, arrives after it was acquired."""
    was_held = lock._is_held
    try:
        return thread.run(lock.acquire())
    except BaseException:
        if not was_held:
            thread.post(lock._release_in_background)
        raise
