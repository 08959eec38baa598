"""Accepts a resolver of the values alone, such as `max`, beside one of the key and the values."""

from annotationlib import Format
from collections.abc import Callable
from dataclasses import dataclass
from inspect import Signature, isbuiltin, signature
from types import FunctionType
from typing import Any

from kvstore.core.errors import InvalidRequest

Resolver = Callable[[bytes, list[Any]], Any]
"""Function that resolves siblings: gets the key and its concurrent values, oldest first, and returns one value."""
ValuesResolver = Callable[[list[Any]], Any]
"""The same without the key."""


@dataclass(frozen=True, slots=True)
class _WithoutKey:
    function: ValuesResolver

    def __call__(self, key: bytes, values: list[Any]) -> Any:
        return self.function(values)


def with_key_argument(function: Callable[..., Any]) -> Resolver:
    """Return a resolver that takes the key and the values. Raises InvalidRequest unless exactly one form fits.

    Without this check, a wrong function would fail only at the first conflict.
    """
    if isinstance(function, FunctionType) and not function.__defaults__:
        code = function.__code__
        if code.co_argcount == 2 and not code.co_kwonlyargcount:
            return function  # the usual case, and `signature` is slow

    # `max` and `sum` accept two arguments, but not a key and a list.
    if isbuiltin(function):
        return _WithoutKey(function)
    try:
        parameters = signature(function, annotation_format=Format.STRING)  # they may name what is not imported
    except ValueError:  # a builtin in a wrapper, such as `partial(max, key=len)`
        return _WithoutKey(function)

    declared = parameters.format(quote_annotation_strings=False)
    takes_values = _accepts(parameters, 1)
    takes_key_and_values = _accepts(parameters, 2)
    if takes_values and takes_key_and_values:
        raise InvalidRequest(
            f"the resolver {declared} could take (values) or (key, values): declare it as (key, values) or as "
            "(values, *, option=…), or pass `lambda values: function(values)`"
        )
    if not takes_values and not takes_key_and_values:
        raise InvalidRequest(f"a resolver takes (values) or (key, values), but this one takes {declared}")
    return _WithoutKey(function) if takes_values else function


def _accepts(parameters: Signature, count: int) -> bool:
    try:
        parameters.bind(*range(count))
    except TypeError:
        return False
    return True
