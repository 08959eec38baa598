"""Commands that list keys.

The cursor of SCAN must be a number, which is too short for a key. So it is a hash of the next key. A node keeps the
keys of its latest cursors; any other node finds the key by reading up to it. If the key was deleted meanwhile, that
node begins again, and keys are returned twice, which SCAN allows.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.core.ranges import range_after
from kvstore.gateway.redis.commands.keyspace import type_name
from kvstore.gateway.redis.execution import read_all
from kvstore.gateway.redis.patterns import Matcher, filter_names, prefix_of
from kvstore.gateway.redis.replies import SYNTAX, RedisError, Reply
from kvstore.gateway.redis.table import NO_KEYS, Call, Flag, command, integer_of
from kvstore.partitioning.hashing import HASH_BITS, key_hash

CURSOR_BITS: Final = 53
"""JavaScript has no larger integers."""
CURSORS_KEPT: Final = 4096
COUNT_MAX: Final = 2_000
KEYS_MAX: Final = 100_000
CursorCache = dict[tuple[str, str, int], bytes]
"""The key of each cursor, by user and keyspace, oldest first."""


def cursor_of(key: bytes) -> int:
    return key_hash(key) >> (HASH_BITS - CURSOR_BITS) or 1


async def _find_cursor(call: Call, cursor: int, prefix: bytes) -> tuple[bytes, int]:
    """Return the key at which a scan continues, and the number of keys that were read to find it."""
    known = call.session.server.cursors.get((call.session.caller.name, call.keys.database.name, cursor))
    if known is not None and known.startswith(prefix):
        return known, 0
    passed = 0
    async for key in call.keys.scan_keys(prefix, range_after(prefix)):
        if cursor_of(key) == cursor:
            return key, passed
        passed += 1
    return prefix, passed


def _keep_cursor(call: Call, key: bytes) -> int:
    cursors = call.session.server.cursors
    if len(cursors) >= CURSORS_KEPT:
        del cursors[next(iter(cursors))]
    cursors[call.session.caller.name, call.keys.database.name, cursor_of(key)] = key
    return cursor_of(key)


def parse_scan(cursor: bytes, words: Sequence[bytes], *other_options: bytes) -> tuple[dict[bytes, bytes], int]:
    """Return the options of a scan, and its COUNT. Raises RedisError."""
    if not cursor.isdigit() or len(cursor) > 20:
        raise RedisError("ERR invalid cursor")
    options = {name.upper(): value for name, value in zip(words[::2], words[1::2], strict=False)}
    count = integer_of(options.get(b"COUNT", b"10"))
    if len(words) % 2 or count < 1 or not options.keys() <= {b"MATCH", b"COUNT", *other_options}:
        raise RedisError(SYNTAX)
    return options, count


@command("SCAN", Flag.READ, NO_KEYS)
async def scan(call: Call, cursor: bytes, *words: bytes) -> Reply:
    options, count = parse_scan(cursor, words, b"TYPE")
    pattern = options.get(b"MATCH", b"*")
    prefix = prefix_of(pattern)
    start, passed = await _find_cursor(call, int(cursor), prefix) if int(cursor) else (prefix, 0)
    count = min(max(count, passed), COUNT_MAX)  # a longer page makes up for the search
    keys = [key async for key in call.keys.scan_keys(start, range_after(prefix), count + 1)]
    following = _keep_cursor(call, keys.pop()) if len(keys) > count else 0
    keys = await filter_names(pattern, keys)
    if b"TYPE" in options:
        types = zip(keys, await read_all(call.keys, keys, type_name, describes=True), strict=True)
        keys = [key for key, name in types if name.encode() == options[b"TYPE"].lower()]
    return [b"%d" % following, keys]


@command("KEYS", Flag.READ, NO_KEYS)
async def keys(call: Call, pattern: bytes) -> Reply:
    matcher = Matcher(pattern)
    prefix = prefix_of(pattern)
    found = []
    async for key in call.keys.scan_keys(prefix, range_after(prefix)):
        if await matcher.matches(key):
            found.append(key)
            if len(found) > KEYS_MAX:
                raise RedisError(f"ERR more than {KEYS_MAX} keys match: use SCAN")
    return found


@command("DBSIZE", Flag.READ, NO_KEYS)
async def dbsize(call: Call) -> Reply:
    return await call.keys.count()
