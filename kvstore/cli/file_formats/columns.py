"""Finds the columns with the key, the value and the expiry, for tables of every format and for the fields of JSON.

Only `key`, `value`, a ttl and the other columns of an export are evident. The options must account for all others.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.expiry import EVIDENT_NAMES, EXPIRY_NAMES
from kvstore.cli.file_formats.pairs import REFUSED, Choices, Note, ReadOptions, Undecided, quoted_names


def position_of(column: str | None) -> int | None:
    """Return the index of a column that is chosen by its number, which counts from 1. Return None for a name."""
    text = (column or "").strip()
    return int(text) - 1 if re.fullmatch(r"[0-9]{1,9}", text) else None


@dataclass(frozen=True, slots=True)
class Columns:
    """The indexes of the columns that import reads."""

    key: int
    value: int | None
    """None: the value is the whole row."""
    expires: int | None = None
    keyspace: int | None = None
    notes: tuple[Note, ...] = ()
    may_expiry_be_data: bool = False
    """As in `Pair`, unless the reader of the format recognizes an export."""


@dataclass(frozen=True, slots=True)
class Header:
    """The names of a table's columns."""

    names: Sequence[str]
    without_data: Collection[int] = ()
    """Columns that are empty, or that the reader of the format applies itself."""
    has_positions: bool = True
    """False for the fields of JSON, whose names may be numbers."""

    def find(self, column: str) -> int | None:
        """Return the index of the column with this number or name. The case counts only between similar names."""
        position = position_of(column) if self.has_positions else None
        if position is not None:
            return position if 0 <= position < len(self.names) else None
        similar = [at for at, name in enumerate(self.names) if name.lower() == column.strip().lower()]
        matching = [at for at, name in enumerate(self.names) if name == column] or similar
        return matching[0] if len(matching) == 1 else None

    def lacks(self, options: ReadOptions) -> list[str]:
        """Return those of the columns for key and value that the table does not have."""
        return [column for column in wanted_columns(options) if self.find(column) is None]

    def choose(self, options: ReadOptions) -> Columns:
        """Return the columns to read. Raises Undecided, or CommandRefused if no option would help."""
        key = self.find(options.key_column or "key")
        value = None if options.whole_rows else self.find(options.value_column or "value")
        others = [at for at in range(len(self.names)) if at not in (key, value) and at not in self.without_data]

        keyspace = next((at for at in others if self._is_called(at, "keyspace") and self._is_called(key, "key")), None)
        expiries = self._expiries(options, key, value, others)
        expires = expiries[0] if expiries else None
        others = [at for at in others if at != keyspace and at not in expiries]

        times = [at for at in others if self.names[at].lower() in EXPIRY_NAMES]
        unclear = times[0] if times and not expiries and not options.no_expiry else None
        unasked = [at for at in others if not (options.no_expiry and at in times)]
        if missing := self.lacks(options):
            twins = ", or more than one" if any(self.names.count(column) > 1 for column in missing) else ""
            what = f"there is no {self._noun} {' or '.join(missing)}{twins}"
        elif unclear is not None:
            what = f"the {self._noun} {self._name(unclear)} may be data, or say when a key expires"
        elif unasked and not (options.whole_rows or options.value_column):
            what = f"there are more {self._noun}s than key and value: {self._name(*unasked)}"
        else:
            assert key is not None
            notes = (Note(f"columns left out: {self._name(*others)}"),) if others and value is not None else ()
            may_be_data = self._is_called(expires, "expires") and options.expiry_column is None
            return Columns(key, value, expires, keyspace, notes, may_be_data)

        if key is None and (key := next((at for at in others if at != unclear), None)) is None:
            raise Undecided(what, {}, str(self))
        columns = Columns(key, value, expires if unclear is None else unclear)
        raise Undecided(what, self._choices(options, columns, [at for at in others if at != key]), str(self))

    def __str__(self) -> str:
        return f"the {self._noun}s are {self._name(*range(len(self.names)))}"

    def _expiries(self, options: ReadOptions, key: int | None, value: int | None, others: list[int]) -> list[int]:
        """Return the columns that say when a key expires. A table has one at most, but documents may differ."""
        if options.expiry_column is not None:
            chosen = self.find(options.expiry_column)
            if chosen is None:
                what = f"there is no {self._noun} {options.expiry_column}: {self}"
                raise CommandRefused(what, "give --expiry-column one of these names", REFUSED)
            return [chosen]

        if options.no_expiry or not (self._is_called(key, "key") and self._is_called(value, "value")):
            return []
        evident = [at for at in others if self.names[at].lower() in EVIDENT_NAMES]
        return evident[:1] if self.has_positions else evident

    def _choices(self, options: ReadOptions, likely: Columns, others: list[int]) -> Choices:
        """Return the likely readings, each with all options that it needs. The first one leaves nothing out."""
        has_key = self.find(options.key_column or "key") is not None
        keyed = {} if has_key else {"key_column": self._word(likely.key)}

        expiries: list[tuple[str, dict[str, Any], list[int]]] = []
        if likely.expires is None or likely.expires in others:
            expiries.append(("", {} if likely.expires is None else {"no_expiry": True}, others))
        if likely.expires is not None:
            without = [at for at in others if at != likely.expires]
            until = f", expiring by {self._name(likely.expires)}"
            expiries.append((until, {"expiry_column": self._word(likely.expires)}, without))

        return {
            f"to store {stored} with {self._name(likely.key)} as its key{until}{loss}": keyed | expiry | changes
            for until, expiry, left in expiries
            for stored, loss, changes in self._values(options, likely.value, left)
        }

    def _values(
        self, options: ReadOptions, value: int | None, others: list[int]
    ) -> Iterator[tuple[str, str, dict[str, Any]]]:
        """Yield what can be stored, what is lost then, and the options."""
        if value is None and others and not options.whole_rows:
            value, *others = others
        if value is None or (others and not (options.value_column and self.find(options.value_column) == value)):
            yield "each row as JSON", "", {"whole_rows": True, "value_column": None}
        if value is not None:
            loss = f", leaving out {self._name(*others)}" if others else ""
            yield self._name(value), loss, {"value_column": self._word(value)}

    @property
    def _noun(self) -> str:
        return "column" if self.has_positions else "field"

    def _is_called(self, at: int | None, name: str) -> bool:
        return at is not None and self.names[at].lower() == name

    def _name(self, *columns: int) -> str:
        return quoted_names(self.names[at] or f"column {at + 1}" for at in columns)

    def _word(self, at: int) -> str:
        """Return what chooses a column in an option: its name, or else its number."""
        name = self.names[at]
        is_usable = name and "\0" not in name and self.find(name) == at
        return name if is_usable or not self.has_positions else str(at + 1)


def wanted_columns(options: ReadOptions) -> list[str]:
    """Return the names or numbers of the columns for the key and, unless that is the whole row, the value."""
    key = options.key_column or "key"
    return [key] if options.whole_rows else [key, options.value_column or "value"]
