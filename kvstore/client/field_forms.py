"""The JSON forms in which a field of a document may hold a value that `find` was given.

An index has the hash of what was stored, so an argument has to pass through the same code as the field did. A value can
have several forms: a `Decimal` keeps its zeros, and a document may be older than the serializer of its field.

Begin at `stored_forms`.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import MAX_PREC, Context, Decimal, InvalidOperation
from functools import lru_cache
from typing import Any, Final

from msgspec.inspect import CollectionType, DecimalType, Metadata, Type, UnionType

from kvstore.client.document_format import Field, as_json, indexed_form
from kvstore.client.pydantic_models import STORED_FORM, declared_fields, is_model, json_text_of, json_value_of
from kvstore.core.errors import CodecError, InvalidRequest

DECIMAL_PLACES_MAX: Final = 8
"""A `Decimal` is also looked up with trailing zeros, up to this many places. Each form costs a read of the index."""
_DIGITS_MAX: Final = 100
_COLLECTIONS: Final = list, tuple, set, frozenset
_NO_VALUE: Final = object()


def stored_forms(kind: Any, field: Field, value: Any) -> list[Any]:
    """Return the forms of a value in a field of the documents of this type. Raises InvalidRequest or CodecError."""
    model_field = _model_field(field.owner, field.name)
    if isinstance(value, (*_COLLECTIONS, dict)):
        forms = [value]
    elif model_field is not None and (is_model(kind) or is_model(field.owner)):
        forms = model_field.forms_of(value, field.default)
    else:
        holds_decimals = _holds_decimals(field.type)
        held = _as_decimal(value) if holds_decimals else value
        if model_field is not None:  # outside a model, a pydantic dataclass is validated, but written by msgspec
            held = model_field.validated(held)
        plain_form = json_value_of if is_model(kind) else as_json
        equal_values = _equal_values(held) if holds_decimals else [held]  # as texts, "3.1" and "3.10" differ
        forms = [plain_form(each) for each in (value, *equal_values)]

    if any(isinstance(form, (*_COLLECTIONS, dict)) for form in forms):
        raise InvalidRequest("find compares single values, not lists or objects: pass one element of a list")
    return forms


def _holds_decimals(info: Type | None) -> bool:
    match info:
        case Metadata(type=inner) | CollectionType(item_type=inner):
            return _holds_decimals(inner)
        case UnionType(types=types):
            return any(map(_holds_decimals, types))
    return isinstance(info, DecimalType)


def _as_decimal(value: Any) -> Any:
    with suppress(InvalidOperation):
        return Decimal(str(value)) if type(value) in (int, float, str) else value
    return value


def _equal_values(value: Any) -> list[Any]:
    """Return a value, and the equal ones that are written differently.

    >>> [str(each) for each in _equal_values(Decimal("1.0000050"))]
    ['1.0000050', '1.000005', '1.000005', '1.0000050', '1.00000500']
    """
    if not isinstance(value, Decimal) or not value.is_finite() or abs(value.adjusted()) > _DIGITS_MAX:
        return [value]
    rounded = (Decimal(f"{value:.{places}f}") for places in range(DECIMAL_PLACES_MAX + 1))
    shortest = value.normalize(Context(prec=MAX_PREC, traps=[]))  # the program's own context may trap a rounding
    return [each for each in (value, shortest, *rounded) if each == value]


class _Holder:
    """Stands in for a model that has only one field, and none of the validators that need the others."""

    __slots__ = ("__dict__", "__pydantic_extra__", "__pydantic_fields_set__", "__pydantic_private__")


class _ModelField:
    """The validators and the serializer of one field of a pydantic model or dataclass."""

    def __init__(self, owner: Any, name: str) -> None:
        from pydantic_core import SchemaSerializer, SchemaValidator, core_schema

        self._owner = owner
        self._name = name
        field, config, definitions = _schema_of_field(owner, name)
        fields = core_schema.model_fields_schema({name: core_schema.model_field(field)})
        schema = core_schema.definitions_schema(core_schema.model_schema(_Holder, fields, config=config), definitions)
        self._validator = SchemaValidator(schema)
        self._serializer = SchemaSerializer(schema)

    def forms_of(self, value: Any, default: Any) -> list[Any]:
        """Return the forms of a value that the field, or one of its elements, has or takes as input."""
        return self._forms_of_own_value(value, default) or self._forms_of_input(value)

    def validated(self, value: Any) -> Any:
        """Return what the validators make of a value or element; the value itself if they refuse it."""
        for shape in _shapes_of(value):
            if held := _single(self._held(self._validator.validate_python, {self._name: shape}, strict=True)):
                return held[0]
        return value

    def _forms_of_own_value(self, value: Any, default: Any) -> list[Any]:
        """Return nothing unless the field can hold this very value, which it then reads back from its stored form."""
        for shape in _shapes_of(value):
            written = self._write(shape)
            read = self._read(written)
            if _single(written) and _is_same(read, shape):
                forms = self._forms_of_held(read)

                # Without a serializer, documents have the plain form. So have the entries for a missing field.
                with suppress(CodecError):
                    plain = json_value_of(shape)
                    if plain == default or _is_same(self._read(indexed_form(plain)), shape):
                        forms += _single(plain)
                    elif self._is_stored_form(plain):
                        return self._forms_of_ambiguous(value, _single(plain), forms)
                return forms
        return []

    def _is_stored_form(self, plain: Any) -> bool:
        held = self._read(plain)
        return held is not _NO_VALUE and bool(self._write(held) == plain)

    def _forms_of_ambiguous(self, value: Any, as_stored: list[Any], as_held: list[Any]) -> list[Any]:
        """Return the forms of a value that is also the stored form of another. Released programs mean the latter."""
        if isinstance(value, str | bytes):
            return as_stored + as_held

        # With a serializer that scales numbers, the two meanings together would often match unrelated documents.
        _report_stored_form(self._name)
        return as_stored

    def _forms_of_input(self, value: Any) -> list[Any]:
        """Return the forms of what the validators make of a value. It may also be a stored form already."""
        plain = json_value_of(value)
        for shape in (plain, [plain]):
            # A lax field would take True and "1" for the number 1.
            if (held := self._read(shape, strict=True)) is not _NO_VALUE:
                return [plain, *self._forms_of_held(held)]

        # The value is invalid, or a validator needs the other fields. In that case it may be the field's own value.
        written = _single(self._write(value)) + _single(self._write([value]))
        return [plain, *(form for form in written if form != plain)]

    def _forms_of_held(self, held: Any) -> list[Any]:
        if isinstance(held, _COLLECTIONS):
            shapes = [type(held)([each]) for element in _single(held) for each in _equal_values(element)]
        else:
            shapes = _equal_values(held)
        return [form for shape in shapes for form in _single(self._write(shape))]

    def _write(self, value: Any) -> Any:
        # A serializer is a method, and may use the other methods of its model.
        holder = object.__new__(self._owner if is_model(self._owner) else _Holder)
        vars(holder)[self._name] = value
        try:
            return self._serializer.to_python(holder, **STORED_FORM)[self._name]  # type: ignore[arg-type]
        except (ValueError, RuntimeError):  # pydantic wraps the errors of serializers
            return _NO_VALUE

    def _read(self, form: Any, *, strict: bool | None = None) -> Any:
        if form is _NO_VALUE:
            return _NO_VALUE
        return self._held(self._validator.validate_json, json_text_of({self._name: form}), strict=strict)

    def _held(self, validate: Callable[..., Any], data: Any, *, strict: bool | None) -> Any:
        try:
            holder = validate(data, strict=strict)
        except Exception:  # a validator of the application may raise anything for a value that it does not expect
            return _NO_VALUE
        return getattr(holder, self._name)


@lru_cache(maxsize=1024)
def _model_field(owner: Any, name: str) -> _ModelField | None:
    """Return None unless pydantic declares the field, and its class has the usual schema."""
    with suppress(LookupError, StopIteration, TypeError):
        return _ModelField(owner, name) if name in declared_fields(owner) else None
    return None


def _schema_of_field(owner: Any, name: str) -> tuple[Any, Any, list[Any]]:
    """Return the core schema of a field, the settings of its class, and the schemas to which it may refer."""
    schema = owner.__pydantic_core_schema__
    definitions = schema.get("definitions", [])
    config = None
    while schema["type"] not in (
        "model-fields",
        "dataclass-args",
    ):  # the validators of the whole class enclose its fields
        if schema["type"] == "definition-ref":
            schema = next(each for each in definitions if each["ref"] == schema["schema_ref"])
        else:
            config = schema.get("config", config)
            schema = schema["schema"]

    fields = schema["fields"]
    field = fields[name] if isinstance(fields, dict) else next(each for each in fields if each["name"] == name)
    return field["schema"], config, definitions


def _shapes_of(value: Any) -> Iterator[Any]:
    """Yield a value by itself, and as the only element of each kind of collection."""
    yield value
    for collection in _COLLECTIONS:
        with suppress(TypeError):  # a set takes only what has a hash
            yield collection([value])


def _single(value: Any) -> list[Any]:
    """Return a single value, or the only element of a collection, in a list; otherwise nothing."""
    if isinstance(value, _COLLECTIONS):
        return list(value) if len(value) == 1 else []
    return [] if value is _NO_VALUE else [value]


def _is_same(read: Any, given: Any) -> bool:
    has_same_types = type(read) is type(given) and [*map(type, _single(read))] == [*map(type, _single(given))]
    return has_same_types and bool(read == given)


@lru_cache
def _report_stored_form(field: str) -> None:
    """Warn once for a field."""
    logging.getLogger("kvstore.client").warning(
        "find takes an argument for %r as its stored form, although the field could hold it, too: "
        "pass what the field's serializer returns", field,
    )  # fmt: skip
