"""Translates the names and values that an application gives into the columns and queries of documents (pure)."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from typing import Any

from msgspec import inspect
from msgspec.structs import replace

from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.core.ranges import range_after
from kvstore.indexing.index_format import Column
from kvstore.indexing.index_terms import Reading, term_of
from kvstore.indexing.paths import shared_parents
from kvstore.layers.documents.document_format import Field, field_at, fields_of
from kvstore.layers.documents.field_forms import bound_form, is_written_by_pydantic, stored_default, stored_forms
from kvstore.layers.documents.field_types import check_bound, is_undeclared, may_be_list, scalars_of
from kvstore.layers.documents.query import Query, Wanted
from kvstore.layers.documents.refusals import ends_with_operator, operator_error, undeclared_error

Fields = str | Sequence[str]
"""The name of a field, or several. A `-` in front of a name means the descending order."""


class Schema:
    """The fields of one type of documents."""

    def __init__(self, kind: Any) -> None:
        self._kind = kind
        self._fields = fields_of(kind)

    def columns(self, names: Fields) -> tuple[Column, ...]:
        """Return the columns of an index or an order. Raises InvalidRequest."""
        columns = tuple(self._column(self._field(name), descends) for name, descends in _directions(names))
        if len({column.path for column in columns}) < len(columns):
            raise InvalidRequest(f"{names!r} has a field twice: name each one once")
        return columns

    def index(self, names: Fields) -> tuple[tuple[Column, ...], bool]:
        """Return the columns of a new index, and whether several of them may be below one list."""
        columns = self.columns(names)
        paths = [name for name, _ in _directions(names)]
        self._check_names(paths)

        parents = (field_at(inspect.type_info(self._kind), path) for path in shared_parents(paths))
        return columns, any(parent is None or may_be_list(parent) for parent in parents)

    def check_keywords(self, names: Iterable[str]) -> None:
        """Raise InvalidRequest for arguments of `page` that `find` would take for fields."""
        for name in names:
            if name in ("limit", "order_by", "after") and name not in self._fields:
                raise InvalidRequest(
                    f"find has no {name}: use page(where, {name}=…), or page({{{name!r}: …}}) for a field of that name"
                )

    def query(self, where: Mapping[str, Any] | None, order_by: Fields | None, start: Any, end: Any) -> Query:
        """Check the arguments of a query, and encode its values. Raises InvalidRequest or CodecError."""
        if where is not None and not isinstance(where, Mapping):
            raise InvalidRequest(f'where must be a dict, such as {{"status": "open"}}, got {type(where).__name__}')
        self._check_names(where or ())
        wanted = tuple(self._wanted(name, value) for name, value in (where or {}).items())

        has_range = start is not None or end is not None
        if order_by is None:
            if has_range:
                raise InvalidRequest('start and end are values of a field: name it, as in order_by="created"')
            return Query(wanted, tuple(where or ()))

        order = self.columns(order_by)
        if both := {each.column.path for each in wanted} & {column.path for column in order}:
            raise InvalidRequest(f"{min(both)!r} is both in where and in order_by: leave it out of one")

        directions = _directions(order_by)
        fields = [self._field(name) for name, _ in directions]
        for field, column in zip(fields, order, strict=True):
            self._check_order(field, column)

        names = (*(where or ()), *("-" * descends + name for name, descends in directions))
        low, high = self._range(fields[0], order[0], start, end) if has_range else (b"", b"")
        undeclared = tuple(column for field, column in zip(fields, order, strict=True) if is_undeclared(field))
        return Query(wanted, names, order, low, high, undeclared)

    def _check_names(self, names: Iterable[str]) -> None:
        for name in names:
            if isinstance(name, str) and ends_with_operator(name):
                field = field_at(inspect.type_info(self._kind), name)
                if field is None or field.owner is None:  # no class declares it
                    raise operator_error(name)

    def _field(self, name: str) -> Field:
        """Return the field with this name or path. Nested fields have no default."""
        if isinstance(name, str):
            field = field_at(inspect.type_info(self._kind), name)
            if name in self._fields:
                path, default = self._fields[name]
                return replace(field or Field(path), path=path, default=default)
            if field or not self._fields:
                return field or Field(name)
        raise InvalidRequest(f"{name!r} is not the name of a field of {getattr(self._kind, '__name__', self._kind)}")

    def _column(self, field: Field, descends: bool = False) -> Column:
        reading: Reading = next((each.reading for each in scalars_of(field) if each.reading != "plain"), "plain")
        if reading == "bytes" and is_written_by_pydantic(self._kind, field):  # it stores their UTF-8 text
            reading = "plain"
        return Column(field.path, stored_default(self._kind, field), reading, descends)

    def _wanted(self, name: str, value: Any) -> Wanted:
        field = self._field(name)
        if is_undeclared(field) and _has_several_texts(value):
            raise undeclared_error(field.path, f"so equal values of {type(value).__name__} may have different text")

        is_time_as_text = is_undeclared(field) and isinstance(value, datetime | time)
        return Wanted.of(self._column(field), stored_forms(self._kind, field, value), is_time_as_text=is_time_as_text)

    def _check_order(self, field: Field, column: Column) -> None:
        """Raise InvalidRequest if the serializer of a field writes forms that do not sort as its values do."""
        for scalar in scalars_of(field) if is_written_by_pydantic(self._kind, field) else ():
            terms = []
            for sample in scalar.samples:
                with suppress(CodecError):
                    terms.append(self._bound(field, column, sample))
            if terms != sorted(terms):
                raise InvalidRequest(
                    f"the serializer of {field.name!r} writes values that sort differently: order by a field that is "
                    "stored as a number or in ISO 8601"
                )

    def _bound(self, field: Field, column: Column, value: Any) -> tuple[bytes, bool]:
        """Return the ascending term of a value, and whether the value is greater than that."""
        form, is_greater = bound_form(self._kind, field, value)
        if isinstance(form, list | dict):
            raise InvalidRequest(f"{field.path!r} has lists or objects, which have no order: name a path into them")
        return term_of(form, column.reading), is_greater

    def _range(self, field: Field, column: Column, start: Any, end: Any) -> tuple[bytes, bytes]:
        """Return the positions of the values from `start` to before `end`. Only values of their kind are in a range."""
        for value in (start, end):
            check_bound(field, value)
        bounds = [None if value is None else self._bound(field, column, value) for value in (start, end)]

        given = [bound for bound in bounds if bound is not None]
        tag = given[0][0][:1]
        if not given[-1][0].startswith(tag):
            raise InvalidRequest(f"start and end cannot be compared: pass values of one kind, not {start!r}, {end!r}")
        if column.descends and given[0] > given[-1]:
            raise InvalidRequest("start is the least value, also in a descending order: exchange start and end")

        def position(term: bytes, is_greater: bool) -> bytes:
            directed = column.directed(term)
            return range_after(directed) if is_greater != column.descends else directed

        least = position(*bounds[0] or (tag, False))
        greatest = position(*bounds[1] or (tag, True))
        return (greatest, least) if column.descends else (least, greatest)


def _directions(names: Fields) -> list[tuple[str, bool]]:
    """Return each name without its sign, and whether it descends."""
    listed = [names] if isinstance(names, str) else names
    if not isinstance(listed, list | tuple) or not listed or not all(isinstance(name, str) for name in listed):
        raise InvalidRequest(f'{names!r} is not the name of a field: pass one, or a tuple such as ("owner", "-taken")')
    return [(name.removeprefix("-"), name.startswith("-")) for name in listed]


def _has_several_texts(value: Any) -> bool:
    return isinstance(value, Decimal) or (isinstance(value, datetime | time) and value.tzinfo is not None)
