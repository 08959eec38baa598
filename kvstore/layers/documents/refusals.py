"""Recognises the mistakes in queries of fields without a declared type (pure).

JSON stores times, durations and decimals as text whose order is another one: "10" precedes "9". A field without a
declared type, such as one of a plain `dict`, does not say whether its text stands for such a value, or is only text. So
neither order may be assumed. And since any name may be such a field, a mistaken one would just match nothing.
"""

import re
from collections.abc import Iterable
from typing import Final

from kvstore.core.errors import InvalidRequest
from kvstore.indexing.index_format import Column, parsed
from kvstore.indexing.paths import values_at

_DECIMAL: Final = r"-?(0|[1-9]\d*)(\.\d+)?(E[+-]\d+)?"
_DURATION: Final = r"-?P(?=.*\d)(\d+Y)?(\d+D)?(T(\d+H)?(\d+M)?([\d.]+S)?)?"
NAIVE_TIME: Final = re.compile(r"(\d{4}-\d\d-\d\dT)?\d\d:\d\d:\d\d(\.\d+)?")  # it sorts as its text does
AWARE_TIME: Final = re.compile(NAIVE_TIME.pattern + r"(Z|[+-]\d\d:\d\d)")
_STORED_VALUE: Final = re.compile(f"{_DECIMAL}|{_DURATION}|{AWARE_TIME.pattern}")
_LOOKUPS: Final = (
    "[gl]te?|[gln]e|eq|n?in|not|range|between|isnull|exists|i?(exact|contains|startswith|endswith|like|regex)"
)
_OPERATOR: Final = re.compile(rf"(__({_LOOKUPS})|[<>!=]|\.\$\w+)$")
RANGE_ADVICE: Final = "a condition tests only equality, and a range is page(order_by=FIELD, start=…, end=…)"


def texts_in(column: Column, documents: Iterable[bytes]) -> set[str]:
    values = (value for data in documents for value in values_at(parsed(data), column.path, column.default))
    return {value for value in values if isinstance(value, str)}


def may_be_other_values(text: str) -> bool:
    """Return whether text has the form in which JSON stores values with another order."""
    return _STORED_VALUE.fullmatch(text) is not None


def ends_with_operator(name: str) -> bool:
    """Return whether a name is written like a comparison of other libraries, such as `priority__gt` or `priority >`."""
    return _OPERATOR.search(name) is not None


def operator_error(name: str) -> InvalidRequest:
    return InvalidRequest(
        f"{name!r} ends with an operator, but {RANGE_ADVICE}. If a field has that name, declare it in a TypedDict"
    )


def undeclared_error(path: str, consequence: str) -> InvalidRequest:
    return InvalidRequest(
        f"{path!r} has no declared type, or a union that JSON does not tell apart, {consequence}: declare one type "
        "(datetime, Decimal, str, ...), for plain dicts in a TypedDict, and pass that class to documents(). Without "
        'Python, name it in kinds: "datetime", "decimal", or "plain" for mere text'
    )
