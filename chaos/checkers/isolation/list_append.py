"""Versions of append-only lists: every read shows all versions before it, in their order (Elle, section 4.2).

So the longest list read gives the order of all appends in it. Appends of transactions that happened but were never read
came later. Only the last append of a transaction to a key leaves a version that others may read.
"""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field

from chaos.checkers.isolation.transactions import APPEND, Part, Records
from chaos.checkers.isolation.versions import UNKNOWN_WRITER, Anomaly, Chain, KeyVersion, Observations
from chaos.history import Operation

_Elements = tuple[Hashable, ...]


@dataclass(slots=True)
class _List:
    """One key: its appends, and the reads of elements that other transactions appended."""

    appended: dict[Hashable, int] = field(default_factory=dict)
    elements_of: dict[int, list[Hashable]] = field(default_factory=dict)  # the elements that each transaction appended
    aborted: dict[Hashable, Operation] = field(default_factory=dict)
    reads: list[tuple[int, _Elements]] = field(default_factory=list)
    longest_read: _Elements = ()
    is_ambiguous: bool = False  # whether an element was appended more than once


@dataclass(slots=True)
class _Lists:
    records: Records
    complete: bool
    found: Observations = field(default_factory=Observations)
    lists: dict[Hashable, _List] = field(default_factory=dict)


def observe(records: Records, *, updates_kept: bool, complete: bool) -> Observations:
    """Return the versions of every list. The parameters are those of `rw_register.observe`."""
    lists = _Lists(records, complete)
    for operation, parts in records.aborted:
        for kind, key, element in parts:
            if kind == APPEND:
                lists.lists.setdefault(key, _List()).aborted[element] = operation
    for number, parts in enumerate(records.parts):
        _collect_appends(lists, number, parts)
    for number, parts in enumerate(records.parts):
        _collect_reads(lists, number, parts)
    for key, operations in lists.lists.items():
        if _is_consistent(lists, key, operations):
            lists.found.anomalies += _anomalies(lists, key, operations)
            lists.found.chains[key] = _chains(key, operations, updates_kept)
    return lists.found


def _collect_appends(lists: _Lists, number: int, parts: tuple[Part, ...]) -> None:
    for kind, key, element in parts:
        if kind != APPEND:
            continue
        operations = lists.lists.setdefault(key, _List())
        if element in operations.appended:
            operations.is_ambiguous = True
            lists.found.reasons_unknown.append(
                f"{element!r} was appended to {key!r} more than once: its position is ambiguous"
            )
        operations.appended[element] = number
        operations.elements_of.setdefault(number, []).append(element)


def _collect_reads(lists: _Lists, number: int, parts: tuple[Part, ...]) -> None:
    """Compare each read with the earlier parts of its transaction, and keep the elements appended by others."""
    seen: dict[Hashable, _Elements] = {}
    own: dict[Hashable, _Elements] = {}
    for kind, key, value in parts:
        own_elements = own.get(key, ())
        if kind == APPEND:
            own[key] = (*own_elements, value)
            continue
        elements = value if isinstance(value, tuple) else ()
        outside = elements[: len(elements) - len(own_elements)]
        if elements[len(outside) :] != own_elements or seen.get(key, outside) != outside:
            text = f"{key!r} was {_format_end(elements)}, which is not what the transaction had read and appended"
            lists.found.anomalies.append(Anomaly("internal", (f"{text}: {lists.records.describe(number)}",)))
        elif key not in seen:
            seen[key] = outside
            operations = lists.lists.setdefault(key, _List())
            operations.reads.append((number, outside))
            operations.longest_read = max(operations.longest_read, outside, key=len)


def _is_consistent(lists: _Lists, key: Hashable, operations: _List) -> bool:
    """Return whether every read is a prefix of the longest one and no element is in it twice. Record an anomaly
    otherwise.
    """
    anomalies = lists.found.anomalies
    if len(set(operations.longest_read)) != len(operations.longest_read):
        anomalies.append(
            Anomaly("duplicate-elements", (f"{key!r} had an element twice: {_format_end(operations.longest_read)}",))
        )
        return False
    for number, elements in operations.reads:
        if elements != operations.longest_read[: len(elements)]:
            longest = next(read for read in operations.reads if read[1] == operations.longest_read)
            both = (
                f"{_format_end(read)} by {lists.records.describe(by)}" for by, read in ((number, elements), longest)
            )
            anomalies.append(Anomaly("incompatible-order", (f"{key!r} was read in two orders", *both)))
            return False
    return not operations.is_ambiguous


