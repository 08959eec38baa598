"""Commands for strings."""

from asyncio import Future
from collections.abc import Collection, Sequence
from typing import Any

from kvstore.clocks.versions import Version
from kvstore.core.errors import NotANumber, NumberOutOfRange, WrongType
from kvstore.core.limits import TTL_MS_MAX
from kvstore.data_model.commands import StoredValue
from kvstore.data_model.edits import Append, Assign, Expire, Increment, IncrementFloat, Take, parse_integer
from kvstore.data_model.typed_values import escape, is_lock, lock_error, string_of
from kvstore.gateway.redis.commands.expiry import UNITS_MS, Expiry, expiry_of
from kvstore.gateway.redis.execution import count_existing, read_all
from kvstore.gateway.redis.keys import Database, within_limit
from kvstore.gateway.redis.replies import NOT_AN_INTEGER, OK, SYNTAX, RedisError, Reply
from kvstore.gateway.redis.table import ALL_KEYS, Call, Flag, Shortcut, arity_error, command, integer_of

# ── reads ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _string_in(row: StoredValue | None) -> bytes | None:
    if row is not None and is_lock(row.value):
        raise lock_error(None)
    return None if row is None else string_of(row.value)


def _string_or_none(row: StoredValue | None) -> bytes | None:
    try:
        return _string_in(row)
    except WrongType:
        return None


_GET = Shortcut(lambda database, words: database.start_get(words[1]), lambda database, words, row: _string_in(row))


@command("GET", Flag.READ, shortcut=_GET)
async def get(call: Call, key: bytes) -> Reply:
    return _string_in(await call.keys.read(key))


@command("MGET", Flag.READ | Flag.MANY_KEYS, ALL_KEYS)
async def mget(call: Call, key: bytes, *keys: bytes) -> Reply:
    names = list(dict.fromkeys((key, *keys)))
    values = dict(zip(names, await read_all(call.keys, names, _string_or_none), strict=True))
    return within_limit([values[name] for name in (key, *keys)])


@command("STRLEN", Flag.READ)
async def strlen(call: Call, key: bytes) -> Reply:
    return len(await get(call, key) or b"")


@command("GETRANGE", Flag.READ)
async def getrange(call: Call, key: bytes, start: bytes, end: bytes) -> Reply:
    first = integer_of(start)
    last = integer_of(end)
    value = await get(call, key) or b""
    if last < first < 0:
        return b""
    first, last = (max(0, each + len(value)) if each < 0 else each for each in (first, last))
    return value[first : last + 1]


# ── writes ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _start_set(database: Database, words: list[bytes]) -> Future[Any] | None:
    if len(words) == 3:
        return database.start_put(words[1], escape(words[2]), 0)
    if len(words) != 5 or (unit := words[3].upper()) not in (b"EX", b"PX"):
        return None
    ttl_ms = (parse_integer(words[4]) or 0) * UNITS_MS[unit]
    return database.start_put(words[1], escape(words[2]), ttl_ms) if 0 < ttl_ms <= TTL_MS_MAX else None


def _start_setex(database: Database, words: list[bytes]) -> Future[Any] | None:
    return _start_set(database, [b"SET", words[1], words[3], b"EX", words[2]])


def _finish_set(database: Database, words: list[bytes], version: Version) -> Reply:
    database.note_put(words[1], version)
    return OK


def _parse_options(
    call: Call, name: str, words: Sequence[bytes], switches: Collection[bytes]
) -> tuple[set[bytes], Expiry]:
    """Return the options of SET or GETEX, and the expiry among them. Raises RedisError."""
    given = set()
    unit = b""
    time = b""

    rest = iter(words)
    for option in map(bytes.upper, rest):
        if option in UNITS_MS and (word := next(rest, None)) is not None:
            unit = option
            time = word
        elif option not in switches:
            raise RedisError(SYNTAX)
        given.add(option)

    # NX and XX exclude each other, and so do all options about the expiry.
    if given >= {b"NX", b"XX"} or len(given - {b"NX", b"XX", b"GET"}) > 1:
        raise RedisError(SYNTAX)
    return given, expiry_of(call, name, unit, time) if unit else Expiry()


