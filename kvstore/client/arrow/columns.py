"""Derives the Arrow columns of stored values from the type of their codec, or from all values if it has no type.

A field that Arrow has no exact type for, such as a union, is a column of JSON text. A value that does not fit its
column raises CodecError.

Begin at `columns_of`. Its `shape` is the codec's type, or the result of `infer`. `rows_of` is the reverse, for writes.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect

from kvstore.client.basics.extras import require
from kvstore.client.values import codecs
from kvstore.client.values.pydantic_models import with_model_fields
from kvstore.core.errors import CodecError, InvalidRequest

pa: Final = require("pyarrow")
VALUE: Final = "value"
"""The column of values that have no fields."""
COLUMNS_MAX: Final = 1_000
AS_JSON: Final = {b"kvstore": b"json"}
"""The metadata of a column of JSON text."""
Convert = Callable[[Any], Any]
_RECORDS: Final = (inspect.StructType, inspect.DataclassType, inspect.NamedTupleType, inspect.TypedDictType)
_PLAIN: Final = {
    inspect.BoolType: pa.bool_(), inspect.IntType: pa.int64(), inspect.FloatType: pa.float64(),
    inspect.StrType: pa.string(), inspect.BytesType: pa.binary(), inspect.DateType: pa.date32(),
    inspect.TimeDeltaType: pa.duration("us"),
}  # fmt: skip
_FITTING: Final[list[tuple[type, set[Any]]]] = [
    (bool, {bool}), (int, {int, "long"}), (float, {int, float}), (str, {str}), (bytes, {bytes}), (datetime, {datetime}),
]  # fmt: skip
"""The types of inferred columns, with the kinds of cells that they hold exactly."""


class Column(NamedTuple):
    field: Any
    cells_of: Callable[[list[Any]], list[Any]]
    """Returns the cells for decoded values."""


class Inferred(NamedTuple):
    """The kinds of cells (`_kinds_of`) in each field; under the name None if the values have no fields."""

    kinds: dict[str | None, set[Any]]
    is_complete: bool
    """False if only chosen fields were examined."""


def type_of_codec(codec: codecs.Codec[Any]) -> Any:
    """Return the type of a codec's values; Any if it is unknown."""
    if isinstance(codec, codecs.Structured):
        return codec._kind if codec._adapter is None else Any
    if isinstance(codec, codecs.Raw):
        return bytes
    return str if isinstance(codec, codecs.Text) else Any


def fields_of(kind: Any) -> Sequence[inspect.Field] | None:
    """Return the fields of a struct, dataclass, model, named tuple or typed dict; None for other types."""
    info = _expanded(inspect.type_info(kind))
    return info.fields if isinstance(info, _RECORDS) else None


def _expanded(info: inspect.Type) -> inspect.Type:
    """Give a pydantic model its fields, unless it allows others, for which there would be no column."""
    config = getattr(getattr(info, "cls", None), "model_config", {})
    return info if config.get("extra") == "allow" else with_model_fields(info)


def columns_of(shape: Any) -> list[Column]:
    """Return the columns for a type, or for an `Inferred`."""
    if isinstance(shape, Inferred):
        return [_inferred_column(name, kinds) for name, kinds in shape.kinds.items()]
    fields = fields_of(shape)
    if fields is None:
        return [_column(VALUE, inspect.type_info(shape), list)]
    return [_column(field.encode_name, field.type, partial(_cells_of_field, field.name)) for field in fields]


def _cells_of_field(name: str, records: list[Any]) -> list[Any]:
    cells = [record.get(name) if type(record) is dict else getattr(record, name) for record in records]
    return [None if cell is msgspec.UNSET else cell for cell in cells]


def _column(name: str, info: inspect.Type, pick: Callable[[list[Any]], list[Any]]) -> Column:
    try:
        kind, convert = _arrow_type(info, ())
        field = pa.field(name, kind)
    except TypeError:
        field = pa.field(name, pa.string(), metadata=AS_JSON)
        convert = _json_text
    return Column(field, lambda values: _converted(convert, pick(values)))


def _json_text(cell: Any) -> str:
    return codecs.json_form(cell).decode()


def _converted(convert: Convert | None, cells: Iterable[Any]) -> list[Any]:
    return list(cells) if convert is None else [None if cell is None else convert(cell) for cell in cells]


