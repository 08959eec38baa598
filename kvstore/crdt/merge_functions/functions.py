"""MergeFunction: a callable with a name, a version, a value format and samples; and three built-in ones.

`@merge_function` creates one. The built-in functions, which every node has, also serve as examples.
"""

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final

import msgspec

from kvstore.core.errors import ConfigError

Merge = Callable[[Any, Any], Any]
IDENTITY: Final = re.compile(r"([A-Za-z0-9][A-Za-z0-9_.-]{0,63})@([A-Za-z0-9][A-Za-z0-9_.-]{0,31})")
"""NAME@VERSION."""
_encode_json: Final = msgspec.json.Encoder(order="deterministic").encode


class Form(Enum):
    """The format of a merge function's arguments and result."""

    BYTES = "bytes"
    TEXT = "text"
    JSON = "json"

    def decode(self, data: bytes) -> Any:
        """Decode stored bytes. Raises ValueError (UnicodeDecodeError, msgspec.DecodeError) for invalid ones."""
        match self:
            case Form.BYTES:
                return data
            case Form.TEXT:
                return data.decode()
            case Form.JSON:
                return msgspec.json.decode(data)

    def encode(self, value: Any) -> bytes:
        """Encode a result; equal values give equal bytes: objects with sorted keys, sets as sorted lists. Raises
        TypeError.

        >>> Form.JSON.encode({"tea": 2, "milk": {3, 1}})
        b'{"milk":[1,3],"tea":2}'
        """
        if self is Form.JSON:
            return _encode_json(value)
        wanted = bytes if self is Form.BYTES else str
        if not isinstance(value, wanted):
            raise TypeError(f"a merge function of {self.value} returns {wanted.__name__}, not {type(value).__name__}")
        return value if isinstance(value, bytes) else value.encode()


@dataclass(frozen=True, slots=True)
class MergeFunction:
    """A merge function; calling it calls `merge`. Raises ConfigError for an invalid name, version or sample."""

    name: str
    version: str
    merge: Merge
    form: Form = Form.BYTES
    samples: tuple[Any, ...] = ()
    """Typical values, in the function's format."""

    def __post_init__(self) -> None:
        if not IDENTITY.fullmatch(str(self)):
            raise ConfigError(
                f"merge function {str(self)!r}: expected NAME@VERSION, each of letters, digits and _ . - after a "
                "letter or digit, with 64 and 32 at most"
            )
        for sample in self.samples:
            try:
                self.form.encode(sample)
            except (TypeError, ValueError) as error:
                raise ConfigError(
                    f"merge function {self}: the sample {sample!r} is not {self.form.value}: {error}"
                ) from error

    def __str__(self) -> str:
        return f"{self.name}@{self.version}"

    def __call__(self, one: Any, other: Any) -> Any:
        return self.merge(one, other)


def merge_function(
    name: str, *, version: str | int = 1, form: str = "bytes", samples: Iterable[Any] = ()
) -> Callable[[Merge], MergeFunction]:
    """Turn a function of two values into a merge function, which can be registered on nodes.

    `form` is the format of its arguments and result: `bytes`, `text` or `json`. `samples` are typical values: the laws
    are tested on them and on similar values. If the result of the function changes, it needs a new version. Raises
    ConfigError for an invalid name, version, form or sample.

    If the function raises an exception, or executes over 100,000 lines and calls for two values, readers get the
    siblings instead. Avoid C code and catching `BaseException`, because the node cannot interrupt those.

    >>> @merge_function("highest", form="json", samples=[1, 2])
    ... def highest(one, other):
    ...     return max(one, other)
    >>> str(highest), highest(3, 4)
    ('highest@1', 4)
    """
    forms = [each.value for each in Form]
    if form not in forms:
        raise ConfigError(f"merge function {name!r}: expected a form of {', '.join(forms)}, got {form!r}")

    def decorate(merge: Merge) -> MergeFunction:
        return MergeFunction(name, str(version), merge, Form(form), tuple(samples))

    return decorate


# ── built-in functions ────────────────────────────────────────────────────────────────────────────────────────────────

_TYPE_RANKS: Final = {type(None): 0, bool: 1, int: 2, float: 2, str: 3, list: 4, dict: 5}
"""The rank of each JSON type: of two types the one with the larger number wins."""


@merge_function(
    "json-union",
    form="json",
    samples=[
        {"milk": 1, "tags": ["new"]},
        {"milk": 2, "tea": 2, "tags": ["new", "gift"]},
        {"address": {"city": "London"}, "name": None},
        {"address": {"city": "Paris", "zip": 75001}, "name": "Ada"},
        [3, 1, {"milk": 1}],
    ],
)
def json_union(one: Any, other: Any) -> Any:
    """Combine the fields of objects, at any depth, and the elements of lists. Otherwise the larger value wins.

    >>> json_union({"milk": 1, "tags": ["new"]}, {"milk": 2, "tags": ["gift"]})
    {'milk': 2, 'tags': ['gift', 'new']}
    """
    if isinstance(one, dict) and isinstance(other, dict):
        both = {**one, **other}
        for key in one.keys() & other.keys():
            if _encode_json(one[key]) != _encode_json(other[key]):
                both[key] = json_union(one[key], other[key])
        return both
    if isinstance(one, list) and isinstance(other, list) and _encode_json(one) != _encode_json(other):
        elements = {_encode_json(element): element for element in (*one, *other)}
        return sorted(elements.values(), key=_rank)
    return max(one, other, key=_rank)


def _rank(value: Any) -> tuple[int, Any, bytes]:
    """Sort key: by type, then value; the encoded bytes distinguish 1 from 1.0, and order lists and objects."""
    return (_TYPE_RANKS[type(value)], None if isinstance(value, list | dict) else value, _encode_json(value))


@merge_function("lines", form="text", samples=["milk\ntea\n", "tea\nbread\n", "jam"])
def lines(one: str, other: str) -> str:
    """Return the lines of both texts, each once, sorted.

    >>> lines("milk\\ntea", "tea\\nbread")
    'bread\\nmilk\\ntea\\n'
    """
    if one == other:
        return one
    return "\n".join([*sorted({*one.split("\n"), *other.split("\n")} - {""}), ""])


@merge_function("longest", samples=[b"Dear", b"Dear Ada,", b"Dear Eve,"])
def longest(one: bytes, other: bytes) -> bytes:
    """Return the longer value, for values that only grow; of equally long ones the later in byte order.

    >>> longest(b"Dear Ada,", b"Dear")
    b'Dear Ada,'
    """
    return max(one, other, key=lambda value: (len(value), value))


BUILT_IN: Final[tuple[MergeFunction, ...]] = (json_union, lines, longest)
