"""Cells of CSV that a spreadsheet would run as formulas: they are counted for a warning, or written as text."""

import re
from collections.abc import Iterable
from dataclasses import dataclass

from kvstore.cli.formats import csv_row, format_count

_FORMULA = re.compile(r"\s*[=+\-@].", re.DOTALL)
_NUMBER = re.compile(r"\s*[+-](\d+(\.\d*)?|\.\d+)([eE][+-]?\d+)?\s*")


def is_formula(cell: str) -> bool:
    """
    >>> is_formula("=1+1"), is_formula("-2+3"), is_formula("-2.5"), is_formula("ada@example.org")
    (True, True, False, False)
    """
    return _FORMULA.match(cell) is not None and _NUMBER.fullmatch(cell) is None


@dataclass(slots=True)
class CsvWriter:
    """Formats the rows of one CSV output."""

    escapes_formulas: bool = False
    """Whether an apostrophe is put before each formula. Otherwise cells stay exactly as they are."""
    formulas: int = 0
    """Formulas that were written unchanged."""

    def row(self, cells: Iterable[str]) -> bytes:
        return csv_row(map(self._cell, cells))

    def warnings(self) -> list[str]:
        if not self.formulas:
            return []
        cells = format_count(self.formulas, "cell")
        return [f"a spreadsheet would run {cells} of this CSV as a formula; --escape-formulas writes them as text"]

    def _cell(self, cell: str) -> str:
        if not is_formula(cell):
            return cell
        if self.escapes_formulas:
            return f"'{cell}"
        self.formulas += 1
        return cell
