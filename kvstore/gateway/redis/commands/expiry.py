"""Commands for the expiry of keys."""

from typing import Final, NamedTuple

from kvstore.core.limits import TTL_MS_MAX
from kvstore.data_model.edits import Expire
from kvstore.gateway.redis.replies import RedisError, Reply, shown
from kvstore.gateway.redis.table import Call, Flag, command, integer_of

UNITS_MS: Final = {b"EX": 1000, b"PX": 1, b"EXAT": 1000, b"PXAT": 1}
LONG_AGO: Final = 1
MILLIS_MIN: Final = -(1 << 63)


class Expiry(NamedTuple):
    """A time to live, or a time since 1970, in milliseconds. Both are 0 for a value that never expires."""

    ttl_ms: int = 0
    expires: int = 0


def expiry_of(call: Call, name: str, unit: bytes, word: bytes, *, may_be_negative: bool = False) -> Expiry:
    """Convert the time of an option such as EX, of the command `name`. Raises RedisError."""
    millis = integer_of(word) * UNITS_MS[unit]
    is_absolute = unit.endswith(b"AT")
    if millis < (MILLIS_MIN if may_be_negative else 1):
        raise RedisError(f"ERR invalid expire time in '{name}' command")
    if millis - (_now_ms(call) if is_absolute else 0) > TTL_MS_MAX:
        raise RedisError(f"ERR invalid expire time in '{name}' command: at most ten years from now")
    if millis <= 0:
        return Expiry(expires=LONG_AGO)
    return Expiry(expires=millis) if is_absolute else Expiry(ttl_ms=millis)


def _now_ms(call: Call) -> int:
    return call.session.server.runtime.wall()


def _add_expire(name: str, unit: bytes) -> None:
    @command(name, Flag.WRITE)
    async def expire(call: Call, key: bytes, time: bytes, *options: bytes) -> Reply:
        for option in options:
            if option.upper() not in (b"NX", b"XX", b"GT", b"LT"):
                raise RedisError(f"ERR Unsupported option {shown(option)}")
        given = {option.upper() for option in options}
        if b"NX" in given and len(given) > 1:
            raise RedisError("ERR NX and XX, GT or LT options at the same time are not compatible")
        if given >= {b"GT", b"LT"}:
            raise RedisError("ERR GT and LT options at the same time are not compatible")
        ttl_ms, expires = expiry_of(call, name.lower(), unit, time, may_be_negative=True)
        edit = Expire(
            ttl_ms=ttl_ms,
            expires=expires,
            if_persistent=b"NX" in given,
            if_expiring=b"XX" in given,
            if_later=b"GT" in given,
            if_earlier=b"LT" in given,
        )
        return (await call.keys.edit(key, edit)).changed


def _add_time_to_live(name: str, unit: bytes) -> None:
    @command(name, Flag.READ)
    async def time_to_live(call: Call, key: bytes) -> Reply:
        row = await call.keys.describe(key)
        if row is None or not row.expires:
            return -2 if row is None else -1
        millis = row.expires if unit.endswith(b"AT") else max(0, row.expires - _now_ms(call))
        return (millis + UNITS_MS[unit] // 2) // UNITS_MS[unit]


for _setter, _getter, _unit in (
    ("EXPIRE", "TTL", b"EX"),
    ("PEXPIRE", "PTTL", b"PX"),
    ("EXPIREAT", "EXPIRETIME", b"EXAT"),
    ("PEXPIREAT", "PEXPIRETIME", b"PXAT"),
):
    _add_expire(_setter, _unit)
    _add_time_to_live(_getter, _unit)


@command("PERSIST", Flag.WRITE)
async def persist(call: Call, key: bytes) -> Reply:
    return (await call.keys.edit(key, Expire())).changed
