"""Lets msgspec encode, decode and inspect the models of pydantic 2, at any depth of a value.

A model is stored as the JSON value that pydantic gives it, with its aliases. pydantic is no dependency: a program that
has a model has imported it.
"""

import json
import sys
from typing import Any

from msgspec import NODEFAULT, inspect

from kvstore.core.errors import CodecError


def is_model(kind: Any) -> bool:
    module = sys.modules.get("pydantic.main")
    return module is not None and module.BaseModel in getattr(kind, "__mro__", ()) and hasattr(kind, "model_dump")


def dump_model(value: Any) -> Any:
    """The `enc_hook` of msgspec. Raises TypeError or ValueError."""
    if not is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    _check_lossless(value)
    return value.model_dump(mode="json", by_alias=True, round_trip=True, warnings=False)


def load_model(kind: Any, value: Any) -> Any:
    """The `dec_hook` for stored values. They pass as JSON text, because a strict model takes dates only from that."""
    return kind.model_validate_json(json.dumps(value, default=json_value_of)) if is_model(kind) else value


def convert_model(kind: Any, value: Any) -> Any:
    """The `dec_hook` for Python objects, such as the cells of a table."""
    return kind.model_validate(value, strict=False) if is_model(kind) else value


def json_value_of(value: Any) -> Any:
    """Return the form in which a model stores a field with this value. Raises CodecError."""
    try:
        return sys.modules["pydantic_core"].to_jsonable_python(value)
    except ValueError as error:
        raise CodecError(f"pydantic cannot write the value as JSON: {error}") from None


def _check_lossless(value: Any) -> None:
    """Raise ValueError for the parts of a model that pydantic would replace without an error."""
    if is_model(kind := type(value)):
        for name, field in kind.model_fields.items():
            if not field.exclude:
                _check_alias(kind, name, field)
                _check_lossless(getattr(value, name, None))
    elif isinstance(value, dict | list | tuple | set | frozenset):
        for item in value.values() if isinstance(value, dict) else value:
            _check_lossless(item)
    elif hasattr(value, "get_secret_value"):
        raise ValueError(f"pydantic writes a {kind.__name__} as asterisks: use a plain type, or exclude the field")


def _check_alias(kind: Any, name: str, field: Any) -> None:
    written = field.serialization_alias or name
    read = getattr(field.validation_alias, "choices", [field.validation_alias or name])
    reads_names = kind.model_config.get("populate_by_name") or kind.model_config.get("validate_by_name")
    if written not in read and not (reads_names and written == name):
        raise ValueError(f"{kind.__name__}.{name} is written as {written!r}, but not read so: give it one alias")


def with_model_fields(info: inspect.Type) -> inspect.Type:
    """Describe a model as a dataclass; return any other type unchanged. The types of its fields may be models again."""
    kind: Any = info.cls if isinstance(info, inspect.CustomType) else None
    if not is_model(kind) or kind.__pydantic_root_model__:
        return info
    fields = (_field_of(name, field) for name, field in kind.model_fields.items() if not field.exclude)
    return inspect.DataclassType(kind, tuple(fields))


def _field_of(name: str, field: Any) -> inspect.Field:
    try:
        info = inspect.type_info(field.annotation)
    except TypeError:  # for example a union of models
        info = inspect.AnyType()
    has_default = not field.is_required() and field.default_factory is None
    return inspect.Field(
        name=name,
        encode_name=field.serialization_alias or name,
        type=info,
        required=field.is_required(),
        default=json_value_of(field.default) if has_default else NODEFAULT,
        default_factory=field.default_factory or NODEFAULT,
    )
