"""Accepts a resolver of the values alone, such as `max`, beside one of the key and the values."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from inspect import Signature, isbuiltin, signature
from types import FunctionType
from typing import Any, Final, NamedTuple

from kvstore.client.ignored_options import warn_once
from kvstore.client.transactions.callers import current_caller, line_of
from kvstore.core.errors import InvalidRequest

Resolver = Callable[[bytes, list[Any]], Any]
"""Function that resolves siblings: gets the key and its concurrent values, oldest first, and returns one value."""
ValuesResolver = Callable[[list[Any]], Any]
"""The same without the key."""
_SINGULAR_ENDINGS: Final = ("ss", "us", "alias", "bytes")
"""A parameter such as `address`, `status` or `id_bytes` is one thing, so it may be the key."""


@dataclass(frozen=True, slots=True)
class _WithoutKey:
    function: ValuesResolver

    def __call__(self, key: bytes, values: list[Any]) -> Any:
        return self.function(values)


class _Use(IntEnum):
    """How clearly a function has taken an argument for the values."""

    NONE = 0
    AMBIGUOUS = 1
    """It has done what fits a key as well, such as `len`."""
    CERTAIN = 2


class _WatchedValues(list[Any]):
    """Notes in `uses` what a function does with the values. It may slice them, or a key."""

    def __init__(self, values: list[Any], uses: set[_Use]) -> None:
        super().__init__(values)
        self.uses = uses

    def __iter__(self) -> Iterator[Any]:
        return (self[position] for position in range(len(self)))

    def __reversed__(self) -> Iterator[Any]:
        return iter(self[::-1])

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return _WatchedValues(super().__getitem__(index), self.uses)
        self.uses.add(_Use.CERTAIN)
        return super().__getitem__(index)

    def __getattribute__(self, name: str) -> Any:
        if name in ("sort", "pop", "copy", "index", "count", "remove"):
            self.uses.add(_Use.AMBIGUOUS if name in ("index", "count") else _Use.CERTAIN)
        return super().__getattribute__(name)

    def __contains__(self, value: object) -> bool:
        is_found = super().__contains__(value)
        self.uses.add(_Use.CERTAIN if is_found else _Use.AMBIGUOUS)
        return is_found

    def __add__(self, other: list[Any]) -> list[Any]:
        return [*self] + other if isinstance(other, list) else NotImplemented  # noqa: RUF005

    def __len__(self) -> int:
        self.uses.add(_Use.AMBIGUOUS)
        return super().__len__()

    def __bool__(self) -> bool:
        """`if option:` shows nothing."""
        return super().__len__() > 0


class _Trial(NamedTuple):
    """The outcome of calling a resolver in one of its forms."""

    use: _Use
    result: Any = None
    error: Exception | None = None
    returns_values: bool = False

    @classmethod
    def of(cls, function: ValuesResolver, values: list[Any]) -> "_Trial":
        uses = {_Use.NONE}
        try:
            result = function(_WatchedValues(values, uses))
        except Exception as error:
            return cls(max(uses), error=error)
        if isinstance(result, _WatchedValues):
            return cls(max(*uses, _Use.AMBIGUOUS), list(result), returns_values=True)
        return cls(max(uses), result)

    def outcome(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.result


@dataclass(frozen=True, slots=True)
class _EitherForm:
    """Released programs have both `(cart_id, carts=None)` and `(carts, limit=None)`. Only a call tells them apart.

    No list sees all its uses. So unless the function has clearly read the values alone, its first name decides.
    """

    function: Callable[..., Any]
    begins_with_plural: bool

    def __call__(self, key: bytes, values: list[Any]) -> Any:
        alone = _Trial.of(self.function, values)
        if alone.use is _Use.CERTAIN or alone.returns_values:
            return alone.outcome()
        if alone.error is not None:
            return self.function(key, values)

        if self.begins_with_plural:
            with_key = _Trial.of(partial(self.function, key), values)
            contradicts_result = with_key.error is not None and alone.use is not _Use.NONE
            return with_key.outcome() if with_key.use > alone.use and not contradicts_result else alone.result

        try:
            return self.function(key, values)
        except Exception:
            if alone.use is _Use.NONE:
                raise
            return alone.result


def with_key_argument(function: Callable[..., Any]) -> Resolver:
    """Return a resolver that takes the key and the values. Raises InvalidRequest if the function fits neither form.

    Without this check, a wrong function would fail only at the first conflict.
    """
    if isinstance(function, FunctionType) and function.__code__.co_argcount == 2 and not function.__defaults__:
        return function  # the usual case, and `signature` is slow

    # `max` and `sum` accept two arguments, but not a key and a list.
    if isbuiltin(function):
        return _WithoutKey(function)
    try:
        parameters = signature(function)
    except ValueError:  # a builtin in a wrapper, such as `partial(max, key=len)`
        return _WithoutKey(function)

    if _accepts(parameters, 2):
        return _with_optional_second(function, parameters)
    if _accepts(parameters, 1):
        return _WithoutKey(function)
    raise InvalidRequest(f"a resolver takes (values) or (key, values), but this one takes {parameters}")


def _with_optional_second(function: Callable[..., Any], parameters: Signature) -> Resolver:
    """Tell `(key, values=())` from `(values, reverse=True)`. No release read these names otherwise."""
    first, *others = parameters.parameters.values()
    if first.kind is first.VAR_POSITIONAL or first.default is not first.empty:
        return function

    second = others[0]
    names_key = "key" in first.name or first.name in ("k", "_")
    if second.default is second.empty or names_key or second.name in ("values", "siblings"):
        return function
    if first.name == "values" or isinstance(second.default, int | float | str | bytes) or callable(second.default):
        return _WithoutKey(function)

    warn_once(
        f"{line_of(current_caller())}: the resolver ({first.name}, {second.name}=…) is tried with the values "
        "alone, and then with the key too: declare it as (key, values), or as (values, *, option)"
    )
    is_plural = first.name.endswith(("s", "list")) and not first.name.endswith(_SINGULAR_ENDINGS)
    return _EitherForm(function, is_plural)


def _accepts(parameters: Signature, count: int) -> bool:
    try:
        parameters.bind(*range(count))
    except TypeError:
        return False
    return True