@command("SET", Flag.WRITE, shortcut=Shortcut(_start_set, _finish_set))
async def set_(call: Call, key: bytes, value: bytes, *options: bytes) -> Reply:
    given, expiry = _parse_options(call, "set", options, (b"NX", b"XX", b"GET", b"KEEPTTL"))
    if given <= {b"EX", b"PX"}:
        await call.keys.put(key, value, expiry.ttl_ms)
        return OK

    edit = Assign(
        value,
        if_absent=b"NX" in given,
        if_present=b"XX" in given,
        ttl_ms=expiry.ttl_ms,
        expires=expiry.expires,
        keeps_expiry=b"KEEPTTL" in given,
        returns_value=b"GET" in given,
    )
    result = await call.keys.edit(key, edit)
    if b"GET" in given:
        return result.value
    return OK if result.changed else None


@command("SETEX", Flag.WRITE, shortcut=Shortcut(_start_setex, _finish_set))
async def setex(call: Call, key: bytes, seconds: bytes, value: bytes) -> Reply:
    await call.keys.put(key, value, expiry_of(call, "setex", b"EX", seconds).ttl_ms)
    return OK


@command("PSETEX", Flag.WRITE)
async def psetex(call: Call, key: bytes, millis: bytes, value: bytes) -> Reply:
    await call.keys.put(key, value, expiry_of(call, "psetex", b"PX", millis).ttl_ms)
    return OK


@command("SETNX", Flag.WRITE)
async def setnx(call: Call, key: bytes, value: bytes) -> Reply:
    return (await call.keys.edit(key, Assign(value, if_absent=True))).changed


@command("GETSET", Flag.WRITE)
async def getset(call: Call, key: bytes, value: bytes) -> Reply:
    return (await call.keys.edit(key, Assign(value, returns_value=True))).value


@command("GETDEL", Flag.WRITE)
async def getdel(call: Call, key: bytes) -> Reply:
    return (await call.keys.edit(key, Take())).value


@command("GETEX", Flag.WRITE)
async def getex(call: Call, key: bytes, *options: bytes) -> Reply:
    given, (ttl_ms, expires) = _parse_options(call, "getex", options, (b"PERSIST",))
    if not given:
        return await get(call, key)
    return (await call.keys.edit(key, Expire(ttl_ms=ttl_ms, expires=expires, returns_value=True))).value


def pairs_of(name: str, words: Sequence[bytes]) -> dict[bytes, bytes]:
    if len(words) % 2:
        raise arity_error(name)
    return dict(zip(words[::2], words[1::2], strict=True))


@command("MSET", Flag.WRITE | Flag.MANY_KEYS, slice(1, None, 2))
async def mset(call: Call, key: bytes, value: bytes, *more: bytes) -> Reply:
    for pair in pairs_of("mset", (key, value, *more)).items():
        await call.keys.put(*pair)
    return OK


@command("MSETNX", Flag.WRITE | Flag.TRANSACTION, slice(1, None, 2))
async def msetnx(call: Call, key: bytes, value: bytes, *more: bytes) -> Reply:
    pairs = pairs_of("msetnx", (key, value, *more))
    if await count_existing(call.keys, list(pairs)):
        return 0
    await mset(call, key, value, *more)
    return 1


@command("APPEND", Flag.WRITE)
async def append(call: Call, key: bytes, value: bytes) -> Reply:
    return (await call.keys.edit(key, Append(value))).number


# ── numbers ───────────────────────────────────────────────────────────────────────────────────────────────────────────


async def _add(call: Call, key: bytes, amount: int) -> int:
    try:
        return (await call.keys.edit(key, Increment(amount))).number
    except NotANumber:
        raise RedisError(NOT_AN_INTEGER) from None
    except NumberOutOfRange:
        raise RedisError("ERR increment or decrement would overflow") from None


@command("INCR", Flag.WRITE)
async def incr(call: Call, key: bytes) -> Reply:
    return await _add(call, key, 1)


@command("DECR", Flag.WRITE)
async def decr(call: Call, key: bytes) -> Reply:
    return await _add(call, key, -1)


@command("INCRBY", Flag.WRITE)
async def incrby(call: Call, key: bytes, amount: bytes) -> Reply:
    return await _add(call, key, integer_of(amount))


@command("DECRBY", Flag.WRITE)
async def decrby(call: Call, key: bytes, amount: bytes) -> Reply:
    if (number := integer_of(amount)) == -(1 << 63):
        raise RedisError("ERR decrement would overflow")
    return await _add(call, key, -number)


@command("INCRBYFLOAT", Flag.WRITE)
async def incrbyfloat(call: Call, key: bytes, amount: bytes) -> Reply:
    try:
        return (await call.keys.edit(key, IncrementFloat(amount))).value
    except NotANumber:
        raise RedisError("ERR value is not a valid float") from None
    except NumberOutOfRange:
        raise RedisError("ERR increment would produce NaN or Infinity") from None
