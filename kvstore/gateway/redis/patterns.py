r"""Patterns of keys and channels: `*`, `?`, `[a-c]`, `[^a]`, and `\` before a character that stands for itself."""

import re
from asyncio import sleep
from collections.abc import Callable, Iterable
from typing import Final

from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.gateway.redis.replies import RedisError

PATTERN_BYTES_MAX: Final = 1024
MATCH_STEPS_MAX: Final = 16 << 20
"""The product of the lengths of a name and a pattern."""
_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\?(.)", re.DOTALL)
_MEMBER: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


def compile_pattern(pattern: bytes) -> Callable[[bytes], object]:
    """Return a function that tests a name. Its time is at most the product of both lengths. Raises RedisError."""
    if len(pattern) > PATTERN_BYTES_MAX:
        raise RedisError(f"ERR a pattern has at most {PATTERN_BYTES_MAX} bytes")
    parts = [b""]  # between the stars
    for token in _TOKEN.finditer(pattern):
        if token[0] == b"*":
            parts.append(b"")
        elif token[3] is not None:
            parts[-1] += b"." if token[0] == b"?" else re.escape(token[3])
        else:
            parts[-1] += _class_of(token[2], bool(token[1]))
    first, *others = parts
    middle = b"".join(
        b"(?>.*?%b)" % part for part in others[:-1] if part
    )  # the first match is the best: no backtracking
    return re.compile(first + middle + (b".*" + others[-1] if others else b""), re.DOTALL).fullmatch


async def filter_names(pattern: bytes, names: Iterable[bytes]) -> list[bytes]:
    """Return the names that match, and let the node run meanwhile. Raises RedisError."""
    matches, found, work = compile_pattern(pattern), [], 0
    for name in names:
        if len(name) * len(pattern) > MATCH_STEPS_MAX:
            raise RedisError(f"ERR a name of {len(name)} bytes is too long for this pattern: use a shorter one")
        if matches(name):
            found.append(name)
        work += (len(name) + 100) * len(pattern)
        if work > MATCH_STEPS_MAX:
            work = 0
            await sleep(0)
    return found


def _class_of(members: bytes, is_negated: bool) -> bytes:
    ranges = b""
    for escaped, low, high, single in _MEMBER.findall(members):
        ends = escaped + low + high + single
        ranges += b"\\x%02x-\\x%02x" % (min(ends), max(ends))
    if not ranges:
        return b"." if is_negated else b"(?!)"
    return b"[%b%b]" % (b"^" if is_negated else b"", ranges)


def prefix_of(pattern: bytes) -> bytes:
    """Return bytes with which every match begins, short enough for a scan.

    >>> prefix_of(b"user:\\\\*:?*")
    b'user:*:'
    """
    prefix = b""
    for token in _TOKEN.finditer(pattern):
        if token[3] is None or token[0] in (b"*", b"?"):
            break
        prefix += token[3]
    return prefix[: KEY_BYTES_MAX - 1]
