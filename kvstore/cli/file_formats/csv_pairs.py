"""Reads CSV and TSV files as kvstore, spreadsheets, databases and `redis-cli --csv` write them.

The first lines show the layout: the separator, the header, and which columns are key and value. A cell is text;
{"b64":"…"} stands for other bytes, as in `formats.py`. The output of redis-cli is converted to plain CSV first: its
cells have backslash escapes, and HGETALL is one long row.
"""

import csv
import io
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import BinaryIO

import msgspec

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.pairs import (
    RECORD_ERRORS,
    REFUSED,
    BadLine,
    Entries,
    Note,
    Pair,
    ReadOptions,
    expiry_from,
    not_utf8,
    quoted_names,
)
from kvstore.cli.file_formats.streams import HEAD_BYTES
from kvstore.cli.formats import B64_BEGINS, bytes_from_csv, csv_bytes, csv_row, format_count, needs_csv_quotes
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.core.quoted_words import unquoted

# ── the output of redis-cli --csv ─────────────────────────────────────────────────────────────────────────────────────

_QUOTED = r'"(?:[^"\\]++|\\["\\nrtab]|\\x[0-9a-f]{2})*+"'
_CELL = re.compile(rf'({_QUOTED}|[^",\r\n]*+)(,|\r?\n?\Z)')
_ROW = re.compile(rf'(?:(?:{_QUOTED}|[^",\r\n]*+)(?:,|\r?\n?\Z))++')
_QUOTED_ROW = re.compile(rf"{_QUOTED}(?:,{_QUOTED})*+\r?\n?")
_REDIS_ESCAPE = re.compile(r'\\"[^,\r\n]|\\x[0-9a-f]{2}')
_PRINTABLE_IN_HEX = re.compile(r"(?<!\\)(?:\\\\)*+\\x(?:[2-6][0-9a-f]|7[0-9a-e])")
"""Text such as C:\\x64. redis-cli writes a byte in hex only if it is not printable."""
_POSSIBLE_ESCAPE = re.compile(r"\\[nrtab\\]")
_ROW_OF_PAIRS = re.compile(rf"{_QUOTED},{_QUOTED}(?:,{_QUOTED},{_QUOTED})++\r?\n?")


def has_escapes(sample: list[str]) -> bool:
    """Return whether all lines are rows of redis-cli, and some have an escape that plain CSV does not allow."""
    has_some = any('"' in line and _REDIS_ESCAPE.search(line) for line in sample)
    return has_some and all(map(_ROW.fullmatch, sample)) and not any(map(_PRINTABLE_IN_HEX.search, sample))


def may_have_escapes(sample: list[str]) -> bool:
    """Return whether there is text such as "a\\nb", and all cells are quoted as redis-cli does it."""
    return any(map(_POSSIBLE_ESCAPE.search, sample)) and all(map(_QUOTED_ROW.fullmatch, sample))


def is_row_of_pairs(sample: list[str]) -> bool:
    """Return whether the file is one row with a key and a value in turn."""
    return len(sample) == 1 and _ROW_OF_PAIRS.fullmatch(sample[0]) is not None


def plain_rows(lines: Iterable[str]) -> Iterator[str]:
    """Return each row as plain CSV. A row with other backslashes is plain already."""
    return (csv_row(_cells(line)).decode() if _ROW.fullmatch(line) else line for line in lines)


def pair_rows(line: str) -> Iterator[str]:
    """Return a row for each pair of cells."""
    cells = iter(_cells(line))
    return (csv_row(pair).decode() for pair in zip(cells, cells, strict=True))


def _cells(line: str) -> Iterator[str]:
    """Yield the cells of a row without escapes. NULL, a key that does not exist, is left out."""
    for cell, end in _CELL.findall(line):
        if cell != "NULL":
            data = cell.encode("utf-8", "surrogateescape")
            yield csv_bytes(unquoted(data) if data[:1] == b'"' else data)
        if end != ",":
            return


# ── layout ────────────────────────────────────────────────────────────────────────────────────────────────────────────

SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars"}
_NAMED = {"tab": "\t", "\\t": "\t", "comma": ",", "semicolon": ";"}
_SEPARATOR_LINE = re.compile(r'"?sep=(.)"?\s*', re.IGNORECASE | re.DOTALL)
_DECIMAL_COMMAS = re.compile(r"(?:[^,]|(?<=\d),(?=\d))*")
_HEADER_AT_MAX = 30
"""The header is one of the first rows of a file."""