def _arrow_type(info: inspect.Type, parents: tuple[type, ...]) -> tuple[Any, Convert | None]:
    """Return the Arrow type, and the function that prepares cells for it. Raises TypeError if there is none."""
    info = _expanded(info)
    match info:
        case inspect.Metadata(type=inner):
            return _arrow_type(inner, parents)
        case inspect.UnionType(types=(inner, inspect.NoneType()) | (inspect.NoneType(), inner)):
            return _arrow_type(inner, parents)
        case inspect.DateTimeType(tz=has_zone):
            return (pa.timestamp("us"), None) if has_zone is False else (pa.timestamp("us", "UTC"), _with_zone)
        case inspect.DecimalType() | inspect.UUIDType() | inspect.TimeType():
            return pa.string(), msgspec.to_builtins
        case inspect.EnumType() | inspect.LiteralType():
            members = msgspec.to_builtins(list(info.cls if isinstance(info, inspect.EnumType) else info.values))
            if set(map(type, members)) in ({str}, {int}):
                return pa.array(members).type, msgspec.to_builtins
        case inspect.CollectionType(item_type=item_type):
            kind, convert = _arrow_type(item_type, parents)
            return pa.list_(kind), partial(_converted, convert)
        case inspect.DictType(key_type=inspect.StrType() | inspect.IntType() as key_type, value_type=value_type):
            kind, convert = _arrow_type(value_type, parents)
            return pa.map_(_PLAIN[type(key_type)], kind), lambda cell: list(
                zip(cell, _converted(convert, cell.values()), strict=True)
            )
        case _ if isinstance(info, _RECORDS) and info.fields and info.cls not in parents:
            parts = [(field, *_arrow_type(field.type, (*parents, info.cls))) for field in info.fields]
            return pa.struct([(field.encode_name, kind) for field, kind, _ in parts]), lambda cell: tuple(
                _converted(convert, _cells_of_field(field.name, [cell]))[0] for field, _, convert in parts
            )
        case _ if type(info) in _PLAIN:
            return _PLAIN[type(info)], None
    raise TypeError(f"Arrow has no type for {info}")


def _with_zone(moment: datetime) -> datetime:
    if moment.tzinfo is None:
        raise CodecError(f"{moment} has no time zone: declare the field as Annotated[datetime, msgspec.Meta(tz=False)]")
    return moment


def rows_of(batch: Any) -> Any:
    """Return the rows of a record batch as dicts. Times with nanoseconds, which Python's types lack, become text."""
    names = batch.schema.names
    return [dict(zip(names, row, strict=True)) for row in zip(*map(_cells_of, batch.columns), strict=True)]


def _cells_of(array: Any) -> list[Any]:
    """Return the cells of an array. Only the times themselves are cast: pyarrow's cast of a list view loses items."""
    kind = array.type
    # The text of a type shows nanoseconds at any depth, as in `list<item: timestamp[ns]>`.
    if "[ns" not in str(kind):
        return list(array.to_pylist(maps_as_pydicts="strict"))
    if pa.types.is_struct(kind):
        rows = rows_of(pa.RecordBatch.from_arrays(array.flatten(), [field.name for field in kind]))
        return [row if cell.is_valid else None for row, cell in zip(rows, array, strict=True)]
    if pa.types.is_map(kind):
        return [_dict_of(cell.values) if cell.is_valid else None for cell in array]
    if hasattr(kind, "value_field"):
        return [_cells_of(cell.values) if cell.is_valid else None for cell in array]
    return _cells_of(array.cast(pa.duration("us") if pa.types.is_duration(kind) else pa.string()))


def _dict_of(entries: Any) -> dict[Any, Any]:
    found = dict(zip(*map(_cells_of, entries.flatten()), strict=True))
    if len(found) < len(entries):
        raise KeyError("a map has the same key twice")
    return found


# ── values without a type ─────────────────────────────────────────────────────────────────────────────────────────────


def _kinds_of(cells: list[Any]) -> set[Any]:
    """Return the types of cells. Integers that a float cannot hold are "long", and beyond 64 bits "huge"."""
    kinds: set[Any] = set(map(type, cells)) - {type(None)}
    if int in kinds and (largest := max(max(cell, ~cell) for cell in cells if type(cell) is int)) >= 1 << 53:
        kinds.add("long" if largest < 1 << 63 else "huge")
    return kinds


def infer(chunks: Iterable[list[Any]], chosen: Sequence[str] | None) -> Any:
    """Return the shape of values for `columns_of`. Raises InvalidRequest if they have too many fields."""
    whole: set[Any] = set()
    kinds: dict[str | None, set[Any]] = {}
    has_fields = True

    for values in chunks:
        whole |= _kinds_of(values)
        has_fields = has_fields and all(type(value) is dict and set(map(type, value)) <= {str} for value in values)
        for name in dict.fromkeys(name for value in values for name in value) if has_fields else ():
            if chosen is None or name in chosen:
                kinds.setdefault(name, set()).update(_kinds_of(_cells_of_field(name, values)))
            if len(kinds) > COLUMNS_MAX:
                raise InvalidRequest(f"the values have more than {COLUMNS_MAX:,} different fields: choose columns")

    if has_fields and (chosen is not None or list(kinds) != [VALUE]):  # `write_arrow` would unwrap a lone `value`
        return Inferred(kinds, chosen is None)
    return Inferred({None: whole}, False)


def _inferred_column(name: str | None, kinds: set[Any]) -> Column:
    fitting = next((each for each in _FITTING if kinds and kinds <= each[1]), None)

    def pick(values: list[Any]) -> list[Any]:
        cells = values if name is None else _cells_of_field(name, values)
        if fitting is not None and not _kinds_of(cells) <= fitting[1]:
            raise CodecError(f"it is no {fitting[0].__name__}, as all were when the columns were derived")
        return cells

    return _column(VALUE if name is None else name, inspect.type_info(fitting[0] if fitting else Any), pick)


def check_fields(shape: Any, values: list[Any]) -> None:
    """Raise CodecError if a value has other fields than those that were inferred."""
    if isinstance(shape, Inferred) and None not in shape.kinds:
        for value in values:
            if type(value) is not dict or (shape.is_complete and not value.keys() <= shape.kinds.keys()):
                raise CodecError("it has other fields than the values from which the columns were derived")
