"""One call of a merge function, within a budget of steps.

A function has a budget, counted in executed lines and function calls. A time limit would stop a function on one node
and let it finish on another; the number of steps is the same on all nodes with the same version of Python. Lines differ
less between versions than bytecode instructions do. Lines of the standard library are free, since its code changes.

The budget cannot stop a call into C that does not return (`sum(itertools.count())`, a deadlock), the same in the
standard library, nor a function that catches `BaseException` and continues.
"""

import sys
from types import FrameType
from typing import Any, Final

from kvstore.crdt.merge_functions.functions import Merge, MergeFunction

STEPS_MAX: Final = 100_000
"""Budget for two values: about 50 ms, during which the node does nothing else."""


class Failed(Exception):
    """The function has no result for two values; the message is the reason."""


class MergeTimedOut(Failed):
    """The function exceeded its instruction budget."""


class MergeResultTooLarge(Failed):
    """The result is longer than any merge of the two values could be."""


class OutOfSteps(BaseException):
    """The budget is used up. Not an Exception, so that functions which catch those do not continue."""


class InstructionBudget:
    """Counts the remaining lines and function calls, with `sys.settrace`."""

    __slots__ = ("_is_importing", "remaining")

    def __init__(self, left: int) -> None:
        self.remaining = left
        self._is_importing = False

    def call(self, merge: Merge, one: Any, other: Any) -> Any:
        """Call the function. Raises OutOfSteps, even if the function caught it, and what the function raises."""
        before = sys.gettrace()
        sys.settrace(self._enter)
        try:
            result = merge(one, other)
        finally:
            sys.settrace(before)
        if self.remaining < 0:
            raise OutOfSteps
        return result

    def _enter(self, frame: FrameType, event: str, argument: Any) -> Any:
        if self._is_importing or str(frame.f_globals.get("__name__")).partition(".")[0] in sys.stdlib_module_names:
            return None

        # A lazy import runs in the first call of a process only, which must have the same result as all others.
        caller = frame.f_back
        if frame.f_code.co_name == "<module>" and caller and caller.f_code.co_filename.startswith("<frozen importlib"):
            self._is_importing = True
            return self._await_import
        return self._spend()

    def _await_import(self, frame: FrameType, event: str, argument: Any) -> Any:
        self._is_importing = event != "return"
        return self._await_import

    def _count(self, frame: FrameType, event: str, argument: Any) -> Any:
        return self._spend() if event == "line" else self._count

    def _spend(self) -> Any:
        self.remaining -= 1
        if self.remaining < 0:
            raise OutOfSteps
        return self._count


def merged(function: MergeFunction, steps: InstructionBudget, one: bytes, other: bytes) -> bytes:
    """Merge two values. Raises Failed."""
    form = function.form
    try:
        result = form.encode(steps.call(function.merge, form.decode(one), form.decode(other)))
    except OutOfSteps:
        raise MergeTimedOut("it does not terminate") from None
    except (Exception, SystemExit, GeneratorExit) as error:  # user code: the node continues whatever it raises
        raise Failed(f"it raises {type(error).__name__}: {error}"[:200]) from error
    if len(result) > bytes_max(one, other):
        raise MergeResultTooLarge(f"it returns {len(result)} bytes for values of {len(one)} and {len(other)}")
    return result


def bytes_max(one: bytes, other: bytes) -> int:
    """Return the size limit for the result of two values, with room for spaces, escapes and longer numbers."""
    return 4 * (len(one) + len(other)) + 64
