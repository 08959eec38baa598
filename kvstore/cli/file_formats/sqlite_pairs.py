"""Reads SQLite databases, and the SQL that `sqlite3 FILE .dump` prints."""

import re
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from tempfile import NamedTemporaryFile
from typing import Any, BinaryIO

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
    quoted_names,
)
from kvstore.cli.formats import json_bytes

MAGIC = b"SQLite format 3\0"
_SQL = re.compile(rb"\s*(?:--|/\*|PRAGMA\s|BEGIN\b|(?:CREATE|DROP)\s+TABLE\s|INSERT\s+INTO\s)", re.IGNORECASE)
_STATEMENT_BYTES_MAX = 64 << 20


def is_sql(head: bytes) -> bool:
    return _SQL.match(head) is not None


def read_sqlite(stream: BinaryIO, options: ReadOptions) -> Entries:
    """Yield the pairs of a database. Instead of lines, the rows are counted."""
    with NamedTemporaryFile(prefix="kvstore-import-") as file:  # the library needs a file
        shutil.copyfileobj(stream, file, 1 << 20)
        file.flush()
        with closing(sqlite3.connect(f"file:{file.name}?mode=ro&immutable=1", uri=True)) as db:
            yield from _read_database(db, options)


def _read_database(db: sqlite3.Connection, options: ReadOptions) -> Entries:
    try:
        yield from _read_table(db, options)
    except (sqlite3.DatabaseError, UnicodeDecodeError) as error:
        raise CommandRefused(f"the SQLite database cannot be read: {error}", exit_code=REFUSED) from error


def read_sql(stream: BinaryIO, options: ReadOptions) -> Entries:
    """Execute SQL in a temporary database, and yield its pairs."""
    with closing(sqlite3.connect("")) as db:
        db.set_authorizer(_allows)
        try:
            for statement in _statements(stream):
                db.execute(statement)
        except (sqlite3.Error, ValueError) as error:
            raise CommandRefused(f"this is SQL that SQLite cannot execute: {error}",
                                 "export the table as CSV with a header",
                                 exit_code=REFUSED) from error  # fmt: skip
        db.set_authorizer(None)
        yield from _read_database(db, options)


def _allows(action: int, *_: str | None) -> int:
    """Ignore the statements that could touch other files."""
    return sqlite3.SQLITE_IGNORE if action in (sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_PRAGMA) else sqlite3.SQLITE_OK


def _statements(stream: BinaryIO) -> Iterator[str]:
    lines, size = list[bytes](), 0
    while line := stream.readline(_STATEMENT_BYTES_MAX):
        lines.append(line)
        size += len(line)
        if size > _STATEMENT_BYTES_MAX:
            raise sqlite3.DataError("a statement does not end")
        if line.rstrip().endswith(b";") and sqlite3.complete_statement(statement := b"".join(lines).decode()):
            yield statement
            lines, size = [], 0
    yield b"".join(lines).decode()  # the last statement may lack its semicolon, or be cut short


def _read_table(db: sqlite3.Connection, options: ReadOptions) -> Entries:
    """Yield the pairs of the only table that has the columns of key and value."""
    wanted = [(options.key_column or "key").lower()]
    if not options.whole_rows:
        wanted.append((options.value_column or "value").lower())
    tables = {name: _columns(db, name) for (name,) in db.execute(
        "SELECT name FROM sqlite_master WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite_%'")}  # fmt: skip
    fitting = [name for name, columns in tables.items() if set(wanted) <= {column.lower() for column in columns}]
    if len(fitting) != 1:
        found = "; ".join(f"{name}: {quoted_names(columns)}" for name, columns in tables.items())
        count = "more than one table has" if fitting else "no table has"
        raise CommandRefused(f"{count} the columns {' and '.join(wanted)} ({found or 'there are no tables'})",
                             "name them with --key-column and --value-column", exit_code=REFUSED)  # fmt: skip
    names = [column.lower() for column in tables[fitting[0]]]
    expires = next((at for at, name in enumerate(names) if name in options.expiry_names and name not in wanted), None)
    source = "" if expires is None else f"the column {names[expires]}"
    omitted = [name for at, name in enumerate(names) if name not in wanted and at != expires]
    if omitted and not options.whole_rows:
        yield Note(f"columns left out: {quoted_names(omitted)}")
    for number, row in enumerate(db.execute(f"SELECT * FROM {_identifier(fitting[0])}"), start=1):
        key, value = row[names.index(wanted[0])], None if options.whole_rows else row[names.index(wanted[1])]
        try:
            if options.whole_rows:
                cells = [json_bytes(cell) if isinstance(cell, bytes) else cell for cell in row]
                value = msgspec.json.encode(dict(zip(tables[fitting[0]], cells, strict=True)))
            until = None if expires is None else expiry_from(names[expires], row[expires])
            name = options.key(key) if isinstance(key, str) else _bytes(key, "key")
            yield Pair(number, name, _bytes(value, "value"), until, expiry_source=source)
        except RECORD_ERRORS as error:
            yield BadLine.from_error(number, error)


def _columns(db: sqlite3.Connection, table: str) -> list[str]:
    return [str(row[1]) for row in db.execute(f"PRAGMA table_info({_identifier(table)})")]


def _identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _bytes(cell: Any, name: str) -> bytes:
    if cell is None:
        raise ValueError(f"the {name} is NULL")
    return cell if isinstance(cell, bytes) else str(cell).encode()