@dataclass(frozen=True, slots=True)
class CsvLayout:
    """Where the pairs of a table are. Columns count from 0."""

    separator: str
    lines_before: int = 0
    """Lines up to the header, to be skipped."""
    names: tuple[str, ...] = ()
    """The header, if there is one."""
    key: int = 0
    value: int | None = 1
    """None: the value is the whole row."""
    expires: int | None = None
    keyspace: int | None = None
    quote: str = '"'
    has_blanks: bool = False
    """Whether a blank follows each separator."""
    notes: tuple[str, ...] = ()


@dataclass(slots=True)
class _Rows:
    """The first rows of a file, split by one separator."""

    separator: str
    rows: list[tuple[int, list[str]]] = field(default_factory=list)
    """The number of lines up to the end of each row, and its cells."""

    @classmethod
    def of(cls, lines: Sequence[str], separator: str) -> "_Rows":
        found, reader = cls(separator), csv.reader(lines, delimiter=separator, skipinitialspace=True)
        with suppress(csv.Error):  # the rows up to here count
            for row in reader:
                if any(row):
                    found.rows.append((reader.line_num, row))
        return found

    @property
    def pairs(self) -> int:
        """The number of rows with two cells; 0 if most rows have others."""
        count = sum(len(row) == 2 for _, row in self.rows)
        return count if 2 * count >= len(self.rows) else 0


def find_layout(lines: Sequence[str], options: ReadOptions) -> CsvLayout:
    """Return the layout of a table that begins with these lines. Raises CommandRefused if the columns are not known."""
    first = next((number for number, line in enumerate(lines) if line.strip()), 0)
    separator = _NAMED.get(options.separator or "", options.separator)
    if separator is None and options.format == "tsv":
        separator = "\t"
    if lines and (found := _SEPARATOR_LINE.fullmatch(lines[first])):
        separator, first = separator or found[1], first + 1
    if separator is not None and (len(separator) != 1 or separator in '"\r\n'):
        raise CommandRefused(f"{separator!r} cannot separate columns", "--separator takes one character, or tab")
    tables = [_Rows.of(lines[first:], one) for one in ([separator] if separator else SEPARATORS)]
    for table in tables:
        layout = _with_header(table, options)
        if layout is not None:
            header = lines[first + layout.lines_before - 1]
            blanks = header.count(table.separator + " ") == header.count(table.separator)
            return replace(layout, lines_before=first + layout.lines_before, has_blanks=blanks)
    layout = _without_header(tables, lines[first:], options)
    return replace(layout, lines_before=first + layout.lines_before)


def _with_header(table: _Rows, options: ReadOptions) -> CsvLayout | None:
    """Return the layout if one of the first rows names the columns of key and value."""
    for number, (line, row) in enumerate(table.rows[:_HEADER_AT_MAX]):
        quote = "'" if all(len(cell) > 1 and cell[0] == cell[-1] == "'" for cell in row) else '"'
        names = [cell.strip().strip("'" if quote == "'" else None) for cell in row]
        lower = [name.lower() for name in names]
        key = _column(lower, options.key_column, "key")
        value = None if options.whole_rows else _column(lower, options.value_column, "value")
        if key is None and lower[0] == "" and value and options.key_column in (None, "1"):  # the index of pandas
            key = 0
        if key is None or (value is None and not options.whole_rows):
            continue
        above = [cells for _, cells in table.rows[:number]]
        if any(len(cells) > max(key, value or 0) and cells[key] and cells[value or 0] for cells in above):
            return None  # there is data above, so this is data, too
        below = [cells for _, cells in table.rows[number + 1 :]]
        layout = CsvLayout(table.separator, line, tuple(names), key, value, quote=quote)
        return _described(layout, len(above), below, options)
    return None


def _column(names: list[str], chosen: str | None, usual: str) -> int | None:
    wanted = (chosen or usual).strip().lower()
    return names.index(wanted) if names.count(wanted) == 1 else None


def _described(layout: CsvLayout, above: int, below: list[list[str]], options: ReadOptions) -> CsvLayout:
    """Return the layout with its other known columns, and notes about what is left out: rows above the header, and
    columns that have a name or cells.
    """
    lower, used = [name.lower() for name in layout.names], {layout.key, layout.value}
    expires = next((at for at, name in enumerate(lower) if name in options.expiry_names and at not in used), None)
    keyspace = next((at for at, name in enumerate(lower) if name == "keyspace" and at not in used), None)
    notes = [f"{format_count(above, 'row')} above the header left out"] if above else []
    omitted = [
        name
        for at, name in enumerate(layout.names)
        if at not in used | {expires, keyspace} and (name or any(row[at : at + 1] > [""] for row in below))
    ]
    if layout.value is not None and omitted:
        notes.append(f"columns left out: {quoted_names(omitted)}")
    return replace(layout, expires=expires, keyspace=keyspace, notes=tuple(notes))


