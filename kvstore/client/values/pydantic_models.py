"""Lets msgspec encode, decode and inspect the models of pydantic 2, at any depth of a value.

A model is stored as the JSON value that pydantic gives it, with its aliases. pydantic is no dependency: a program that
has a model has imported it.

msgspec has no hook for pydantic's dataclasses. They are stored like other dataclasses, and validated after decoding.
"""

import dataclasses
import json
import sys
from collections.abc import Iterable, Mapping
from typing import Any, Final, get_args, get_origin

from msgspec import NODEFAULT, Struct, inspect, structs

from kvstore.client.basics.scalars import plain_scalar
from kvstore.core.errors import CodecError, InvalidRequest

STORED_FORM: Final = {"mode": "json", "by_alias": True, "round_trip": True, "warnings": False}


def is_model(kind: Any) -> bool:
    module = sys.modules.get("pydantic.main")
    return module is not None and module.BaseModel in getattr(kind, "__mro__", ()) and hasattr(kind, "model_dump")


def is_datetime_type(kind: Any) -> bool:
    """Return whether this is one of the classes with which pydantic restricts a `datetime`, such as `AwareDatetime`."""
    return getattr(kind, "__module__", "") == "pydantic.types" and kind.__name__.endswith("Datetime")


def undefined_name_error(kind: Any, error: NameError) -> InvalidRequest:
    return InvalidRequest(
        f"the annotations of {getattr(kind, '__name__', kind)} cannot be evaluated, because {error.name!r} is not "
        "defined when the program runs: import it outside `if TYPE_CHECKING`, since values are checked against it"
    )


def check_defined(kind: Any) -> None:
    """Let a model resolve the names that were defined after it. Raises InvalidRequest if one is still missing."""
    if is_model(kind) and not kind.__pydantic_complete__:
        try:
            kind.model_rebuild()
        except NameError as error:
            raise undefined_name_error(kind, error) from None


def dump_model(value: Any) -> Any:
    """The `enc_hook` of msgspec. Raises TypeError or ValueError."""
    if (number := plain_scalar(value)) is not value:
        return number
    if not is_model(type(value)):
        advice = ": convert an array with tolist()" if hasattr(value, "tolist") else ""
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported{advice}")
    return value.model_dump(**STORED_FORM)


def load_model(kind: Any, value: Any) -> Any:
    """The `dec_hook` for stored values. They pass as JSON text, because a strict model takes dates only from that."""
    if not is_model(kind):
        return value
    check_defined(kind)
    if kind.model_config.get("table"):  # SQLModel validates its tables only in this method
        return kind.model_validate(value)
    return kind.model_validate_json(json_text_of(value))


def adapter_for(kind: Any) -> Any:
    """Return pydantic's adapter for a type that msgspec refuses, such as a union of models; None if there is none."""
    pydantic = sys.modules.get("pydantic")
    if pydantic is None or not _mentions_pydantic(kind):
        return None
    try:
        return pydantic.TypeAdapter(kind)
    except pydantic.PydanticUserError:
        return None


def _mentions_pydantic(kind: Any, aliases: tuple[Any, ...] = ()) -> bool:
    """`aliases` are those around this type, since an alias may contain itself."""
    if hasattr(kind, "__value__"):  # the statement `type`
        alias = get_origin(kind) or kind
        parts = get_args(kind) if alias in aliases else (kind.__value__, *get_args(kind))
        return any(_mentions_pydantic(each, (*aliases, alias)) for each in parts)
    return hasattr(kind, "__pydantic_validator__") or any(_mentions_pydantic(each, aliases) for each in get_args(kind))


def json_text_of(value: Any) -> str:
    return json.dumps(value, default=json_value_of)


def convert_model(kind: Any, value: Any) -> Any:
    """The `dec_hook` for Python objects, such as the cells of a table."""
    return kind.model_validate(value, strict=False) if is_model(kind) else value


def json_value_of(value: Any) -> Any:
    """Return the form in which a model stores a field with this value. Raises CodecError."""
    try:
        return sys.modules["pydantic_core"].to_jsonable_python(value)
    except ValueError as error:
        raise CodecError(f"pydantic cannot write the value as JSON: {error}") from None


def declared_fields(kind: Any) -> Mapping[str, Any]:
    """Return the `FieldInfo` of each field of a pydantic model or dataclass; nothing for other types."""
    return getattr(kind, "model_fields" if is_model(kind) else "__pydantic_fields__", {})


def fields_in(value: Any) -> dict[str, Any] | None:
    """Return the stored fields of a model, dataclass or struct by name; None for other values."""
    kind = type(value)
    names: Iterable[str]
    if is_model(kind):
        names = (name for name, field in declared_fields(kind).items() if not field.exclude)
    elif isinstance(value, Struct):
        names = value.__struct_fields__
    elif dataclasses.is_dataclass(kind):
        names = (field.name for field in dataclasses.fields(kind))
    else:
        return None
    return {name: getattr(value, name, None) for name in names} | (getattr(value, "__pydantic_extra__", None) or {})


