"""Layout of tables on a terminal: columns aligned by display width.

To fit, long keys and values are truncated, optional columns omitted, and other cells folded between words. A table that
still does not fit is shown as records.

rich provides the display width of characters. It takes 30 ms to import, so this module is imported only to draw a
table. Its own tables are not used because their column widths differ between its versions.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from rich.cells import cell_len, set_cell_size

from kvstore.cli.results import Column, Shape
from kvstore.cli.terminal import Terminal

GAP = "  "
MIN_COLUMN_WIDTH = 8
"""Minimum width of a truncated column."""
ELLIPSIS = "…"

_TRUNCATABLE = (Shape.KEY, Shape.VALUE)
_WORD = re.compile(r"[^\s,]*,|[^\s,]+")
_STATES = {"up": "good", "ok": "good", "DOWN": "bad", "NO": "bad", "paused": "warn", "not": "warn", "cut": "bad"}
_STATES |= {"joining": "warn", "leaving": "warn", "drained": "warn", "dead": "bad", "gone": "faint"}
_STATES |= {"current": "good", "stale": "warn", "concurrent": "warn", "unknown": "bad"}


def draw_rows(
    columns: Sequence[Column], rows: Sequence[Sequence[str]], terminal: Terminal, before: int = 0
) -> Iterator[bytes]:
    """Return the lines of a table. It is made to fit only on a terminal. `before` is the number of rows above."""
    titles = [column.title or column.name for column in columns]
    cells = [max(cell_len(row[at]) for row in rows) for at in range(len(columns))]
    widths = [max(cell_len(title), width) for title, width in zip(titles, cells, strict=True)]

    # Each step takes effect only if the table is still too wide: cut cells, fold titles, drop an optional column,
    # fold cells, and at last print records instead.
    if terminal.stdout_is_terminal:
        available = terminal.width - len(GAP) * (len(columns) - 1)
        cuttable = [at for at, column in enumerate(columns) if column.shape in _TRUNCATABLE]
        foldable = [at for at, column in enumerate(columns) if column.shape not in _TRUNCATABLE]
        widths = fit_widths(widths, cuttable, available)
        title_words = [_longest_word(title) for title in titles]
        widths = fit_widths(widths, foldable, available, list(map(max, title_words, cells)))

        optional = [at for at, column in enumerate(columns) if column.is_optional]
        if sum(widths) > available and optional:
            kept = [at for at in range(len(columns)) if at != optional[-1]]
            fewer = [[row[at] for at in kept] for row in rows]
            yield from draw_rows([columns[at] for at in kept], fewer, terminal, before)
            return

        cell_words = [max(_longest_word(row[at]) for row in rows) for at in range(len(columns))]
        widths = fit_widths(widths, foldable, available, list(map(max, title_words, cell_words)))
        if sum(widths) > available and len(columns) > 1:
            yield from draw_records(columns, rows, terminal, before)
            return

    yield from _lines(terminal, columns, titles, ["faint"] * len(titles), widths)
    for row in rows:
        yield from _lines(terminal, columns, row, list(map(_style, columns, row)), widths)


def draw_records(
    columns: Sequence[Column], rows: Sequence[Sequence[str]], terminal: Terminal, before: int = 0
) -> Iterator[bytes]:
    """Return the rows as records with one field per line."""
    titles = [column.title or column.name for column in columns]
    longest = max(map(len, titles))
    for number, row in enumerate(rows, before + 1):
        yield _encode(terminal.paint(f"── {number} " + "─" * 20, "faint"))
        for title, cell in zip(titles, row, strict=True):
            yield _encode(f"{terminal.paint(title.ljust(longest), 'faint')}  {cell}")


def fit_widths(
    natural: Sequence[int], at_columns: Sequence[int], available: int, floors: Sequence[int] | None = None
) -> list[int]:
    """Return column widths whose sum is `available`, if shrinking these columns suffices.

    The widest shrinks first, but not below its minimum.

    >>> fit_widths([4, 500, 6], [0, 1], 40)
    [4, 30, 6]
    """
    widths = list(natural)
    for at in sorted(at_columns, key=lambda at: -natural[at]):
        excess = sum(widths) - available
        if excess > 0:
            floor = MIN_COLUMN_WIDTH if floors is None else floors[at]
            widths[at] = max(min(widths[at], floor), widths[at] - excess)
    return widths


def _longest_word(text: str) -> int:
    return max(map(cell_len, _WORD.findall(text)), default=0)


def _fold(text: str, width: int) -> list[str]:
    """Return the text as lines of at most `width` columns, broken at spaces and after commas."""
    if cell_len(text) <= width:
        return [text]
    lines = [""]
    for word in _WORD.findall(text):
        begun = lines[-1] + (" " if lines[-1] and not lines[-1].endswith(",") else "") + word
        if lines[-1] and cell_len(begun) > width:
            lines.append(word)
        else:
            lines[-1] = begun
    return lines


def _lines(
    terminal: Terminal, columns: Sequence[Column], cells: Sequence[str], styles: Sequence[str], widths: Sequence[int]
) -> Iterator[bytes]:
    """Return the lines of one row."""
    folded = [
        [_cut(cell, width)] if column.shape in _TRUNCATABLE and cell_len(cell) > width else _fold(cell, width)
        for column, cell, width in zip(columns, cells, widths, strict=True)
    ]
    for parts in zip_longest(*folded, fillvalue=""):
        aligned = []
        for column, part, style, width in zip(columns, parts, styles, widths, strict=True):
            blanks = " " * (width - cell_len(part))
            painted = terminal.paint(part, style)
            aligned.append(blanks + painted if column.is_right else painted + blanks)
        yield _encode(GAP.join(aligned).rstrip())


def _cut(cell: str, width: int) -> str:
    return set_cell_size(cell, width - 1) + ELLIPSIS


def _encode(line: str) -> bytes:
    return line.encode("utf-8", "backslashreplace") + b"\n"


def _style(column: Column, cell: str) -> str:
    if column.shape is Shape.KEY:
        return "key"
    return _state_style(cell) if column.shape is Shape.STATE else ""


def _state_style(cell: str) -> str:
    """Return the style of a state such as `up`, `DOWN (killed)` or `2/3 up`."""
    first = cell.split(" ")[0]
    up, slash, of = first.partition("/")
    if slash:
        return "good" if up == of else "warn"
    return _STATES.get(first, "")