def _without_header(tables: list[_Rows], lines: Sequence[str], options: ReadOptions) -> CsvLayout:
    """Return the layout of a table without a header. Only one with two columns, or with columns chosen by number."""
    table = max(tables, key=lambda one: one.pairs)  # the first of equals, so commas come first
    others = [one for one in tables if one.separator != "," and one.pairs == len(one.rows)]
    if table.separator == "," and others and all(map(_DECIMAL_COMMAS.fullmatch, lines)):
        table = others[0]
    if not table.pairs:
        table = max(tables, key=lambda one: len(one.rows[0][1]) if one.rows else 0)
    if not table.rows:
        return CsvLayout(table.separator)
    line, row = table.rows[0]
    is_usual = options.key_column in (None, "1") and options.value_column in (None, "2") and not options.whole_rows
    if len(row) == 2 and not row[0] and is_usual:  # the index of pandas, and a column with any name
        return CsvLayout(table.separator, line, tuple(row), notes=(f"keys are in column 1, values in {row[1]}",))
    chosen = [options.key_column, "1" if options.whole_rows else options.value_column]
    if all(name and name.isdecimal() and 0 < int(name) <= len(row) for name in chosen):
        key, value = (int(name or 0) - 1 for name in chosen)
        return CsvLayout(table.separator, key=key, value=None if options.whole_rows else value, notes=(_as_data(row),))
    columns = f"the columns are {quoted_names(row)}"
    if any(chosen):
        missing = options.key_column or options.value_column or "key"
        raise CommandRefused(f"there is no column {missing}: {columns}",
                             "give a name, or numbers if there is no header",
                             exit_code=REFUSED)  # fmt: skip
    if len(row) == 1 and not table.pairs:
        what = "the file has one column: no comma, semicolon, tab or bar separates keys from values"
        raise CommandRefused(
            what, "name another separator with --separator; etcdctl get needs -w json", exit_code=REFUSED
        )
    if not table.pairs or {"key", "value"} & {cell.strip().lower() for cell in row}:
        raise CommandRefused(f"the columns of key and value are not known: {columns}",
                             "name them with --key-column and --value-column", exit_code=REFUSED)  # fmt: skip
    return CsvLayout(table.separator, notes=(_as_data(row),))


def _as_data(row: list[str]) -> str:
    return (
        f"there is no header with key and value, so the first row was taken as data ({quoted_names(row)[:60]}); "
        "if it is a header, add --key-column and --value-column"
    )


# ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────────────

CELL_CHARS_MAX = 4 * REQUEST_BYTES_MAX
"""Maximum length of a row. A longer one means that a quotation mark is not closed, or that this is no CSV."""
EXPORT_HEADERS = ("key,value\n", "keyspace,key,value\n")
"""The first line of an export, whose values may look like other formats."""
_SAMPLE_LINES = 200
_ESCAPE = re.compile(r"\\[tnr\\x]")


class _Lines:
    """The lines of a file. Those of a row that cannot be parsed can be read again."""

    def __init__(self, lines: Iterator[str]) -> None:
        self._lines, self._again = lines, deque[str]()
        self.row: list[str] = []
        """The lines read since the row began."""
        self._length = 0

    def __iter__(self) -> Iterator[str]:
        return self

    def __next__(self) -> str:
        line = self._again.popleft() if self._again else next(self._lines)
        self.row.append(line)
        self._length += len(line)
        if self._length > CELL_CHARS_MAX:
            raise csv.Error("the row is too long")
        return line

    def begin_row(self) -> None:
        self.row, self._length = [], 0

    def unread_following_lines(self) -> None:
        """Read all lines of the row but the first again."""
        self._again.extendleft(reversed(self.row[1:]))


def _is_export(lines: list[str]) -> bool:
    """Return whether a table may be an export of kvstore. Unlike redis-cli, that quotes a cell only if it must."""
    quoted = (cell for line in lines[1:2] for cell, _ in _CELL.findall(line) if cell[:1] == '"')
    return lines[0] in EXPORT_HEADERS and all(
        needs_csv_quotes(cell[1:-1]) and '\\"' not in cell[:-1] for cell in quoted
    )


