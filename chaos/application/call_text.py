"""An application's calls and their results, as they would stand in a program."""

from collections.abc import Mapping, Sequence
from inspect import getclosurevars
from typing import Any, Final

from chaos.reporting.formatting import shorten
from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.values.records import Record
from kvstore.clocks.versions import Version

_VALUE_WIDTH: Final = 32


def call_text(receiver: Any, name: str, arguments: Sequence[Any], options: Mapping[str, Any]) -> str:
    return f"{_name_of(receiver)}.{name}({_listed(arguments, options)})".removeprefix(".")


def transaction_text(work: Any, arguments: Sequence[Any]) -> str:
    """Return `transfer('a', 'b')` for the arguments of `run_transaction`."""
    if ".transactional." in getattr(work, "__qualname__", ""):  # the decorator binds the arguments in a lambda
        bound = getclosurevars(work).nonlocals
        return f"{show(bound['function'])}({_listed(bound['arguments'], bound['named'])})"
    return f"{show(work)}({_listed(arguments, {})})"


def keys_of(receiver: Any, arguments: Sequence[Any]) -> frozenset[str]:
    """Return the keys of a call, with and without the prefix of their space."""
    named = _key_of(receiver) or next(iter(arguments), None)
    candidates = named if isinstance(named, list | tuple | set | dict) else [named]
    keys = {_as_text(key) for key in candidates if isinstance(key, str | bytes) and key}
    prefix = _as_text(find(receiver, "prefix") or "")
    return frozenset(keys | {prefix + key for key in keys})


def _as_text(key: object) -> str:
    return key.decode(errors="replace") if isinstance(key, bytes) else str(key)


def _key_of(receiver: Any) -> str | bytes:
    key = find(receiver, "_name") or find(receiver, "_key") or find(receiver, "key")
    return key if isinstance(key, str | bytes) else ""


def _listed(arguments: Sequence[Any], options: Mapping[str, Any]) -> str:
    return ", ".join([*map(show, arguments), *(f"{option}={show(value)}" for option, value in options.items())])


def show(value: Any) -> str:
    value = unwrapped(value)
    if isinstance(value, Record):
        return f"<record {' and '.join(show(each.value) for each in value.siblings) or 'without a value'}>"
    if isinstance(value, Version):
        return "<version>"
    if type(value).__module__.startswith("kvstore.") and type(value).__name__.startswith("Async"):
        return _name_of(value)
    if callable(value):
        return str(getattr(getattr(value, "func", value), "__name__", "<function>"))  # a partial has no name
    return shorten(" ".join(repr(value).splitlines()), _VALUE_WIDTH)


def _name_of(receiver: Any) -> str:
    """Return `counter('likes')`, `tx`, or nothing for the client itself."""
    kind = type(receiver).__name__.removeprefix("Async").lower().replace("transaction", "tx.")
    if kind == "job":
        return f"job({show(receiver._data)})"
    if kind == "queue":
        return f"queue({receiver._store.name!r})"
    if isinstance(receiver, AsyncTransactionSpace) or hasattr(receiver, "run_transaction"):
        view = receiver._view
        parts = ["tx"] if isinstance(receiver, AsyncTransactionSpace) else []
        parts += [f"keyspace({view.keyspace!r})"] if view.keyspace != "default" else []
        parts += [f"space({view.prefix.decode(errors='replace')!r})"] if view.prefix else []
        return ".".join(parts)

    key = _key_of(receiver)
    return f"{kind}({show(key)})" if key else kind


def unwrapped(value: Any) -> Any:
    return value._inner if isinstance(value, Handle) else value


def find(holder: Any, attribute: str) -> Any:
    """Return an attribute of a client's object, or of the parts that it consists of; None if none has it."""
    while holder is not None and not hasattr(holder, attribute):
        parts = (
            getattr(holder, name, None) for name in ("_view", "view", "_location", "_base", "base", "_store", "_space")
        )
        holder = next((part for part in parts if part is not None), None)
    return getattr(holder, attribute, None)
