"""Commands for sets. A set is one stored value. Commands for several sets are transactions."""

import asyncio
import random
from collections.abc import Callable, Collection, Sequence
from typing import Final

from kvstore.data_model.edits import AddMembers, RemoveMembers
from kvstore.data_model.typed_values import length_of, members_of
from kvstore.gateway.redis.commands.scanning import parse_scan
from kvstore.gateway.redis.keys import within_limit
from kvstore.gateway.redis.patterns import filter_names
from kvstore.gateway.redis.replies import RedisError, Reply
from kvstore.gateway.redis.table import ALL_KEYS, Call, Flag, command, integer_of

DRAWS_MAX: Final = 100_000
"""Members that SRANDMEMBER returns with repetitions."""
MEMBERS_MAX: Final = 250_000
Combine = Callable[[set[bytes], list[bytes]], None]


async def _members(call: Call, key: bytes, names: Collection[bytes] | None = None) -> list[bytes]:
    row = await call.keys.read(key)
    return members_of(row.value if row else None, names)


# ── reads ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


@command("SMEMBERS", Flag.READ)
async def smembers(call: Call, key: bytes) -> Reply:
    return set(await _members(call, key))


@command("SISMEMBER", Flag.READ)
async def sismember(call: Call, key: bytes, member: bytes) -> Reply:
    return len(await _members(call, key, [member]))


@command("SMISMEMBER", Flag.READ)
async def smismember(call: Call, key: bytes, member: bytes, *more: bytes) -> Reply:
    found = set(await _members(call, key, {member, *more}))
    return [each in found for each in (member, *more)]


@command("SCARD", Flag.READ)
async def scard(call: Call, key: bytes) -> Reply:
    row = await call.keys.read(key)
    return length_of(row.value if row else None, "set")


@command("SSCAN", Flag.READ)
async def sscan(call: Call, key: bytes, cursor: bytes, *words: bytes) -> Reply:
    """Return all members in one page, as Redis does for a small set."""
    options, _ = parse_scan(cursor, words)
    return [b"0", await filter_names(options.get(b"MATCH", b"*"), await _members(call, key))]


@command("SRANDMEMBER", Flag.READ)
async def srandmember(call: Call, key: bytes, count: bytes | None = None) -> Reply:
    wanted = 1 if count is None else integer_of(count)
    if wanted < -DRAWS_MAX:
        raise RedisError(f"ERR value is out of range: at most {DRAWS_MAX} members are drawn with repetitions")
    members = await _members(call, key)
    if wanted < 0:
        return within_limit(random.choices(members, k=-wanted)) if members else []
    drawn = random.sample(members, min(wanted, len(members)))
    return drawn if count is not None else next(iter(drawn), None)


# ── writes ────────────────────────────────────────────────────────────────────────────────────────────────────────────


@command("SADD", Flag.WRITE)
async def sadd(call: Call, key: bytes, member: bytes, *more: bytes) -> Reply:
    return (await call.keys.edit(key, AddMembers([member, *more]))).number


@command("SREM", Flag.WRITE)
async def srem(call: Call, key: bytes, member: bytes, *more: bytes) -> Reply:
    return (await call.keys.edit(key, RemoveMembers([member, *more]))).number


@command("SPOP", Flag.WRITE | Flag.TRANSACTION)
async def spop(call: Call, key: bytes, count: bytes | None = None) -> Reply:
    refusal = "ERR value is out of range, must be positive"
    if count is not None and integer_of(count, refusal) < 0:
        raise RedisError(refusal)
    drawn = await srandmember(call, key, count or b"1")
    if drawn:
        await srem(call, key, *drawn)
    return set(drawn) if count is not None else next(iter(drawn), None)


@command("SMOVE", Flag.WRITE | Flag.TRANSACTION, slice(1, 3))
async def smove(call: Call, source: bytes, target: bytes, member: bytes) -> Reply:
    if not await scard(call, source):
        return 0
    await scard(call, target)  # checks the type
    is_member = await sismember(call, source, member)
    if is_member and source != target:
        await srem(call, source, member)
        await sadd(call, target, member)
    return is_member


# ── several sets ──────────────────────────────────────────────────────────────────────────────────────────────────────


async def _combine(call: Call, combine: Combine, first: bytes, others: Sequence[bytes]) -> set[bytes]:
    result = set(await _members(call, first))
    for key in dict.fromkeys(others):
        combine(result, await _members(call, key))
        if len(result) > MEMBERS_MAX and combine is set.update:
            raise RedisError(f"ERR a union has at most {MEMBERS_MAX} members")
        await asyncio.sleep(0)
    return result


def _add_commands(name: str, combine: Combine) -> None:
    @command(name, Flag.READ | Flag.MANY_KEYS, ALL_KEYS)
    async def read(call: Call, key: bytes, *keys: bytes) -> Reply:
        return await _combine(call, combine, key, keys)

    @command(name + "STORE", Flag.WRITE | Flag.TRANSACTION, ALL_KEYS)
    async def store(call: Call, target: bytes, key: bytes, *keys: bytes) -> Reply:
        members = await _combine(call, combine, key, keys)
        await call.keys.delete(target)
        return await sadd(call, target, *members) if members else 0


_add_commands("SINTER", set.intersection_update)
_add_commands("SUNION", set.update)
_add_commands("SDIFF", set.difference_update)
