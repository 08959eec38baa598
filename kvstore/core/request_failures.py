"""Confines an unexpected exception to the request that has caused it.

An exception in a step ends the node, because its state may be half changed. That is not so while a request is only
decoded, checked or decided, and its retries would end one node after the other. Such code runs in a block:

    with before_any_change:
        batch = check_write(request, place, check_room)

The block must leave all rows, logs, locks and queues as they were.
"""

from traceback import walk_tb
from types import TracebackType
from typing import Final

from kvstore.core.errors import KvError, RequestFailed

FRAMES_MAX: Final = 6


def request_error(error: Exception) -> KvError:
    """Return the error for the client. The text of an exception may quote stored data, so it is left out."""
    if isinstance(error, KvError):
        return error
    frames = [f"{frame.f_globals.get('__name__')}:{line}" for frame, line in walk_tb(error.__traceback__)]
    return RequestFailed(
        f"the node could not handle this request ({type(error).__name__} in {' > '.join(frames[-FRAMES_MAX:])}); "
        "nothing was done: do not send it again, and report this message"
    )


class _BeforeAnyChange:
    """Raises RequestFailed for an unexpected exception. An OSError is a fault of the machine, and passes."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        if isinstance(error, Exception) and not isinstance(error, KvError | OSError):
            raise request_error(error) from error


before_any_change: Final = _BeforeAnyChange()
