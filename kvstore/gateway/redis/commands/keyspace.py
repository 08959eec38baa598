"""Commands for keys of any type, and for whole databases."""

from kvstore.access.rights import Right
from kvstore.core.errors import KvError, OutcomeUnknown, UnknownKeyspace, reason_of
from kvstore.data_model.commands import StoredValue
from kvstore.data_model.typed_values import is_lock, type_of
from kvstore.gateway.redis.execution import count_existing, prefetch
from kvstore.gateway.redis.keys import DATABASES, NUMBERED, Keys, TransactionKeys
from kvstore.gateway.redis.replies import OK, SYNTAX, RedisError, Reply, shown
from kvstore.gateway.redis.table import ALL_KEYS, NO_KEYS, Call, Flag, command, integer_of


@command("DEL", Flag.WRITE | Flag.MANY_KEYS, ALL_KEYS)
@command("UNLINK", Flag.WRITE | Flag.MANY_KEYS, ALL_KEYS)
async def delete(call: Call, key: bytes, *keys: bytes) -> Reply:
    if not keys:
        return await call.keys.delete(key)
    names = list(dict.fromkeys((key, *keys)))
    await prefetch(call.keys, names)
    return sum([await call.keys.delete(name) for name in names])


@command("EXISTS", Flag.READ | Flag.MANY_KEYS, ALL_KEYS)
@command("TOUCH", Flag.READ | Flag.MANY_KEYS, ALL_KEYS)
async def exists(call: Call, key: bytes, *keys: bytes) -> Reply:
    return await count_existing(call.keys, (key, *keys))


@command("RENAME", Flag.WRITE | Flag.TRANSACTION, slice(1, 3))
async def rename(call: Call, key: bytes, new_key: bytes) -> Reply:
    await _move(call.keys, key, new_key, replaces=True)
    return OK


@command("RENAMENX", Flag.WRITE | Flag.TRANSACTION, slice(1, 3))
async def renamenx(call: Call, key: bytes, new_key: bytes) -> Reply:
    return await _move(call.keys, key, new_key, replaces=False)


async def _move(keys: Keys, key: bytes, new_key: bytes, *, replaces: bool) -> bool:
    """Move a value with its expiry, and return whether it has moved. Raises RedisError."""
    assert isinstance(keys, TransactionKeys), "the commands have Flag.TRANSACTION"
    row = await keys.read(key)
    if row is None:
        raise RedisError("ERR no such key")
    if key == new_key or (not replaces and await keys.read(new_key) is not None):
        return False
    await keys.put_row(new_key, row)
    await keys.delete(key)
    return True


def type_name(row: StoredValue | None) -> str:
    """Return the type as Redis names it. GET returns a CRDT as JSON, so that is a string."""
    if row is None:
        return "none"
    return "lock" if is_lock(row.value) else type_of(row.value).replace("crdt", "string")


@command("TYPE", Flag.READ)
async def type_(call: Call, key: bytes) -> Reply:
    return type_name(await call.keys.describe(key))


@command("SELECT", Flag.NOT_NESTED)
async def select(call: Call, database: bytes) -> Reply:
    """Select a database by its number, or any keyspace by its name."""
    if database.lstrip(b"-").isdigit():
        if not 0 <= (number := integer_of(database)) < DATABASES:
            raise RedisError("ERR DB index is out of range")
        call.session.select(f"redis-{number}")
        return OK
    try:
        await (await call.session.client()).keyspace(shown(database)).info()
    except UnknownKeyspace:
        raise RedisError(f"ERR invalid DB index: '{shown(database)}' is no number and no keyspace") from None
    call.session.select(shown(database))
    return OK


def _check_flush(call: Call, mode: bytes, keyspaces: list[str]) -> None:
    """Refuse a flush that the caller's rights would end halfway. Raises RedisError or PermissionDenied."""
    if mode.upper() not in (b"SYNC", b"ASYNC"):
        raise RedisError(SYNTAX)
    for keyspace in keyspaces:
        call.session.caller.require(Right.READ, keyspace)
        call.session.caller.require(Right.WRITE, keyspace)


@command("FLUSHDB", Flag.WRITE, NO_KEYS)
async def flushdb(call: Call, mode: bytes = b"SYNC") -> Reply:
    _check_flush(call, mode, [call.keys.database.name])
    await call.keys.clear()
    return OK


@command("FLUSHALL", Flag.WRITE | Flag.NOT_NESTED, NO_KEYS)
async def flushall(call: Call, mode: bytes = b"SYNC") -> Reply:
    """Clear the numbered databases, and no other keyspace."""
    _check_flush(call, mode, [f"redis-{number}" for number in range(DATABASES)])
    names = [info.name for info in await (await call.session.client()).list_keyspaces(latest=True)]
    for cleared, name in enumerate(filter(NUMBERED.fullmatch, names)):
        try:
            await Keys(await call.session.database_named(name)).clear()
        except KvError as error:
            if cleared:
                raise OutcomeUnknown(f"the databases before {name} were cleared: {reason_of(error)}") from error
            raise
    return OK
