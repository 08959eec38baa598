"""Errors that name the method to use in place of one that other stores and dictionaries have: `db.incr("a")`."""

from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any, NoReturn

_PUT = "put(key, value)"
_SCAN = "scan(prefix)"
_EXPIRING = "put(key, value, ttl=seconds)"
_CAS = "put(key, value, if_version=version)"
_TASKS = "for Celery and Django's tasks, see docs/guides/tasks.md"
_PUSH = f"queue(name).put(value); {_TASKS}"
_POP = f"queue(name).take(); {_TASKS}"
_SORTED = (
    "documents(prefix, kind) with an index and page(order_by=field), or queue(name).put(value, delay=seconds) "
    f"for a later job; {_TASKS}"
)
METHODS = {
    "add": "put(key, value, if_absent=True)",
    "blpop": _POP,
    "brpop": _POP,
    "cas": _CAS,
    "clear": "mapping().clear()",
    "compare_and_set": _CAS,
    "compare_and_swap": _CAS,
    "count": "scan(prefix, keys_only=True), and count the keys",
    "decr": "increment(key, -1)",
    "decrby": "increment(key, -amount)",
    "delete_many": "batch() and its delete(key), or delete_range(prefix)",
    "delete_prefix": "delete_range(prefix)",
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
    "lpop": _POP,
    "lpush": _PUSH,
    "mget": "get_many(keys)",
    "mset": "put_many(pairs)",
    "ping": "status()",
    "pipeline": "batch()",
    "publish": _PUT,
    "remove": "delete(key)",
    "rpop": _POP,
    "rpush": _PUSH,
    "sadd": "members(key).add(member)",
    "scan_iter": _SCAN,
    "set": _PUT,
    "set_many": "put_many(pairs)",
    "setdefault": "mapping().setdefault(key, value)",
    "setex": _EXPIRING,
    "setnx": "put(key, value, if_absent=True)",
    "siblings": "read(key).siblings",
    "smembers": "members(key).value()",
    "subscribe": "watch()",
    "to_pandas": "to_arrow().reader().read_pandas()",
    "ttl": "read(key).expires",
    "upsert": _PUT,
    "values": _SCAN,
    "zadd": _SORTED,
    "zrange": _SORTED,
}
"""By method of another store: the call that does the same here."""
_QUORUMS = "use replicas=3, read_quorum=2, write_quorum=2 for N, R and W"
ARGUMENTS = {
    ("connect", "codec"): "use connect().space(codec=kvstore.codecs.json)",
    ("create_keyspace", "exist_ok"): "use if_absent=True",
    ("create_keyspace", "if_not_exists"): "use if_absent=True",
    ("create_keyspace", "n"): _QUORUMS,
    ("create_keyspace", "r"): _QUORUMS,
    ("create_keyspace", "w"): _QUORUMS,
    ("create_keyspace", "replication_factor"): "use replicas=number",
    ("put", "ex"): "use ttl=seconds",
    ("put", "expire"): "use ttl=seconds",
    ("put", "keep_ttl"): "use update(key, change, keep_ttl=True)",
    ("put", "keepttl"): "use update(key, change, keep_ttl=True)",
    ("put", "nx"): "use if_absent=True",
    ("put", "overwrite"): "use replace=True",
    ("put", "px"): "use ttl=seconds",
    ("put", "w"): "use write=number",
    ("scan", "count"): "use limit=number",
    ("scan", "match"): "use a prefix, or start and end",
    ("scan", "reverse"): "scans only ascend, so use reversed(list(…)) on a small range, or keys that count down",
}
"""By method and argument of another store: the advice."""


class WrongMethod(AttributeError, TypeError):
    """A method was called as in another store. It is a TypeError, too, as all calls with wrong arguments."""


class _Missing:
    """An attribute that does not exist. `__getattr__` would do the same, but slow down all other attributes."""

    def __init__(self, name: str, use: str, is_own_method: bool = True) -> None:
        self._name = name
        self._use = use
        self._is_own_method = is_own_method

    def __get__(self, instance: object, owner: type) -> NoReturn:
        message = f"{owner.__name__!r} object has no attribute {self._name!r}"
        has_other = not self._is_own_method or hasattr(owner, self._use.partition("(")[0])
        raise AttributeError(f"{message}: use {self._use}" if has_other else message, name=self._name, obj=instance)


def with_method_hints[Class: type](cls: Class) -> Class:
    """Add the hints to a class. They are not in its body, so type checkers still report the names as missing."""
    return _add_hints(cls, {name: _Missing(name, use) for name, use in METHODS.items() if not hasattr(cls, name)})


def refers_to[Class: type](use: str, *names: str) -> Callable[[Class], Class]:
    """Add hints for methods that another object has. `{}` in `use` stands for the name of the method."""
    return lambda cls: _add_hints(cls, {name: _Missing(name, use.format(name), is_own_method=False) for name in names})


def unknown_argument(method: str, names: Iterable[str]) -> TypeError:
    """Return Python's error for the first of these keyword arguments, with advice if another store has it."""
    name = next(iter(names))
    message = f"{method}() got an unexpected keyword argument {name!r}"
    advice = ARGUMENTS.get((method, name))
    return TypeError(f"{message}: {advice}" if advice else message)


def _add_hints[Class: type](cls: Class, hints: dict[str, _Missing]) -> Class:
    def without_hints(self: object) -> list[str]:
        return [name for name in object.__dir__(self) if name not in hints or hasattr(type(self), name)]

    for name, attribute in {**hints, "__dir__": without_hints}.items():
        setattr(cls, name, attribute)
    return cls


def takes_no_value[Method: Callable[..., Any]](method: Method) -> Method:
    """Let a method refuse `db.set("a", b"1")` with an error that names `put`."""

    @wraps(method)
    def checked(self: Any, *arguments: Any, **options: Any) -> Any:
        if len(arguments) > 1 or options.keys() - {"key"}:
            raise WrongMethod(f"{method.__name__}(key) is for sets of elements: use put(key, value) to write a value")
        return method(self, *arguments, **options)

    return checked  # type: ignore[return-value]  # the same signature
