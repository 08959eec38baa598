"""Finds the transaction that a caller has passed to a `@transactional` function, which then joins it."""

from collections.abc import Callable
from contextlib import suppress
from inspect import signature
from typing import Any, ParamSpec, Protocol, TypeVar, overload

P = ParamSpec("P")
Tx_contra = TypeVar("Tx_contra", contravariant=True)
R_co = TypeVar("R_co", covariant=True)


class Transactional(Protocol[Tx_contra, P, R_co]):
    """A decorated function, which is called with or without a transaction."""

    __name__: str

    @overload
    def __call__(self, tx: Tx_contra, /, *arguments: P.args, **named: P.kwargs) -> R_co: ...

    @overload
    def __call__(self, *arguments: P.args, **named: P.kwargs) -> R_co: ...


def split_off_transaction(
    function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]
) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Return the transaction that is given for the function's first parameter, or None, and the other arguments."""
    if any(map(_is_transaction, (*arguments[:1], *named.values()))):
        parameters = signature(function)
        first = next(iter(parameters.parameters), "")
        if _is_transaction(named.get(first)):
            return named[first], arguments, {name: value for name, value in named.items() if name != first}

        # If an argument is missing, the function takes this transaction besides one of its own.
        if arguments and _is_transaction(arguments[0]):
            with suppress(TypeError):
                parameters.bind(*arguments, **named)
                return arguments[0], arguments[1:], named
    return None, arguments, named


def _is_transaction(value: object) -> bool:
    """Recognize those of both clients. The synchronous classes are built on this module, so it cannot import them."""
    return hasattr(type(value), "get_for_update")
