"""Commands for hashes. A hash is one stored value, and each change is one edit of it."""

from collections.abc import Collection, Sequence

from kvstore.core.errors import NotANumber, NumberOutOfRange
from kvstore.data_model.edits import DeleteFields, Increment, IncrementFloat, SetFields
from kvstore.data_model.typed_values import fields_of, length_of
from kvstore.gateway.redis.commands.scanning import parse_scan
from kvstore.gateway.redis.commands.strings import pairs_of
from kvstore.gateway.redis.keys import within_limit
from kvstore.gateway.redis.patterns import filter_names
from kvstore.gateway.redis.replies import OK, RedisError, Reply
from kvstore.gateway.redis.table import Call, Flag, command, integer_of


async def _fields(call: Call, key: bytes, names: Collection[bytes] | None = None) -> dict[bytes, bytes]:
    row = await call.keys.read(key)
    return fields_of(row.value if row else None, names)


# ── reads ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


@command("HGET", Flag.READ)
async def hget(call: Call, key: bytes, name: bytes) -> Reply:
    return (await _fields(call, key, [name])).get(name)


@command("HMGET", Flag.READ)
async def hmget(call: Call, key: bytes, name: bytes, *more: bytes) -> Reply:
    names = (name, *more)
    return within_limit(list(map((await _fields(call, key, set(names))).get, names)))


@command("HGETALL", Flag.READ)
async def hgetall(call: Call, key: bytes) -> Reply:
    return await _fields(call, key)


@command("HKEYS", Flag.READ)
async def hkeys(call: Call, key: bytes) -> Reply:
    return list(await _fields(call, key))


@command("HVALS", Flag.READ)
async def hvals(call: Call, key: bytes) -> Reply:
    return list((await _fields(call, key)).values())


@command("HEXISTS", Flag.READ)
async def hexists(call: Call, key: bytes, name: bytes) -> Reply:
    return len(await _fields(call, key, [name]))


@command("HSTRLEN", Flag.READ)
async def hstrlen(call: Call, key: bytes, name: bytes) -> Reply:
    return len(await hget(call, key, name) or b"")


@command("HLEN", Flag.READ)
async def hlen(call: Call, key: bytes) -> Reply:
    row = await call.keys.read(key)
    return length_of(row.value if row else None, "hash")


@command("HSCAN", Flag.READ)
async def hscan(call: Call, key: bytes, cursor: bytes, *words: bytes) -> Reply:
    """Return all fields in one page, as Redis does for a small hash."""
    has_values = len(words) % 2 == 0 or words[-1].upper() != b"NOVALUES"
    options, _ = parse_scan(cursor, words if has_values else words[:-1])
    fields = await _fields(call, key)
    names = await filter_names(options.get(b"MATCH", b"*"), fields)
    return [b"0", [each for name in names for each in (name, fields[name])] if has_values else names]


# ── writes ────────────────────────────────────────────────────────────────────────────────────────────────────────────


async def _set_fields(call: Call, name: str, key: bytes, words: Sequence[bytes]) -> int:
    return (await call.keys.edit(key, SetFields(pairs_of(name, words)))).number


@command("HSET", Flag.WRITE)
async def hset(call: Call, key: bytes, name: bytes, value: bytes, *more: bytes) -> Reply:
    return await _set_fields(call, "hset", key, (name, value, *more))


@command("HMSET", Flag.WRITE)
async def hmset(call: Call, key: bytes, name: bytes, value: bytes, *more: bytes) -> Reply:
    await _set_fields(call, "hmset", key, (name, value, *more))
    return OK


@command("HSETNX", Flag.WRITE)
async def hsetnx(call: Call, key: bytes, name: bytes, value: bytes) -> Reply:
    return (await call.keys.edit(key, SetFields({name: value}, if_absent=True))).number


@command("HDEL", Flag.WRITE)
async def hdel(call: Call, key: bytes, name: bytes, *more: bytes) -> Reply:
    return (await call.keys.edit(key, DeleteFields([name, *more]))).number


@command("HINCRBY", Flag.WRITE)
async def hincrby(call: Call, key: bytes, name: bytes, amount: bytes) -> Reply:
    try:
        return (await call.keys.edit(key, Increment(integer_of(amount), name))).number
    except NotANumber:
        raise RedisError("ERR hash value is not an integer") from None
    except NumberOutOfRange:
        raise RedisError("ERR increment or decrement would overflow") from None


@command("HINCRBYFLOAT", Flag.WRITE)
async def hincrbyfloat(call: Call, key: bytes, name: bytes, amount: bytes) -> Reply:
    try:
        return (await call.keys.edit(key, IncrementFloat(amount, name))).value
    except NotANumber:
        raise RedisError("ERR hash value or increment is not a valid float") from None
    except NumberOutOfRange:
        raise RedisError("ERR increment would produce NaN or Infinity") from None
