"""Errors that name the method to use in place of one that other stores and dictionaries have: `db.incr("a")`."""

from collections.abc import Callable
from functools import wraps
from typing import Any, NoReturn, TypeVar

Class = TypeVar("Class", bound=type)
Method = TypeVar("Method", bound=Callable[..., Any])

_PUT, _SCAN = "put(key, value)", "scan(prefix)"
_EXPIRING, _CAS = "put(key, value, ttl=seconds)", "put(key, value, if_version=version)"
METHODS = {
    "add": "put(key, value, if_absent=True)",
    "cas": _CAS,
    "clear": "mapping().clear()",
    "compare_and_set": _CAS,
    "compare_and_swap": _CAS,
    "decr": "increment(key, -1)",
    "decrby": "increment(key, -amount)",
    "expireat": "expire(key, at=time)",
    "flushall": "drop_keyspace(name)",
    "flushdb": "delete_range(everything=True)",
    "get_all": _SCAN,
    "get_prefix": _SCAN,
    "getdel": "pop(key)",
    "getset": "swap(key, value)",
    "hget": "hash(key).get(name)",
    "hgetall": "hash(key).value()",
    "hset": "hash(key).update(fields)",
    "incr": "increment(key)",
    "incrby": "increment(key, amount)",
    "insert": _PUT,
    "items": _SCAN,
    "keys": "scan(prefix, keys_only=True)",
    "mget": "get_many(keys)",
    "mset": "put_many(pairs)",
    "ping": "status()",
    "pipeline": "batch()",
    "publish": _PUT,
    "remove": "delete(key)",
    "sadd": "members(key).add(member)",
    "scan_iter": _SCAN,
    "set": _PUT,
    "set_many": "put_many(pairs)",
    "setdefault": "mapping().setdefault(key, value)",
    "setex": _EXPIRING,
    "setnx": "put(key, value, if_absent=True)",
    "smembers": "members(key).value()",
    "subscribe": "watch()",
    "ttl": "read(key).expires",
    "upsert": _PUT,
    "values": _SCAN,
}
"""By method of another store: the call that does the same here."""


class WrongMethod(AttributeError, TypeError):
    """A method was called as in another store. It is a TypeError, too, as all calls with wrong arguments."""


class _Missing:
    """An attribute that does not exist. `__getattr__` would do the same, but slow down all other attributes."""

    def __init__(self, name: str, use: str) -> None:
        self._name, self._use = name, use

    def __get__(self, instance: object, owner: type) -> NoReturn:
        message = f"{owner.__name__!r} object has no attribute {self._name!r}"
        has_other = hasattr(owner, self._use.partition("(")[0])
        raise AttributeError(f"{message}: use {self._use}" if has_other else message, name=self._name, obj=instance)


def with_method_hints(cls: Class) -> Class:
    """Add the hints to a class. They are not in its body, so type checkers still report the names as missing."""

    def without_hints(self: object) -> list[str]:
        return [name for name in object.__dir__(self) if name not in METHODS or hasattr(type(self), name)]

    hints = {name: _Missing(name, use) for name, use in METHODS.items() if not hasattr(cls, name)}
    for name, attribute in {**hints, "__dir__": without_hints}.items():
        setattr(cls, name, attribute)
    return cls


def takes_no_value(method: Method) -> Method:
    """Let a method refuse `db.set("a", b"1")` with an error that names `put`."""

    @wraps(method)
    def checked(self: Any, *arguments: Any, **options: Any) -> Any:
        if len(arguments) > 1 or options.keys() - {"key"}:
            raise WrongMethod(f"{method.__name__}(key) is for sets of elements: use put(key, value) to write a value")
        return method(self, *arguments, **options)

    return checked  # type: ignore[return-value]  # the same signature
