"""The default of arguments that may be left out, but for which None means something else or is refused.

A missing key has the version None in leader mode, so `if_version=None` is a condition. A bound of `delete_range` that
is None or empty is a mistake, which must not widen the range.
"""

from typing import Any, Final

OMITTED: Final[Any] = object()


def or_omitted[T](value: T | None) -> T:
    """Return the argument for a caller whose None does mean "left out", such as an option of a command."""
    argument: T = OMITTED if value is None else value
    return argument