def read_csv(stream: BinaryIO, options: ReadOptions) -> Entries:
    """Yield the pairs of a table in UTF-8. Raises CommandRefused if its columns are not known."""
    text = io.TextIOWrapper(stream, "utf-8", "surrogateescape", newline="")
    sample, length = list[str](), 0
    while len(sample) < _SAMPLE_LINES and length < HEAD_BYTES and (line := text.readline(CELL_CHARS_MAX)):
        sample.append(line)
        length += len(line)
    rest = iter(lambda: text.readline(CELL_CHARS_MAX), "")
    if options.format is None:
        if is_row_of_pairs(sample):
            yield Note(
                "the file is one row: keys and values were taken in turn, as redis-cli --csv HGETALL writes them"
            )
            sample = ["key,value\n", *pair_rows(sample[0])]
        elif (is_escaped := has_escapes(sample)) and not _is_export(sample):
            yield Note("backslashes were read as escapes, as redis-cli --csv writes them; --format csv keeps them")
            sample, rest = list(plain_rows(sample)), plain_rows(rest)
        elif is_escaped or may_have_escapes(sample):
            yield Note("backslashes were kept as text, also in \\n and \\t")
    csv.field_size_limit(CELL_CHARS_MAX)
    layout = find_layout(sample, options)
    yield from map(Note, layout.notes)
    lines = _Lines(chain(sample[layout.lines_before :], rest))
    pair_of = _row_reader(layout, options)
    reader = csv.reader(
        lines, delimiter=layout.separator, quotechar=layout.quote, skipinitialspace=layout.has_blanks, strict=True
    )
    number = layout.lines_before + 1
    while True:
        lines.begin_row()
        try:
            row = next(reader)
        except StopIteration:
            return
        except csv.Error as error:
            if len(lines.row) > 1:
                lines.unread_following_lines()
                yield BadLine(number, "a quotation mark is not closed; the next line is read as a new row")
            else:
                yield BadLine(number, "not CSV", str(error))
            number += 1
            continue
        if any(row) and (len(row) > 1 or row[0].strip(" `")):
            yield pair_of(number, row)
        number += len(lines.row)


def _row_reader(layout: CsvLayout, options: ReadOptions) -> Callable[[int, list[str]], Pair | BadLine]:
    """Return the function that converts a row to a pair."""
    width, needed = len(layout.names) or 2, max(layout.key, layout.value or 0) + 1
    is_plain_tsv = layout.separator == "\t" and not layout.names
    source = "" if layout.expires is None else f"the column {layout.names[layout.expires]}"

    def pair_of(number: int, row: list[str]) -> Pair | BadLine:
        if not needed <= len(row) <= max(width, needed):
            expected = "2 cells, key and value" if width == 2 else f"{width} cells"
            quotes = ": text with the separator needs quotation marks" if len(row) > width else ""
            return BadLine(number, f"expected {expected}, got {len(row)}{quotes}")
        try:
            key, value = row[layout.key], _value(row, layout)
            if is_plain_tsv and _ESCAPE.search(key + value):
                return BadLine(number, "\\t, \\n, \\\\ or \\x may be an escape of scan or text: use a file of export, "
                               "or add a header with key and value if it is text")  # fmt: skip
            name = bytes_from_csv(key) if key.startswith(B64_BEGINS) else options.key(key)
            expires = None
            if layout.expires is not None and layout.expires < len(row):
                expires = expiry_from(layout.names[layout.expires].lower(), row[layout.expires])
            keyspace = row[layout.keyspace] if layout.keyspace is not None and layout.keyspace < len(row) else ""
            return Pair(number, name, bytes_from_csv(value), expires, keyspace=keyspace, expiry_source=source)
        except UnicodeEncodeError:
            return not_utf8(number, layout.separator.join(row).encode("utf-8", "surrogateescape"))
        except RECORD_ERRORS as error:
            if "base64" in str(error).lower():
                return BadLine(number, "invalid base64", str(error))
            return BadLine.from_error(number, error)

    return pair_of


def _value(row: list[str], layout: CsvLayout) -> str:
    """Return the text of the value: a cell, or the whole row as a JSON object, without a header as an array."""
    if layout.value is not None:
        return row[layout.value]
    named = {name: cell for name, cell in zip(layout.names, row, strict=False) if name}
    return msgspec.json.encode(named if layout.names else row).decode()
