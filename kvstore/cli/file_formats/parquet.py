"""Reads and writes Parquet files, with pyarrow.

An export has the columns of the JSON lines: `key`, `value`, `expires`, and for a key with several values `siblings` in
place of the last two. An export of all keyspaces also has `keyspace`.
"""

import io
import shutil
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from tempfile import TemporaryFile
from typing import Any, BinaryIO

import msgspec

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.pairs import (
    EXPIRY_NAMES,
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
from kvstore.client import codecs
from kvstore.client.arrow import require

GROUP_BYTES = 16 << 20
"""Approximate memory for the rows of one row group."""
ROW_BYTES = 400
BATCH_ROWS = 256


def is_parquet(head: bytes, name: str) -> bool:
    return head.startswith((b"PAR1\x15", b"PAR1\x19")) or name.lower().endswith(".parquet")


def write_parquet(
    rows: Iterable[tuple[str | None, bytes, Sequence[tuple[bytes, datetime | None]]]], has_keyspaces: bool
) -> Iterator[bytes]:
    """Yield a file in chunks, from keyspaces, keys and their values. After an exception it has no valid end."""
    pa, sink = require("pyarrow", "arrow"), io.BytesIO()
    value = [("value", pa.binary()), ("expires", pa.timestamp("ms", "UTC"))]
    first = [("keyspace", pa.string())] if has_keyspaces else []
    schema = pa.schema([*first, ("key", pa.binary()), *value, ("siblings", pa.list_(pa.struct(value)))])
    group, size = [], 0
    with require("pyarrow.parquet", "arrow").ParquetWriter(
        sink, schema, compression="zstd", write_page_checksum=True
    ) as writer:
        for keyspace, key, values in rows:
            ends = {"siblings": values} if len(values) > 1 else {"value": values[0][0], "expires": values[0][1]}
            group.append({"keyspace": keyspace, "key": key, **ends})
            size += ROW_BYTES + len(key) + sum(len(each) for each, _ in values)
            if size >= GROUP_BYTES:
                writer.write_table(pa.Table.from_pylist(group, schema))
                yield sink.getvalue()
                group, size = [], sink.seek(sink.truncate(0))
        writer.write_table(pa.Table.from_pylist(group, schema))
    yield sink.getvalue()


def read_parquet(stream: BinaryIO, options: ReadOptions) -> Entries:
    """Yield the pairs of a file, numbered by rows. Raises CommandRefused."""
    pa, parquet = require("pyarrow", "arrow"), require("pyarrow.parquet", "arrow")
    with TemporaryFile() as copy:  # the description of the file is at its end
        shutil.copyfileobj(stream, copy, 1 << 20)
        copy.flush()
        try:
            file = parquet.ParquetFile(
                copy,
                buffer_size=1 << 20,
                pre_buffer=False,
                page_checksum_verification=True,
                coerce_int96_timestamp_unit="us",
            )
            roles = _roles_of(file.schema_arrow, options)
            omitted = [name for name in file.schema_arrow.names if name not in roles.values()]
            if omitted and not options.whole_rows:
                yield Note(f"columns left out: {quoted_names(omitted)}")
            batches = file.iter_batches(BATCH_ROWS, columns=None if options.whole_rows else list({*roles.values()}))
            rows = (row for batch in batches for row in _rows_of(pa, batch))
            for number, row in enumerate(rows, start=1):
                try:
                    yield _pair_of(number, row, roles, options)
                except ValueError as error:
                    yield BadLine.from_error(number, error)
        except (pa.ArrowException, OSError, ValueError, OverflowError, LookupError, TypeError) as error:
            raise CommandRefused(f"the Parquet file cannot be read: {error}", exit_code=REFUSED) from error


def _roles_of(schema: Any, options: ReadOptions) -> dict[str, str]:
    """Return the columns with the key, the value, and as far as they exist the expiry, siblings and keyspace."""
    names, by_lower = schema.names, {name.lower(): name for name in schema.names}
    wanted = {"key": options.key_column or "key"}
    if not options.whole_rows:
        wanted["value"] = options.value_column or "value"
    roles = {role: name if name in names else by_lower.get(name.lower(), "") for role, name in wanted.items()}
    if not all(roles.values()) or len(set(names)) < len(names):
        what = f"the file needs the columns {' and '.join(wanted.values())}, each once; it has {quoted_names(names)}"
        raise CommandRefused(what, "name them with --key-column, and --value-column or --whole-rows", exit_code=REFUSED)
    others = {lower: name for lower, name in by_lower.items() if name not in roles.values()}
    if expiry := next((name for lower, name in others.items() if lower in EXPIRY_NAMES), None):
        roles["expires"] = expiry
    if not options.whole_rows and "siblings" in names and "struct<value: " in str(schema.field("siblings").type):
        roles |= {name: name for name in ("siblings", "keyspace") if name in names}  # an export
    return roles


def _rows_of(pa: Any, batch: Any) -> Any:
    """Return the rows as dicts. Times with nanoseconds, which Python's types would lose, become text."""

    def exact(field: Any) -> Any:
        kind = field.type
        if pa.types.is_struct(kind):
            return field.with_type(pa.struct(map(exact, kind)))
        if pa.types.is_map(kind):
            return field.with_type(pa.map_(exact(kind.key_field), exact(kind.item_field)))
        if hasattr(kind, "value_field"):
            return field.with_type(pa.large_list(exact(kind.value_field)))
        if getattr(kind, "unit", "") == "ns":
            return field.with_type(pa.duration("us") if pa.types.is_duration(kind) else pa.string())
        return field

    return batch.cast(pa.schema(map(exact, batch.schema))).to_pylist(maps_as_pydicts="strict")


def _pair_of(number: int, row: dict[str, Any], roles: dict[str, str], options: ReadOptions) -> Pair:
    cells = {role: row[name] for role, name in roles.items()}
    if options.whole_rows:
        cells["value"] = {name: json_bytes(cell) if isinstance(cell, bytes) else cell for name, cell in row.items()}
    key = options.key(cells["key"]) if isinstance(cells["key"], str) else _bytes(cells["key"], "key")
    name = roles.get("expires", "").lower()
    first, *others = (
        Pair(number, key, _bytes(each["value"], "value"), expiry_from(name, _plain_time(each.get("expires"))))
        for each in cells.get("siblings") or [cells]
    )
    return Pair(number, key, first.value, first.expires, tuple(others), str(cells.get("keyspace") or ""))


def _plain_time(cell: Any) -> Any:
    """Return a time as text, so that one without a zone is refused."""
    if isinstance(cell, timedelta):
        return f"{cell.total_seconds()}s"
    return cell.isoformat() if isinstance(cell, datetime) else cell


def _bytes(cell: Any, name: str) -> bytes:
    """Return bytes and text as they are, and other cells as JSON, without the quotes of times and decimals."""
    if cell is None:
        raise ValueError(f"the {name} is NULL")
    if isinstance(cell, bytes):
        return cell
    plain = msgspec.to_builtins(cell)
    return plain.encode() if isinstance(plain, str) else codecs.json.encode(plain)
