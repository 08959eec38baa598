"""Markdown blocks from the plain text of docstrings and help texts."""

import re
import textwrap
from collections.abc import Iterable, Sequence

_CODE_OR_MARKUP = re.compile(r"(`[^`]*`)|([\\*\[\]<])")


def inline(text: str) -> str:
    """Return the text on one line, with no markup except its code spans."""
    escaped = _CODE_OR_MARKUP.sub(lambda found: found[1] or {"<": "&lt;"}.get(found[2], "\\" + found[2]), text)
    return " ".join(escaped.split())


def fenced(text: str, language: str = "text") -> str:
    return f"```{language}\n{textwrap.dedent(text).strip()}\n```"


def prose(text: str) -> str:
    """Return the paragraphs of a docstring. Those with indented lines, columns or a doctest keep their layout."""
    paragraphs = filter(str.strip, text.split("\n\n"))
    return "\n\n".join(fenced(each) if re.search(r"  |>>>", each) else inline(each) for each in paragraphs)


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or nothing if it has no rows."""
    lines = [_row(row) for row in rows]
    return "\n".join([_row(columns), "|---" * len(columns) + "|", *lines]) if lines else ""


def _row(cells: Sequence[str]) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"
