"""ArrowSource: the keys of a space as a table that is read in batches. `open_source` creates it."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import pyarrow as pa

from kvstore.client.aio.view import view_of
from kvstore.client.arrow.columns import Column, check_fields, columns_of, infer, type_of_codec
from kvstore.client.arrow.portable import PortableSpace
from kvstore.client.basics.extras import require
from kvstore.client.snapshots.partitions import ReadPlan, plan_read, read_chunks
from kvstore.client.sync.space import Space
from kvstore.clocks.versions import Version
from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.core.text_format import format_names

CELLS_MAX: Final = 1_000_000
"""Limits a batch of small values with many different fields."""


@dataclass(frozen=True, eq=False, repr=False)
class ArrowSource:
    """A table that holds no rows: each use reads them from the cluster, in the order of their keys.

    It has the Arrow C stream interface, so `pyarrow.table`, `polars.DataFrame` and queries of DuckDB accept it. It can
    be pickled; the copy has the name of the user and of the password file, but no password or token.

    `schema` is the `pyarrow.Schema` of its columns.
    """

    schema: Any
    _space: PortableSpace
    _plan: ReadPlan
    _shape: Any
    _key_column: str

    @property
    def instant(self) -> Version | None:
        """The instant of the snapshot, for `as_of` of other reads; None if the table is no snapshot."""
        return self._plan.instant

    def partitions(self) -> list["ArrowSource"]:
        """Return a table for each partition, all as of the same instant."""
        plans = (replace(self._plan, positions=dict([each])) for each in self._plan.positions.items())
        return [replace(self, _plan=plan) for plan in plans]

    def reader(self) -> Any:
        """Return a `pyarrow.RecordBatchReader`. It raises the errors of `scan`, and CodecError."""
        columns = [column for column in columns_of(self._shape) if column.field.name in self.schema.names]
        chunks = _decoded(self._space.open(), self._plan, len(columns))
        return pa.RecordBatchReader.from_batches(self.schema, (self._batch(columns, *chunk) for chunk in chunks))

    def __arrow_c_schema__(self) -> Any:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        return self.reader().__arrow_c_stream__(requested_schema)

    def to_dask(self) -> Any:
        """Return a Dask DataFrame with one task for each partition. Its columns have Arrow types."""
        frames = require("dask.dataframe")
        empty = _to_pandas(self.schema.empty_table())
        with require("dask").config.set({"dataframe.convert-string": False}):
            return frames.from_map(_read_frame, self.partitions(), meta=empty, label="kvstore", enforce_metadata=False)

    def __dask_tokenize__(self) -> Any:
        return self._space.token, tuple(self._plan.positions), tuple(self.schema.names)

    def __repr__(self) -> str:
        return f"<ArrowSource columns={self.schema.names} partitions={len(self._plan.positions)} as_of={self.instant}>"

    def _batch(self, columns: list[Column], keys: list[bytes], values: list[Any]) -> Any:
        arrays = {self._key_column: pa.array(keys, pa.binary())}
        place = ""
        try:
            check_fields(self._shape, values)
            for field, cells_of in columns:
                place = f"column {field.name!r} of type {field.type}: "
                arrays[field.name] = pa.array(cells_of(values), field.type)
        except (ValueError, TypeError, OverflowError) as error:
            if len(keys) > 1:  # convert the values one by one, so that the error names the right key
                for key, value in zip(keys, values, strict=True):
                    self._batch(columns, [key], [value])
            raise _at_key(keys[0], f"{place}{error}") from None
        return pa.record_batch([arrays[name] for name in self.schema.names], schema=self.schema)


def _decoded(space: Space[Any], plan: ReadPlan, width: int) -> Iterator[tuple[list[bytes], list[Any]]]:
    """Yield chunks of keys and their values, for `width` columns of values; 0: without values."""
    view = view_of(space)
    step = CELLS_MAX // max(1, width)
    for cursor, rows in read_chunks(space, replace(plan, range=replace(plan.range, keys_only=not width))):
        for some in (rows[start : start + step] for start in range(0, len(rows), step)):
            keys = [view.key_of(row) for row in some]
            values = [view.pair_of(cursor, row)[1] for row in some] if width else []
            yield keys, values


def _at_key(key: bytes, error: object) -> CodecError:
    return CodecError(f"the value of key {key!r} cannot be read: {error}", key=key)


def _to_pandas(table: Any) -> Any:
    return table.to_pandas(types_mapper=require("pandas").ArrowDtype)


def _read_frame(source: ArrowSource, columns: list[str] | None = None) -> Any:
    """Read a partition. Dask passes the columns that the computation uses."""
    names = source.schema.names if columns is None else columns
    schema = pa.schema(map(source.schema.field, names or source.schema.names[:1]))
    return _to_pandas(replace(source, schema=schema).reader().read_all())[names]


def open_source(
    space: Space[Any], prefix: str | bytes, chosen: Sequence[str] | None, key_column: str, snapshot: bool | None
) -> ArrowSource:
    """Fix the instant and the columns; see `to_arrow`."""
    if chosen is not None and (isinstance(chosen, str) or not 0 < len(chosen) == len(set(chosen))):
        raise InvalidRequest(f"columns must be a list of different names, got {chosen!r}")

    view = view_of(space)
    plan = space._thread.run(plan_read(view, prefix, snapshot))
    shape = type_of_codec(view.codec)
    if shape is Any:
        shape = infer((values for _, values in _decoded(space, plan, 1)), chosen)
    fields = {column.field.name: column.field for column in columns_of(shape)}
    if key_column in fields:
        raise InvalidRequest(f"the values have a column {key_column!r}: give the keys another name with key_column")
    fields = {key_column: pa.field(key_column, pa.binary()), **fields}
    if missing := [name for name in chosen or () if name not in fields]:
        raise InvalidRequest(f"the values have no column {format_names(missing)}")
    return ArrowSource(pa.schema(map(fields.get, chosen or fields)), PortableSpace(space), plan, shape, key_column)