def _anomalies(lists: _Lists, key: Hashable, operations: _List) -> Iterator[Anomaly]:
    """Yield anomalies: elements that must not be read, and missing ones."""
    records = lists.records
    longest = operations.longest_read
    unknown = [index for index, element in enumerate(longest) if element not in operations.appended]
    aborted = [index for index in unknown if longest[index] in operations.aborted]

    # Only a complete history shows that an element was never appended.
    if lists.complete and len(aborted) < len(unknown):
        index = next(index for index in unknown if longest[index] not in operations.aborted)
        yield Anomaly("phantom-value", (f"{key!r} had {longest[index]!r}, which was never appended",))

    # Of the elements of aborted transactions, only the first is reported.
    for index in aborted[:1]:
        element = longest[index]
        written_by = f"written by {operations.aborted[element]}"
        if index + 1 < len(longest) and longest[index + 1] in operations.appended:
            text = f"{key!r}: {longest[index + 1]!r} was appended after {element!r}, which was never committed"
            yield Anomaly("dirty-update", (text, written_by))
        for number, elements in operations.reads:
            if len(elements) > index:
                text = f"{key!r} had {element!r}, which was never committed"
                yield Anomaly("G1a", (text, f"read by    {records.describe(number)}", written_by))

    yield from _lost_appends(key, operations)

    index_of = {element: index for index, element in enumerate(longest)} if operations.elements_of else {}
    for number, elements in operations.reads:
        # A read must not contain what its own transaction appends later.
        own_indexes = (index_of.get(element, len(elements)) for element in _appended_by(lists, number, key))
        if any(index < len(elements) for index in own_indexes):
            text = f"{key!r} had an element before it was appended: {records.describe(number)}"
            yield Anomaly("future-read", (text,))
            continue

        # Nor may it end in the middle of the appends of another transaction.
        writer = operations.appended.get(elements[-1], UNKNOWN_WRITER) if elements else UNKNOWN_WRITER
        if writer not in (UNKNOWN_WRITER, number) and operations.elements_of[writer][-1] != elements[-1]:
            text = f"{key!r} ended with {elements[-1]!r}, after which its writer appended more"
            read_by = f"read by    {records.describe(number)}"
            yield Anomaly("G1b", (text, read_by, f"written by {records.describe(writer)}"))


def _lost_appends(key: Hashable, operations: _List) -> Iterator[Anomaly]:
    """Yield an anomaly if elements of a transaction are missing among its others, or misplaced. The end of the list
    may be cut off.
    """
    seen_of: dict[int, int] = {}  # how many elements of each writer the list has so far
    lost: Hashable = None
    for element in operations.longest_read:
        writer = operations.appended.get(element, UNKNOWN_WRITER)
        if writer != UNKNOWN_WRITER:
            position = seen_of[writer] = seen_of.get(writer, 0) + 1
            if element != operations.elements_of[writer][position - 1]:
                lost = operations.elements_of[writer][position - 1]
                break
    else:
        # The elements are in order. Only the writer of the last one may have further ones that the list lacks.
        last = UNKNOWN_WRITER
        if operations.longest_read:
            last = operations.appended.get(operations.longest_read[-1], UNKNOWN_WRITER)
        cut = (operations.elements_of[writer][count:] for writer, count in seen_of.items() if writer != last)
        lost = next((missing[0] for missing in cut if missing), None)

    if lost is not None:
        text = f"{key!r} had no {lost!r} where its transaction had appended it: {_format_end(operations.longest_read)}"
        yield Anomaly("lost-append", (text,))


def _appended_by(lists: _Lists, number: int, key: Hashable) -> Iterator[Hashable]:
    return (element for kind, where, element in lists.records.parts[number] if kind == APPEND and where == key)


def _chains(key: Hashable, operations: _List, updates_kept: bool) -> list[Chain]:
    """Return the versions that were read as one chain, then one chain for each append that was never read.

    Elements without a known writer count as part of the version before them.
    """
    first = Chain(key, [KeyVersion((), UNKNOWN_WRITER)])
    by_length = [first.last_version]  # the version that a read of each length has seen
    for element in operations.longest_read:
        writer = operations.appended.get(element, UNKNOWN_WRITER)
        if writer not in (UNKNOWN_WRITER, first.last_version.writer):
            first.versions.append(KeyVersion(element, writer))
        first.last_version.value = element
        by_length.append(first.last_version)

    for number, elements in operations.reads:
        if by_length[len(elements)].writer != number:  # it cannot have come before itself
            by_length[len(elements)].readers.append(number)

    writers = {version.writer for version in first.versions}
    unseen = [
        KeyVersion(elements[-1], writer) for writer, elements in operations.elements_of.items() if writer not in writers
    ]
    if updates_kept:
        readers = set(first.last_version.readers) if unseen else set()
        following = next((version for version in unseen if version.writer in readers), None)
        if following is not None:  # it had read everything before its own append, so nothing came between
            first.versions.append(following)
            unseen.remove(following)

    return [first, *(Chain(key, [version], {first}) for version in unseen)]


def _format_end(elements: _Elements) -> str:
    """Format a list briefly: only its end, where errors show."""
    return f"[{'… ' if len(elements) > 8 else ''}{' '.join(map(repr, elements[-8:]))}]"