def fields_by_key(value: Any) -> dict[Any, Any] | None:
    """Return the fields of a model, dataclass or struct by the keys that a dict may have for them.

    Return None if the class may read any key: it is a root model, or has a validator that gets the whole dict.
    """
    kind = type(value)
    fields: dict[Any, Any] = fields_in(value) or {}
    if isinstance(value, Struct):
        renamed = zip(kind.__struct_encode_fields__, fields.values(), strict=True)
        return {value.__struct_config__.tag_field: None, **dict(renamed)}

    decorators = getattr(kind, "__pydantic_decorators__", None)
    if decorators is None:
        return fields
    is_root = getattr(kind, "__pydantic_root_model__", False)
    if is_root or any(each.info.mode != "after" for each in decorators.model_validators.values()):
        return None

    for name, field in declared_fields(kind).items():
        found = fields.setdefault(name, None)
        for alias in getattr(field.validation_alias, "choices", [field.validation_alias]):
            fields |= {alias.path[0]: None} if hasattr(alias, "path") else {alias: found}
    for name, computed in decorators.computed_fields.items():
        fields |= dict.fromkeys((name, computed.info.alias))
    return fields


def has_dataclasses(kind: Any) -> bool:
    """Return whether msgspec creates pydantic dataclasses when it decodes this type."""
    pending: list[Any] = [type_info(kind)] if "pydantic.dataclasses" in sys.modules else []
    seen = set()
    while pending:
        info = pending.pop()
        if isinstance(info, inspect.DataclassType) and declared_fields(get_origin(info.cls) or info.cls):
            return True
        if isinstance(info, tuple):
            pending += info
        elif isinstance(info, inspect.Type | inspect.Field) and id(info) not in seen:
            seen.add(id(info))
            pending += structs.astuple(info)
    return False


def validate_dataclasses(value: Any) -> None:
    """Give the pydantic dataclasses in a decoded value their defaults, and check them. Raises ValueError."""
    if is_model(type(value)):
        return
    fields = value if isinstance(value, dict) else fields_in(value) or {}
    for part in value if isinstance(value, list | tuple | set | frozenset) else fields.values():
        validate_dataclasses(part)
    if declared := declared_fields(type(value)):
        # msgspec has filled a missing field with its `Field(…)`. Calling `__init__` without it sets the real default.
        missing = sys.modules["pydantic.fields"].FieldInfo
        names = (each.name for each in dataclasses.fields(value) if each.init)
        given = (name for name in names if not isinstance(fields[name], missing))
        value.__init__(**{_argument_of(name, declared[name]): fields[name] for name in given})


def _argument_of(name: str, field: Any) -> str:
    aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
    return next((alias for alias in aliases if isinstance(alias, str)), name)


def with_model_fields(info: inspect.Type) -> inspect.Type:
    """Describe a model as a dataclass; return any other type unchanged. The types of its fields may be models again."""
    if isinstance(info, inspect.DataclassType) and (declared := declared_fields(info.cls)):
        return structs.replace(info, fields=tuple(_with_default(each, declared[each.name]) for each in info.fields))
    kind: Any = info.cls if isinstance(info, inspect.CustomType) else None
    if not is_model(kind) or kind.__pydantic_root_model__:
        return info
    fields = (_field_of(name, field) for name, field in kind.model_fields.items() if not field.exclude)
    return inspect.DataclassType(kind, tuple(fields))


def type_info(kind: Any) -> inspect.Type:
    try:
        return inspect.type_info(kind)
    except NameError as error:
        raise undefined_name_error(kind, error) from None
    except TypeError, RecursionError:  # for example a union of models, or an alias that contains itself
        return inspect.AnyType()


def _field_of(name: str, field: Any) -> inspect.Field:
    has_default = not field.is_required() and field.default_factory is None
    return inspect.Field(
        name=name,
        encode_name=field.serialization_alias or name,
        type=type_info(field.annotation),
        required=field.is_required(),
        default=json_value_of(field.default) if has_default else NODEFAULT,
        default_factory=field.default_factory or NODEFAULT,
    )


def _with_default(field: inspect.Field, declared: Any) -> inspect.Field:
    """msgspec takes the `Field(…)` of a pydantic dataclass itself for the default."""
    has_default = not declared.is_required() and declared.default_factory is None
    return structs.replace(
        field,
        required=declared.is_required(),
        default=declared.default if has_default else NODEFAULT,
        default_factory=declared.default_factory or NODEFAULT,
    )
