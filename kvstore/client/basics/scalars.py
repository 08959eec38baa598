"""Lets the scalars of numpy count as Python's own numbers, without importing numpy."""

import sys
from typing import cast


def plain_scalar[T](value: T) -> T:
    """Return a number or truth value of numpy as an int, float or bool, and any other value unchanged."""
    numpy = sys.modules.get("numpy")
    if numpy is None or not isinstance(value, getattr(numpy, "generic", ())):
        return value
    # A timedelta64 is an integer, too, but would lose its unit.
    convert = {"i": int, "u": int, "f": float, "b": bool}.get(numpy.dtype(type(value)).kind)
    return value if convert is None else cast(T, convert(value))
