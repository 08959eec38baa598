"""Reads and writes Parquet files, with pyarrow.

An export has the columns of the JSON lines: `key`, `value`, `expires`, and for a key with several values `siblings` in
place of the last two. An export of all keyspaces also has `keyspace`.
"""

import io
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from tempfile import TemporaryFile
from typing import Any, BinaryIO

import msgspec

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.columns import Columns, Header
from kvstore.cli.file_formats.expiry import expiry_from
from kvstore.cli.file_formats.pairs import (
    RECORD_ERRORS,
    REFUSED,
    BadLine,
    Entries,
    Pair,
    ReadOptions,
    quoted_names,
)
from kvstore.cli.file_formats.streams import copy_to_temporary
from kvstore.cli.formats import json_bytes
from kvstore.client.arrow.columns import rows_of
from kvstore.client.basics.extras import require
from kvstore.client.values import codecs

pa = require("pyarrow")
pq = require("pyarrow.parquet")
GROUP_BYTES = 16 << 20
"""Approximate memory for the rows of one row group."""
ROW_BYTES = 400
BATCH_ROWS = 256


def write_parquet(
    rows: Iterable[tuple[str | None, bytes, Sequence[tuple[bytes, datetime | None]]]], has_keyspaces: bool
) -> Iterator[bytes]:
    """Yield a file in chunks, from keyspaces, keys and their values. After an exception it has no valid end."""
    value = [("value", pa.binary()), ("expires", pa.timestamp("ms", "UTC"))]
    first = [("keyspace", pa.string())] if has_keyspaces else []
    schema = pa.schema([*first, ("key", pa.binary()), *value, ("siblings", pa.list_(pa.struct(value)))])

    sink = io.BytesIO()
    group = []
    size = 0
    with pq.ParquetWriter(sink, schema, compression="zstd", write_page_checksum=True) as writer:
        for keyspace, key, values in rows:
            ends = {"siblings": values} if len(values) > 1 else {"value": values[0][0], "expires": values[0][1]}
            group.append({"keyspace": keyspace, "key": key, **ends})
            size += ROW_BYTES + len(key) + sum(len(each) for each, _ in values)

            if size >= GROUP_BYTES:
                writer.write_table(pa.Table.from_pylist(group, schema))
                yield sink.getvalue()
                group = []
                size = sink.seek(sink.truncate(0))  # empties the buffer, and returns 0
        writer.write_table(pa.Table.from_pylist(group, schema))
    yield sink.getvalue()


def read_parquet(stream: BinaryIO, options: ReadOptions) -> Entries:
    """Yield the pairs of a file, numbered by rows. Raises CommandRefused."""
    with TemporaryFile() as copy:  # the description of the file is at its end
        copy_to_temporary(stream, copy)
        try:
            file = pq.ParquetFile(
                copy,
                buffer_size=1 << 20,
                pre_buffer=False,
                page_checksum_verification=True,
                coerce_int96_timestamp_unit="us",
            )

            roles, columns = _roles_of(file.schema_arrow, options)
            may_be_data = columns.may_expiry_be_data and "siblings" not in roles  # every export has that column
            yield from columns.notes

            batches = file.iter_batches(BATCH_ROWS, columns=None if options.whole_rows else list({*roles.values()}))
            for number, row in enumerate((row for batch in batches for row in rows_of(batch)), start=1):
                try:
                    yield _pair_of(number, row, roles, options, may_be_data)
                except RECORD_ERRORS as error:
                    yield BadLine.from_error(number, error)
        except (pa.ArrowException, OSError, ValueError, OverflowError, LookupError, TypeError) as error:
            raise CommandRefused(f"the Parquet file cannot be read: {error}", exit_code=REFUSED) from error


def _roles_of(schema: Any, options: ReadOptions) -> tuple[dict[str, str], Columns]:
    """Return the columns with the key, the value, and as far as they exist the expiry, siblings and keyspace."""
    names = schema.names
    if len(set(names)) < len(names):
        what = f"the file needs the names of its columns each once; it has {quoted_names(names)}"
        raise CommandRefused(what, "rename one of them", exit_code=REFUSED)

    has_siblings = "siblings" in names and "struct<value: " in str(schema.field("siblings").type)
    siblings = [names.index("siblings")] if has_siblings and not options.whole_rows else []
    columns = Header(names, siblings).choose(options)
    places = {"key": columns.key, "value": columns.value, "expires": columns.expires, "keyspace": columns.keyspace}
    roles = {role: names[at] for role, at in places.items() if at is not None}
    return roles | ({"siblings": "siblings"} if siblings else {}), columns


def _pair_of(number: int, row: dict[str, Any], roles: dict[str, str], options: ReadOptions, may_be_data: bool) -> Pair:
    cells = {role: row[name] for role, name in roles.items()}
    if options.whole_rows:
        cells["value"] = {name: json_bytes(cell) if isinstance(cell, bytes) else cell for name, cell in row.items()}
    key = options.key(cells["key"]) if isinstance(cells["key"], str) else _bytes(cells["key"], "key")
    name = roles.get("expires", "").lower()
    first, *others = (
        Pair(number, key, _bytes(each["value"], "value"), expiry_from(name, _plain_time(each.get("expires"))))
        for each in cells.get("siblings") or [cells]
    )
    source = f"the column {roles.get('expires', 'siblings')}"
    keyspace = str(cells.get("keyspace") or "")
    return Pair(number, key, first.value, first.expires, tuple(others), keyspace, source, may_be_data)


def _plain_time(cell: Any) -> Any:
    """Return a time as text, so that one without a zone is refused."""
    return f"{cell.total_seconds()}s" if isinstance(cell, timedelta) else msgspec.to_builtins(cell)


def _bytes(cell: Any, name: str) -> bytes:
    """Return bytes and text as they are, and other cells as JSON, without the quotes of times and decimals."""
    if cell is None:
        raise ValueError(f"the {name} is NULL")
    if isinstance(cell, bytes):
        return cell
    plain = msgspec.to_builtins(cell)
    return plain.encode() if isinstance(plain, str) else codecs.json_form(plain)
