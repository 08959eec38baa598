"""The JSON forms in which a field of a document may hold a value that a query was given.

An index has what was stored, so an argument has to pass through the same code as the field did. An argument that the
field can hold is always that value. It can have two forms, because a document may be older than the serializer of its
field.

Begin at `stored_forms`.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from math import isfinite
from typing import Any, Final

from msgspec.inspect import CollectionType, DecimalType

from kvstore.client.values.pydantic_models import STORED_FORM, declared_fields, is_model, json_text_of, json_value_of
from kvstore.client.values.round_trip import change_of
from kvstore.core.errors import CodecError, InvalidRequest
from kvstore.indexing.index_format import whole_as_integer
from kvstore.layers.documents.document_format import Field, as_json, types_in
from kvstore.layers.documents.field_types import check_condition
from kvstore.layers.documents.refusals import RANGE_ADVICE

_COLLECTIONS: Final = list, tuple, set, frozenset
_NUMBERS: Final = int, float, Decimal
_ROUNDABLE: Final = *_NUMBERS, datetime, time, timedelta
_NO_VALUE: Final = object()


def stored_forms(kind: Any, field: Field, value: Any) -> list[Any]:
    """Return the forms of a value in a field of the documents of this type. Raises InvalidRequest or CodecError."""
    value = _as_declared(field, value)
    if isinstance(value, float) and not isfinite(value):
        raise InvalidRequest(f"{field.path!r} is never equal to {value}, because JSON has only finite numbers")

    model_field = _model_field(field.owner, field.name)
    if isinstance(value, (*_COLLECTIONS, dict)):
        forms = [value]
    elif model_field is None:
        forms = [_plain_form(kind, value)]
    elif is_written_by_pydantic(kind, field):
        forms = model_field.forms_of(value, _is_collection(field))
    else:  # outside a model, a pydantic dataclass is validated, but written by msgspec
        forms = [as_json(value), *map(as_json, _single(model_field.validated(value)))]

    if any(isinstance(form, (*_COLLECTIONS, dict)) for form in forms):
        raise InvalidRequest(
            f"a query compares single values, not lists or objects: pass one element of a list; {RANGE_ADVICE}"
        )
    if model_field is None or not model_field.takes(value, is_written_by_pydantic(kind, field)):
        check_condition(field, value)
    return forms


def bound_form(kind: Any, field: Field, value: Any) -> tuple[Any, bool]:
    """Return the form of a bound, and whether the serializer has rounded it down. Raises CodecError.

    No validator applies, because no document has to have that value.
    """
    if isinstance(value, float) and not isfinite(value):  # JSON has no form for it, but it has a term
        return value, False

    value = _as_declared(field, value)
    model_field = _model_field(field.owner, field.name)
    if model_field is None or not is_written_by_pydantic(kind, field):
        return _plain_form(kind, value), False

    written = model_field.write([value] if _is_collection(field) else value)
    if not _single(written):
        raise CodecError(f"the serializer of {field.name!r} refuses {value!r}")
    with suppress(TypeError):  # the serializer may drop the time zone
        read = _single(model_field.read(written))
        return _single(written)[0], isinstance(value, _ROUNDABLE) and any(each < value for each in read)
    return _single(written)[0], False


def stored_default(kind: Any, field: Field) -> Any:
    """Return the form in which a document would store the default of a field."""
    model_field = _model_field(field.owner, field.name)
    if model_field is None or field.default == [] or not is_written_by_pydantic(kind, field):
        return field.default
    written = model_field.write(declared_fields(field.owner)[field.name].default)
    return field.default if written is _NO_VALUE else written


def is_written_by_pydantic(kind: Any, field: Field) -> bool:
    return is_model(kind) or is_model(field.owner)


def _plain_form(kind: Any, value: Any) -> Any:
    return json_value_of(value) if is_model(kind) else as_json(value)


def _is_collection(field: Field) -> bool:
    return any(isinstance(each, CollectionType) for each in types_in(field.type))


def _as_declared(field: Field, value: Any) -> Any:
    is_decimal = type(value) in (int, float) and any(isinstance(each, DecimalType) for each in types_in(field.type))
    return Decimal(repr(value)) if is_decimal else value


class _Holder:
    """Stands in for a model that has only one field, and none of the validators that need the others."""

    __slots__ = ("__dict__", "__pydantic_extra__", "__pydantic_fields_set__", "__pydantic_private__")


class _ModelField:
    """The validators and the serializer of one field of a pydantic model or dataclass."""

    def __init__(self, owner: Any, name: str) -> None:
        # Not lazy: a node resolves all lazy imports when it starts, and pydantic is optional.
        from pydantic_core import SchemaSerializer, SchemaValidator, core_schema  # noqa: PLC0415

        self._owner = owner
        self._name = name
        field, config, definitions = _schema_of_field(owner, name)
        fields = core_schema.model_fields_schema({name: core_schema.model_field(field)})
        schema = core_schema.definitions_schema(core_schema.model_schema(_Holder, fields, config=config), definitions)
        self._validator = SchemaValidator(schema)
        self._serializer = SchemaSerializer(schema)

    def takes(self, value: Any, is_written_here: bool) -> bool:
        """Return whether the validators accept a value, whatever its type."""
        return (self._held_for(value) if is_written_here else self.validated(value)) is not _NO_VALUE

    def _held_for(self, value: Any) -> Any:
        held = self._own_value(value)
        if held is _NO_VALUE:
            held = self.validated(value)
        if held is _NO_VALUE and not isinstance(value, _NUMBERS):  # such as the text of a time
            held = self._first(self.read(shape, strict=True) for shape in _shapes_of(json_value_of(value)))
        return held

    def forms_of(self, value: Any, is_collection: bool) -> list[Any]:
        """Return the forms of a value that the field, or one of its elements, has or takes as input."""
        held = self._held_for(value)
        if held is _NO_VALUE:  # the value is invalid, or a validator needs the other fields
            plain = json_value_of(value)
            serialized = _single(self.write([value] if is_collection else value))
            return [form for form in serialized if form != plain] or [plain]  # pydantic writes True as the int 1

        written = self.write(held)
        read = self.read(written)
        if isinstance(value, _ROUNDABLE) and read is not _NO_VALUE and change_of(held, read, Any):
            return []  # the serializer has rounded it to the form of another value

        # Documents from before the serializer or the validator have the plain form.
        forms = _single(written)
        with suppress(CodecError):
            plain = whole_as_integer(json_value_of(value))
            shape = [plain] if isinstance(held, _COLLECTIONS) else plain
            if plain not in forms and _is_same(self.read(shape), held):
                forms.append(plain)
        return forms

    def validated(self, value: Any) -> Any:
        """Return what the validators make of a value, or of a collection of it. A lax field would take True for 1."""
        validate = self._validator.validate_python
        return self._first(self._held(validate, {self._name: shape}, strict=True) for shape in _shapes_of(value))

    def _own_value(self, value: Any) -> Any:
        """Return the value, or a collection of it, if the field reads that back from its stored form."""
        reads = ((self.read(self.write(shape)), shape) for shape in _shapes_of(value))
        return self._first(read for read, shape in reads if _is_same(read, shape))

    @staticmethod
    def _first(values: Iterator[Any]) -> Any:
        return next((each for each in values if each is not _NO_VALUE), _NO_VALUE)

    def write(self, value: Any) -> Any:
        # A serializer is a method, and may use the other methods of its model.
        holder = object.__new__(self._owner if is_model(self._owner) else _Holder)
        vars(holder)[self._name] = value
        try:
            return self._serializer.to_python(holder, **STORED_FORM)[self._name]  # type: ignore[arg-type]
        except ValueError, RuntimeError:  # pydantic wraps the errors of serializers
            return _NO_VALUE

    def read(self, form: Any, *, strict: bool | None = None) -> Any:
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
    """Return whether two values are equal and have the same types. All numbers but True and False count as one type."""

    def types_of(value: Any) -> list[type]:
        return [float if type(each) in _NUMBERS else type(each) for each in (value, *_single(value))]

    return types_of(read) == types_of(given) and bool(read == given)
