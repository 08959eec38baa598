"""Writes the rows of a table as keys: the reverse of `source.py`."""

import logging
from collections.abc import Callable
from contextlib import closing
from typing import Any, Final

import msgspec
import pyarrow as pa

from kvstore.client.aio.view import view_of
from kvstore.client.arguments.kept_expiry import keeps_expiry
from kvstore.client.arguments.keys import encode_key
from kvstore.client.arguments.times import Ttl, expires_ms_of
from kvstore.client.arrow.columns import AS_JSON, VALUE, columns_of, fields_of, rows_of, type_of_codec
from kvstore.client.arrow.portable import PortableSpace
from kvstore.client.basics.distinct_keys import DistinctKeys
from kvstore.client.basics.extras import require
from kvstore.client.sync.space import Space
from kvstore.client.transactions.scopes import check_plain_call
from kvstore.client.values import codecs
from kvstore.client.values.pydantic_models import convert_model, has_dataclasses, validate_dataclasses
from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.core.text_format import format_names

BATCH_ROWS: Final = 2_000

log = logging.getLogger("kvstore.client")


def write_table(space: Space[Any], table: Any, key_column: str, ttl: Ttl | None, keep_ttl: bool | None) -> int:
    """See `write_arrow`."""
    check_plain_call(view_of(space), "tx.put(…) in a loop")
    if hasattr(table, "to_delayed"):  # a Dask DataFrame: one task writes each of its partitions
        dask = require("dask")
        portable = PortableSpace(space)
        space.info()  # the tasks get the addresses of all nodes
        write = dask.delayed(lambda part: write_table(portable.open(), part, key_column, ttl, keep_ttl))
        return sum(dask.compute(*map(write, table.to_delayed())))

    try:
        if hasattr(table, "reset_index"):  # pandas would add an index without a name as a column
            table = pa.Table.from_pandas(table, preserve_index=any(table.index.names))
        reader = pa.RecordBatchReader.from_stream(table)
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidRequest(f"this {type(table).__name__} is no Arrow table: {error}") from None
    pair_of = _pair_function(type_of_codec(view_of(space).codec), reader.schema, key_column)

    rows = keys = 0
    with closing(DistinctKeys()) as seen:
        for batch in reader:
            for start in range(0, len(batch), BATCH_ROWS):
                values = dict(map(pair_of, _rows_of(batch.slice(start, BATCH_ROWS))))
                _replace(space, values, ttl, keep_ttl, seen if keys else None)
                keys += seen.add(("", key) for key in values)
            rows += len(batch)

    if keys < rows:
        log.warning("column %r is not unique: %d rows have %d keys; the last row of each stays", key_column, rows, keys)
    return rows


def _replace(
    space: Space[Any], values: dict[bytes, Any], ttl: Ttl | None, keep_ttl: bool | None, written: DistinctKeys | None
) -> None:
    """Write some rows. A table has no expiries, so those of the keys follow the rule of `update`.

    `written` has the keys of the earlier rows, if there are any.
    """
    kept = {}
    if keep_ttl or (ttl is None and keep_ttl is None):
        info = space.info()
        for key, expires in _expiries_of(space, list(values)).items():
            try:
                if keeps_expiry(info, key, expires > 0, ttl, keep_ttl) and not info.merges:
                    kept[key] = expires
            except InvalidRequest as error:
                if written is None:
                    raise
                if not written.has("", key):  # otherwise this call has given it the default ttl
                    raise InvalidRequest(str(error).replace("nothing was", "only earlier rows were"), key=key) from None

    if not kept:
        space.put_many(values, replace=True, ttl=ttl)  # much cheaper than a batch
        return
    with space.batch() as batch:
        for key, value in values.items():
            if key in kept:
                batch._inner._put_until(key, value, kept[key], None, False, replace=True)
            else:
                batch.put(key, value, replace=True, ttl=ttl)


def _expiries_of(space: Space[Any], keys: list[bytes]) -> dict[bytes, int]:
    """Return the expiry of each key that exists, in milliseconds since 1970; 0: never."""
    records = space.space(codec=codecs.stored).read_many(keys)
    return {key: expires_ms_of(record.expires) for key, record in records.items() if record.exists}


def _rows_of(batch: Any) -> Any:
    """Return the rows as dicts. Raises CodecError for a cell that Python's types cannot hold exactly."""
    try:
        return rows_of(batch)
    except (pa.ArrowException, OverflowError, KeyError, ValueError) as error:
        raise CodecError(
            f"a cell cannot be converted ({error}); earlier rows may be written: cast its column"
        ) from None


def _pair_function(kind: Any, schema: Any, key_column: str) -> Callable[[dict[str, Any]], tuple[bytes, Any]]:
    """Return the function from a row to its key and value. Raises InvalidRequest if a column would be lost."""
    if key_column not in schema.names or len(set(schema.names)) < len(schema):
        raise InvalidRequest(f"the table needs different column names, and {key_column!r}: it has {schema.names}")

    given = [field for field in schema if field.name != key_column]
    fields = given if kind is Any else [column.field for column in columns_of(kind)]
    names = [field.name for field in fields if field.name in schema.names]
    if lost := [field.name for field in given if field.name not in names]:
        raise InvalidRequest(f"the codec has no field for the column {format_names(lost)}; nothing was written")

    # Whether one column has the whole value, as opposed to one column for each field.
    is_whole = names == [VALUE] if kind is Any else fields_of(kind) is None
    if is_whole and not names:
        raise InvalidRequest(f"the table needs a column {VALUE!r}; nothing was written")

    texts = [field.name for field in fields if field.metadata == AS_JSON and field.name in names]
    unset = [field for field in fields_of(kind) or () if field.default is field.default_factory is msgspec.NODEFAULT]
    optional = {field.encode_name for field in unset if not field.required}  # a null is a missing field
    needs_validation = has_dataclasses(kind)

    def pair_of(row: dict[str, Any]) -> tuple[bytes, Any]:
        key = encode_key(str(cell) if type(cell := row[key_column]) is int else cell)
        cells = {name: row[name] for name in names if row[name] is not None or name not in optional}
        try:
            cells |= {name: codecs.json.decode(row[name].encode()) for name in texts if isinstance(row[name], str)}
            value = cells[VALUE] if is_whole else cells
            value = value.encode() if kind is bytes and isinstance(value, str) else value
            # Without `builtin_types`, msgspec would decode text as base64 for a field of bytes.
            value = msgspec.convert(value, kind, builtin_types=(bytes,), str_keys=True, dec_hook=convert_model)
            if needs_validation:
                validate_dataclasses(value)
            return key, value
        except ValueError as error:
            raise CodecError(f"the row with key {key!r} does not fit the codec: {error}") from None

    return pair_of
