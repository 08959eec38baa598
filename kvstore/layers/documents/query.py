"""A query of documents, and the indexes that can answer it (pure).

The *position* of a document is the terms of the fields by which the query orders, and then the document's key. Results
come in the order of their positions. An index *fits* if its first columns are wanted fields and the others are the
order: behind the terms of the wanted values, its entries then are positions.

Fields below one list are paired (`paths.py`): one element must meet all their conditions, and gives the order.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import product, takewhile
from typing import Any, NamedTuple

from kvstore.core.errors import InvalidRequest
from kvstore.core.ranges import is_within
from kvstore.indexing.index_format import Column, Document, Index
from kvstore.indexing.index_terms import MISSING
from kvstore.indexing.paths import Reader, Terms, paired_terms, shared_parents, values_at


class Wanted(NamedTuple):
    """A field, and the stored forms of which it must have one."""

    column: Column
    forms: list[Any]
    terms: Terms
    """Their terms. No term begins with another, so the beginning of one stands for all terms that have it."""
    is_time_as_text: bool = False
    """Whether the argument is a time without a zone, and the field has no declared type."""

    @classmethod
    def of(cls, column: Column, forms: list[Any], *, is_time_as_text: bool = False) -> "Wanted":
        return cls(column, forms, tuple(sorted(set(map(column.term, forms)))), is_time_as_text)

    def matches(self, document: Document) -> bool:
        return bool(self.matching(values_at(document, self.column.path, self.column.default)))

    def matching(self, values: list[Any]) -> list[bytes]:
        """Return the first term of these values that is wanted, if there is one."""
        return [term for term in self.column.terms_of(values) if term.startswith(self.terms)][:1]

    def is_listed_in(self, column: Column) -> bool:
        """Return whether all matching documents have the term of one of the forms in this column of an index."""
        # Equal text is equal in every reading, and so is null. Equal bytes always have equal text.
        is_comparable = self.column.reading in ("plain", "bytes", column.reading) or self.forms == [None]
        lists_default = not column.default_terms().isdisjoint(map(column.term, self.forms))
        return is_comparable and (lists_default or not self.matches({}))


class Query(NamedTuple):
    wanted: tuple[Wanted, ...]
    names: tuple[str, ...]
    """The argument of `create_index` for the index that fits best."""
    order: tuple[Column, ...] = ()
    low: bytes = b""
    high: bytes = b""
    """The positions in the range are from `low` to before `high`. Empty: there is no range."""
    undeclared: tuple[Column, ...] = ()
    """The columns of the order whose fields have no declared type."""


@dataclass(frozen=True, slots=True)
class Source:
    """Where the matching documents are listed: in the entries of an index, or without one among all documents."""

    index: Index | None = None
    values: tuple[Terms, ...] = ((),)
    """The terms of the wanted values in the first columns; several if a value has several forms."""
    paths: frozenset[str] = frozenset()
    """The fields of these columns."""
    order: tuple[Column, ...] = ()
    """The other columns."""
    pairs: bool = False
    """Whether several of the wanted fields and the other columns may be below one list."""

    @classmethod
    def of(cls, query: Query, index: Index | None = None, choices: Sequence[Iterable[bytes]] = ()) -> "Source":
        """`choices` has the wanted terms of each of the first columns."""
        columns = index.columns if index else ()
        first, order = columns[: len(choices)], columns[len(choices) :]
        values = tuple(product(*map(sorted, choices)))
        paths = [each.column.path for each in query.wanted] + [column.path for column in order]
        return cls(index, values, frozenset(column.path for column in first), order, bool(shared_parents(paths)))

    @property
    def is_lookup(self) -> bool:
        """Whether each of its values is one unique entry, so that it needs no scan."""
        return self.index is not None and not self.order and all(map(self.index.is_unique, self.values))

    def position(self, query: Query, key: bytes, document: Document | None) -> bytes | None:
        """Return the position of a document; None if it does not match. A list counts at its first term."""
        if document is None:
            return None if query.wanted or self.order else key
        if self.pairs:
            terms = self._first_of_elements(query, document)
            return None if terms is None else b"".join(terms) + key
        if not all(each.matches(document) for each in query.wanted):
            return None

        choices = [column.terms(document) for column in self.order]
        if choices:
            choices[0] = {term for term in choices[0] if is_within(term, query.low, query.high)}
        return b"".join(map(min, choices)) + key if all(choices) else None

    def _first_of_elements(self, query: Query, document: Document) -> Terms | None:
        """Return the least terms of the order among the elements that meet the conditions and are in the range."""

        def is_in_range(terms: Terms) -> bool:
            return not terms or is_within(terms[0], query.low, query.high)

        readers = [Reader(each.column.path, each.column.default, each.matching) for each in query.wanted]
        readers += [Reader(column.path, column.default, column.terms_of) for column in self.order]
        combinations = (terms[len(query.wanted) :] for terms in paired_terms(document, readers))
        first = min(filter(is_in_range, combinations), default=None)
        if first is None or self.index is None:
            return first
        if all(term != column.directed(MISSING) for column, term in zip(self.order, first, strict=True)):
            return first

        # A search finds a document only at one of its entries. An index that does not pair these fields has none for
        # an element that lacks one of them, if another element has it.
        fixed = len(self.paths)
        listed = [terms[fixed:] for terms in self.index.combinations(document) if terms[:fixed] in self.values]
        return first if first in listed else min(filter(is_in_range, listed), default=None)


def sources_for(indexes: Iterable[Index], query: Query, needs_order: bool) -> list[Source]:
    """Return the best sources of a query, which all have the same positions. Raises InvalidRequest if there is none."""
    if not query.wanted and not query.order:
        return [Source()]

    indexes = list(indexes)
    usable = [source for index in indexes if index.is_whole and (source := _source_in(index, query))]
    fitting = [source for source in usable if _has_order(source, query.order)]

    # A lookup has at most one document. And a unique entry lacks the key, so it cannot continue another index's order.
    only = [each for each in fitting if each.is_lookup or (each.order and each.index and each.index.unique)]
    if fitting and fitting[0].pairs and query.order:  # the position of an element without a value depends on the index
        return only[:1] or [max(fitting, key=lambda source: len(source.paths))]
    if fitting:
        return only[:1] or [each for each in fitting if not any(each.paths < other.paths for other in fitting)]
    if usable and not query.order and not needs_order:
        return [max(usable, key=lambda source: len(source.paths))]

    # An index that has answered before must not make its queries fail: it is hashed, or it is being rebuilt.
    paths = {each.column.path for each in query.wanted}
    answered = (index for index in indexes if index.was_ready or (index.ready and index.is_hashed))
    if not query.order and any(index.columns[0].path in paths for index in answered):
        return [Source.of(query)]
    raise _refusal(indexes, query)


def _source_in(index: Index, query: Query) -> Source | None:
    """Return None unless the index has all matching documents, and is restricted by one of any wanted fields."""
    wanted = {each.column.path: each for each in query.wanted}
    first = list(takewhile(lambda each: each.path in wanted and wanted[each.path].is_listed_in(each), index.columns))
    if not first and (wanted or index.is_hashed):
        return None

    choices = [{index.term(column, form) for form in wanted[column.path].forms} for column in first]
    return Source.of(query, index, choices)


def _has_order(source: Source, order: tuple[Column, ...]) -> bool:
    def is_same(stored: Column, asked: Column) -> bool:
        has_same_default = asked.default == [] or asked.default_terms() == stored.default_terms()
        return (stored.name, stored.reading) == (asked.name, asked.reading) and has_same_default

    return len(source.order) == len(order) and all(map(is_same, source.order, order))


def _refusal(indexes: list[Index], query: Query) -> InvalidRequest:
    argument = repr(query.names[0] if len(query.names) == 1 else query.names)
    columns = (*(each.column for each in query.wanted), *query.order)
    if any(index.ready and index.has_columns(columns) for index in indexes):
        return InvalidRequest(
            f"the index for this query has another default than the type: call drop_index({argument}), and then "
            f"create_index({argument})"
        )
    if any("__" in name for name in query.names):  # other libraries write paths and operators like that
        return InvalidRequest(
            f"this query has no finished index. A path into an object has dots, as in 'user.email'; if these are the "
            f"names of the fields, call create_index({argument})"
        )
    return InvalidRequest(f"this query has no finished index: call create_index({argument})")
