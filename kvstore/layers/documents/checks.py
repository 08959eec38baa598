"""Refuses the queries whose fault only the stored values show: the type of a field says too little about them.

The checks run with the first page, and read what they need themselves. So their answer is the same for every size of
the pages, and a query that has begun does not fail later.
"""

from collections.abc import Iterator
from typing import Final

from kvstore.core.errors import InvalidRequest
from kvstore.core.ranges import range_after
from kvstore.indexing.index_format import Column
from kvstore.indexing.index_terms import Tag
from kvstore.layers.documents.query import Query, Source, Wanted
from kvstore.layers.documents.refusals import AWARE_TIME, NAIVE_TIME, may_be_other_values, texts_in, undeclared_error
from kvstore.layers.documents.search import Match, Rows, search

SAMPLE_DOCUMENTS: Final = 100
"""The number of documents that stand for a query, or for the collection."""
_OTHER_TIME: Final = {Tag.NAIVE_TIME: (Tag.AWARE_TIME, "with"), Tag.AWARE_TIME: (Tag.NAIVE_TIME, "without")}


async def check_time_zones(rows: Rows, source: Source, query: Query) -> None:
    """Raise InvalidRequest if a result is empty because either the arguments or the documents have no time zone."""
    for column, own in _times_in(query):
        other, advice = _OTHER_TIME[own]
        if await _with_kind(rows, source, query, column, other) and not await _with_kind(
            rows, source, query, column, own
        ):
            raise InvalidRequest(f"{column.path!r} has times {advice} a time zone: pass a time {advice} one")

    for column in [each.column for each in query.wanted if each.is_time_as_text]:
        if await _has_only_aware_times(rows, source, query, column):
            raise undeclared_error(column.path, "and its times have a time zone, so none is equal to one without")


async def _has_only_aware_times(rows: Rows, source: Source, query: Query, column: Column) -> bool:
    """Return whether the first text of a field has times, all of them with a time zone."""
    for limit in (1, SAMPLE_DOCUMENTS):  # for a correct query, the first document usually decides
        matches = await _with_kind(rows, source, query, column, Tag.TEXT, limit)
        texts = texts_in(column, [match.data for match in matches])
        if not texts or any(map(NAIVE_TIME.fullmatch, texts)):
            return False
    return any(map(AWARE_TIME.fullmatch, texts))


async def check_undeclared_text(rows: Rows, source: Source, query: Query, needs_order: bool) -> None:
    """Raise InvalidRequest if a field without a type is compared, and all its text may stand for other values."""
    for column in query.undeclared:
        is_first = column == query.order[0]
        if not needs_order and not (is_first and _is_range_of(query, Tag.NUMBER)):  # which would leave out decimals
            continue

        # An index lists the text of its first column together. That of a later column may be anywhere.
        if is_first:
            first = await _with_kind(rows, source, query, column, Tag.TEXT)
        else:
            first, _ = await search(rows, [source], query, b"", SAMPLE_DOCUMENTS, True)
        if _has_only_doubtful_text(column, first) and not await _has_plain_text(rows, source, query, column):
            consequence = "and its text may be times, durations or decimals, which sort differently"
            raise undeclared_error(column.path, consequence)


def _has_only_doubtful_text(column: Column, matches: list[Match]) -> bool:
    texts = texts_in(column, [match.data for match in matches])
    return bool(texts) and all(map(may_be_other_values, texts))


async def _has_plain_text(rows: Rows, source: Source, query: Query, column: Column) -> bool:
    """Return whether other text shows that a field has mere text, such as titles of which the first is "1984"."""

    def is_shown_by(matches: list[Match]) -> bool:
        return not all(map(may_be_other_values, texts_in(column, [match.data for match in matches])))

    of_collection, _ = await search(rows, [Source()], Query((), ()), b"", SAMPLE_DOCUMENTS, True)
    if is_shown_by(of_collection):
        return True
    return is_shown_by(await _with_kind(rows, source, query, column, Tag.TEXT, SAMPLE_DOCUMENTS))


def _times_in(query: Query) -> Iterator[tuple[Column, Tag]]:
    """Yield the columns that a query compares with a time, and the kind of that time."""
    for kind in _OTHER_TIME:
        if _is_range_of(query, kind):
            yield query.order[0], kind
        yield from ((each.column, kind) for each in query.wanted if any(term[0] == kind for term in each.terms))


def _is_range_of(query: Query, kind: Tag) -> bool:
    return bool(query.high) and query.low.startswith(query.order[0].directed(bytes([kind])))


async def _with_kind(
    rows: Rows, source: Source, query: Query, column: Column, kind: Tag, limit: int = 1
) -> list[Match]:
    """Return the first documents of a source that have a value of one kind in a column."""
    columns = source.index.columns if source.index else ()
    seekable = [(each.path, each.reading) for each in columns[: len(source.paths) + 1]]

    if (column.path, column.reading) in seekable:
        at = seekable.index((column.path, column.reading))
        low = columns[at].directed(bytes([kind]))
        probe = Query((), (), columns[at:], low, range_after(low))
        source = Source.of(probe, source.index, [{terms[n] for terms in source.values} for n in range(at)])
    else:  # it reads at most the documents that the query itself has to read
        probe = query._replace(wanted=(Wanted(column, [], (column.directed(bytes([kind])),)),))

    found, _ = await search(rows, [source], probe, b"", limit, True)
    return found
