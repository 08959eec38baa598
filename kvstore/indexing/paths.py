"""Follows paths such as `seats.row` through a stored document (pure).

One path has the values of all elements of the lists on its way. Paths that lead through the same list are *paired*:
they take their values from one element at a time.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, islice, product
from typing import Any, Final, NamedTuple

from kvstore.transactions.messages import OPERATIONS_MAX

COMBINATIONS_MAX: Final = OPERATIONS_MAX + 1
"""Several lists have any number of combinations. No transaction can write this many, so the rest does not matter."""
Terms = tuple[bytes, ...]


class Reader(NamedTuple):
    """A field, and the function from its values to the terms that count."""

    path: str
    default: Any
    terms_of: Callable[[list[Any]], Iterable[bytes]]


def values_at(document: Any, path: str, default: Any) -> list[Any]:
    """Follow a path through objects and lists of objects. A field whose own name has the dots takes precedence.

    >>> values_at({"cars": [{"plate": "A"}, {"plate": ["B", "C"]}, {}]}, "cars.plate", [])
    ['A', 'B', 'C']
    """
    if not isinstance(document, dict):
        return []
    first, _, rest = path.partition(".")
    if path in document or first not in document:
        return _elements(document.get(path, default))
    return [value for inner in _elements(document[first]) for value in values_at(inner, rest, [])]


def single_values(values: list[Any]) -> list[Any]:
    return [value for value in values if not isinstance(value, list | dict)]


def shared_parents(paths: Iterable[str]) -> set[str]:
    """Return the paths of the objects or lists through which several of these paths lead.

    >>> sorted(shared_parents(["trip.seats.row", "trip.seats.number", "user.name"]))
    ['trip', 'trip.seats']
    """
    parents = Counter(path[:at] for path in paths for at, character in enumerate(path) if character == ".")
    return {parent for parent, count in parents.items() if count > 1}


def paired_terms(document: Any, readers: Sequence[Reader]) -> list[Terms]:
    """Return the combinations of one term of each field, where those below one list are of the same element."""
    groups: dict[str | int, list[int]] = {}
    for at, reader in enumerate(readers):
        first = reader.path.partition(".")[0]
        is_below = isinstance(document, dict) and reader.path not in document and first in document
        groups.setdefault(first if is_below else at, []).append(at)

    choices: list[list[Terms]] = []
    for name, places in groups.items():
        if len(places) == 1:
            path, default, terms_of = readers[places[0]]
            choices.append([(term,) for term in sorted(terms_of(values_at(document, path, default)))])
        else:
            choices.append(_terms_of_elements(_elements(document[name]), [readers[at] for at in places]))

    # The terms come group by group, and return to the order of the fields.
    grouped = [*chain.from_iterable(groups.values())]
    order = [grouped.index(at) for at in range(len(readers))]
    flat = ([*chain.from_iterable(parts)] for parts in islice(product(*choices), COMBINATIONS_MAX))
    return [tuple(terms[at] for at in order) for terms in flat]


def _terms_of_elements(elements: list[Any], readers: list[Reader]) -> list[Terms]:
    below = [Reader(reader.path.partition(".")[2], [], reader.terms_of) for reader in readers]

    # As for a single path, the fields count as missing only if no element has any of them.
    filled = [each for each in elements if any(single_values(values_at(each, path, [])) for path, _, _ in below)]
    found: set[Terms] = set()
    for element in filled or [None]:
        found.update(paired_terms(element, below))
        if len(found) >= COMBINATIONS_MAX:
            break
    return sorted(found)


def _elements(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
