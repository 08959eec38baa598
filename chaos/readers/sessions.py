"""Histories of committed register transactions by session, without times: three formats of isolation checkers.

``r(key,value,session,transaction)`` and ``w(...)``, one operation a line
    PolySI's and IsoVista's text. Value 0 is the initial state, unless some transaction writes it.
dbcop's binary form (little endian)
    Five numbers, three strings, then sessions of transactions of events; unsuccessful events and uncommitted
    transactions are left out. Value 0 is the initial state.
Cobra's logs (big endian), one file for each session
    ``S`` transaction, ``W`` write, key, value, ``R`` writer, write, key, value, ``C`` transaction. The unique numbers
    of writes serve as values.

Without times every transaction lasts as long as the whole history. Real time then orders nothing, only sessions do.
"""

import re
import struct
from collections.abc import Iterable, Iterator, Sequence

from chaos.history import Operation, Outcome
from chaos.readers.reading import MalformedHistory, ParsedHistory

_Part = tuple[str, int, int | None]
_LINE = re.compile(r"([rw])\((-?\d+),(-?\d+),(-?\d+),(-?\d+)\)$")
_INITIAL_WRITERS = (0xBEBEEBEE, 0xDEADBEEF)  # Cobra's writers of the initial state


def is_text(line: str) -> bool:
    """Return whether this is a line of PolySI's text."""
    return _LINE.match(line) is not None


def read_text(text: str) -> ParsedHistory:
    """Read PolySI's text. Raise MalformedHistory."""
    transactions: dict[tuple[str, str], list[_Part]] = {}
    lines: dict[tuple[str, str], int] = {}
    for number, line in enumerate(text.split("\n"), start=1):
        found = _LINE.match(line.strip())
        if found is None:
            if line.strip():
                raise MalformedHistory(number, f"not r or w(key,value,session,transaction): {line[:60]!r}")
            continue
        kind, key, value, session, transaction = found.groups()
        transactions.setdefault((session, transaction), []).append((kind, int(key), int(value)))
        lines.setdefault((session, transaction), number)
    zeros = {key for parts in transactions.values() for kind, key, value in parts if (kind, value) == ("w", 0)}
    converted = (
        (session, [(kind, key, None if value == 0 and key not in zeros else value) for kind, key, value in parts])
        for (session, _), parts in transactions.items()
    )
    return _to_reading("transactions as text", converted, tuple(lines.values()))


def read_dbcop(content: bytes) -> ParsedHistory:
    """Read dbcop's binary form. Raise MalformedHistory."""
    try:
        return _to_reading("dbcop", _parse_dbcop(content))
    except (struct.error, IndexError) as error:
        raise MalformedHistory(1, "neither text nor a whole binary history of dbcop") from error


def read_cobra(logs: Sequence[bytes]) -> ParsedHistory:
    """Read Cobra's logs, one for each session. Raise MalformedHistory."""
    try:
        return _to_reading(
            "Cobra", ((session, parts) for session, log in enumerate(logs) for parts in _parse_cobra(log))
        )
    except struct.error as error:
        raise MalformedHistory(1, "a log of Cobra that ends in the middle") from error


def _to_reading(
    source: str, transactions: Iterable[tuple[object, list[_Part]]], lines: tuple[int, ...] = ()
) -> ParsedHistory:
    operations = []
    for session, parts in transactions:
        request = tuple((kind, key, None if kind == "r" else value) for kind, key, value in parts)
        operations.append(Operation(str(session), "txn", None, request, tuple(parts), 0, 1, Outcome.OK))
    note = "the file has no times: only the order within each session is known"
    return ParsedHistory(source, tuple(operations), lines or (1,) * len(operations), None, (note,))


def _parse_dbcop(content: bytes) -> Iterator[tuple[int, list[_Part]]]:
    offset = 40  # id, nodes, variables, transactions a session, events a transaction

    def number() -> int:
        nonlocal offset
        offset += 8
        return int(struct.unpack_from("<q", content, offset - 8)[0])

    for _ in range(3):  # about the run, its start and its end
        length = number()
        offset += length
    for session in range(number()):
        for _ in range(number()):
            parts: list[_Part] = []
            for _ in range(number()):
                writes, key, value, succeeded = struct.unpack_from("<?qq?", content, offset)
                offset += 18
                if succeeded:
                    parts.append(("w" if writes else "r", key, value or None))
            if content[offset]:
                yield session, parts
            offset += 1


def _parse_cobra(log: bytes) -> Iterator[list[_Part]]:
    offset = 0
    kind = b"C"
    parts: list[_Part] = []

    while offset < len(log):
        kind = log[offset : offset + 1]
        offset += 1
        if kind in (b"S", b"C"):
            if kind == b"C":
                yield parts
            parts = []
            offset += 8
        elif kind == b"W":
            write, key, _ = struct.unpack_from(">qqq", log, offset)
            parts.append(("w", key, write))
            offset += 24
        elif kind == b"R":
            writer, write, key, _ = struct.unpack_from(">qqqq", log, offset)
            parts.append(("r", key, None if writer in _INITIAL_WRITERS else write))
            offset += 32
        else:
            raise MalformedHistory(1, f"a log of Cobra has S, W, R and C, not {kind!r} at byte {offset - 1}")

    if kind != b"C" or offset > len(log):
        raise MalformedHistory(1, "a log of Cobra that ends in the middle of a transaction")
