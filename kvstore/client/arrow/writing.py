"""Writes the rows of a table as keys: the reverse of `source.py`."""

from collections.abc import Callable
from typing import Any, Final

import msgspec
import pyarrow as pa

from kvstore.client import codecs
from kvstore.client.arrow import require
from kvstore.client.arrow.columns import AS_JSON, VALUE, columns_of, fields_of, type_of_codec
from kvstore.client.arrow.portable import PortableSpace
from kvstore.client.keys import encode_key
from kvstore.client.options import Ttl
from kvstore.client.sync.space import Space
from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.core.text_format import format_names

BATCH_ROWS: Final = 2_000
BATCH_BYTES: Final = 4 << 20


def write_table(space: Space[Any], table: Any, key_column: str, ttl: Ttl | None) -> int:
    """See `write_arrow`."""
    if hasattr(table, "to_delayed"):
        dask, portable = require("dask", "dask"), PortableSpace(space)
        space.info()  # the tasks get the addresses of all nodes
        tasks = [dask.delayed(_write_part)(portable, part, key_column, ttl) for part in table.to_delayed()]
        return sum(dask.compute(*tasks))
    if hasattr(table, "reset_index"):  # pandas would add an index without a name as a column
        table = pa.Table.from_pandas(table, preserve_index=any(table.index.names))
    if not hasattr(table, "__arrow_c_stream__"):
        raise InvalidRequest(f"write_arrow takes a table with the Arrow C stream interface, got {type(table).__name__}")
    reader, count = pa.RecordBatchReader.from_stream(table), 0
    value_of = _value_function(type_of_codec(space._inner._codec), reader.schema, key_column)
    for batch in reader:
        step = max(1, min(BATCH_ROWS, BATCH_BYTES * len(batch) // max(1, batch.nbytes)))
        for start in range(0, len(batch), step):
            rows = batch.slice(start, step).to_pylist(maps_as_pydicts="strict")
            _replace(space, {_key_of(row[key_column]): value_of(row) for row in rows}, ttl)
        count += len(batch)
    return count


def _write_part(space: PortableSpace, frame: Any, key_column: str, ttl: Ttl | None) -> int:
    return write_table(space.open(), frame, key_column, ttl)


def _key_of(cell: Any) -> bytes:
    return encode_key(str(cell) if type(cell) is int else cell)


def _value_function(kind: Any, schema: Any, key_column: str) -> Callable[[dict[str, Any]], Any]:
    """Return the function from a row to its value. Raises InvalidRequest if a column would be lost."""
    if key_column not in schema.names or len(set(schema.names)) < len(schema):
        raise InvalidRequest(f"the table needs different column names, and {key_column!r}: it has {schema.names}")
    given = [field for field in schema if field.name != key_column]
    fields = given if kind is Any else [column.field for column in columns_of(kind)]
    names = [field.name for field in fields if field.name in schema.names]
    if lost := [field.name for field in given if field.name not in names]:
        raise InvalidRequest(f"the codec has no field for the column {format_names(lost)}; nothing was written")
    is_whole = names == [VALUE] if kind is Any else fields_of(kind) is None
    if is_whole and not names:
        raise InvalidRequest(f"the table needs a column {VALUE!r}; nothing was written")
    texts = [field.name for field in fields if field.metadata == AS_JSON and field.name in names]

    def value_of(row: dict[str, Any]) -> Any:
        cells = {name: row[name] for name in names}
        try:
            cells |= {name: codecs.json.decode(row[name].encode()) for name in texts if isinstance(row[name], str)}
            value = cells[VALUE] if is_whole else cells
            if kind is bytes and isinstance(value, str):
                return value.encode()
            return msgspec.convert(value, kind, builtin_types=(bytes,))  # otherwise text would be taken as base64
        except ValueError as error:
            raise CodecError(f"the row with key {row[key_column]!r} does not fit the codec: {error}") from None

    return value_of


def _replace(space: Space[Any], values: dict[bytes, Any], ttl: Ttl | None) -> None:
    """Write values. Without a leader they need the contexts of the old ones, which would otherwise stay as siblings."""
    seen = space.space(codec=codecs.stored).read_many(values) if space.info().is_leaderless else {}
    with space.batch() as batch:
        for key, value in values.items():
            batch.put(key, value, context=seen.get(key), ttl=ttl)
