"""The fields of documents for a caller that has no type: the catalog and the call say what a type would (pure)."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from msgspec import inspect, json

from kvstore.core.errors import InvalidRequest
from kvstore.indexing.index_format import Column, Index
from kvstore.indexing.index_terms import Reading
from kvstore.indexing.paths import single_values
from kvstore.layers.documents.document_format import Field, as_json
from kvstore.layers.documents.json_values import KINDS, typed_value
from kvstore.layers.documents.query import Query
from kvstore.layers.documents.refusals import may_be_other_values, undeclared_error
from kvstore.layers.documents.schema import Fields, Schema

# A node does this work for its callers, and nothing else meanwhile.
FIELDS_MAX: Final = 64
NAME_CHARACTERS_MAX: Final = 256
_NAME: Final = re.compile(r"[^\ud800-\udfff]+")


class JsonSchema(Schema):
    """A field has the kind and the default that the call names, or else those of its indexes."""

    def __init__(
        self, indexes: Iterable[Index], kinds: Mapping[str, str] | None, defaults: Mapping[str, Any] | None = None
    ) -> None:
        super().__init__(dict)
        finished_first = sorted(indexes, key=lambda index: not index.ready)
        self._columns = [column for index in finished_first for column in index.columns]
        self._kinds = {path: _reading_of(kind) for path, kind in (kinds or {}).items()}
        self._defaults = defaults or {}

    def columns(self, names: Fields) -> tuple[Column, ...]:
        _check_fields([names] if isinstance(names, str) else names)
        return super().columns(names)

    def index(self, names: Fields) -> tuple[tuple[Column, ...], bool]:
        columns, is_paired = super().index(names)
        for column in columns:
            if "," in column.path:  # the name of an index with several fields has this form
                fields = json.encode([each.strip() for each in column.name.split(",")]).decode()
                raise InvalidRequest(f"{column.name!r} has a comma; no index was created: pass a list, as in {fields}")

        if others := {*self._kinds, *self._defaults} - {column.path for column in columns}:
            raise InvalidRequest(f"{min(others)!r} is no field of this index: name each field without its minus")
        return columns, is_paired

    def query(self, where: Mapping[str, Any] | None, order_by: Fields | None, start: Any, end: Any) -> Query:
        if isinstance(where, Mapping):
            _check_fields(where)
            where = {path: self._wanted_value(path, value) for path, value in where.items()}
        if order_by is not None:
            first = self.columns(order_by)[0]
            start, end = (typed_value(first.path, first.reading, bound) for bound in (start, end))
        return super().query(where, order_by, start, end)

    def _wanted_value(self, path: str, value: Any) -> Any:
        is_known = path in self._kinds or any(column.path == path for column in self._columns)
        # Mere digits are far more often an id than a decimal.
        if not is_known and isinstance(value, str) and may_be_other_values(value) and not value.isdigit():
            raise undeclared_error(path, f"and {value!r} may be a time, duration or decimal that has other texts")
        return typed_value(path, self._reading(path) or "plain", value)

    def _field(self, name: str) -> Field:
        reading = self._reading(name)
        declared = None if reading is None else inspect.type_info(KINDS[reading].type | None)
        return Field(name, self._default(name, reading or "plain"), declared)

    def _reading(self, path: str) -> Reading | None:
        """Return None if the field counts as one without a type. A plain column does not show that it has mere text."""
        if path in self._kinds:
            return self._kinds[path]

        readings = {each.reading for each in self._columns if each.path == path and each.reading != "plain"}
        if len(readings) > 1:
            raise InvalidRequest(
                f"{path!r} has indexes of the kinds {' and '.join(sorted(readings))}: name one in kinds"
            )
        return min(readings, default=None)

    def _default(self, path: str, reading: Reading) -> Any:
        if path not in self._defaults:
            return next((each.default for each in self._columns if (each.path, each.reading) == (path, reading)), [])

        if not single_values([self._defaults[path]]):
            raise InvalidRequest(f"the default of {path!r} must be a single value, not a list or an object")
        return as_json(typed_value(path, reading, self._defaults[path]))


def _check_fields(names: Collection[str]) -> None:
    if len(names) > FIELDS_MAX or any(len(name) > NAME_CHARACTERS_MAX for name in names):
        raise InvalidRequest(f"name at most {FIELDS_MAX} fields, each with at most {NAME_CHARACTERS_MAX} characters")
    if not all(_NAME.fullmatch(name) for name in names):
        raise InvalidRequest("the name of a field is text in UTF-8 that is not empty")


def _reading_of(kind: str) -> Reading:
    for reading in KINDS:
        if reading == kind:
            return reading
    raise InvalidRequest(f"{kind!r} is no kind of field: use one of {', '.join(KINDS)}")
