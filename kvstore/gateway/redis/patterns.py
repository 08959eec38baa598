r"""Patterns of keys and channels: `*`, `?`, `[a-c]`, `[^a]`, and `\` before a character that stands for itself."""

import re
from asyncio import sleep
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.gateway.redis.replies import RedisError

PATTERN_BYTES_MAX: Final = 1024
MATCH_STEPS_MAX: Final = 16 << 20
"""The product of the lengths of a name and a pattern."""
_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\?(.)", re.DOTALL)
_MEMBER: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


def _tokens_of(pattern: bytes) -> Iterator[re.Match[bytes]]:
    if len(pattern) > PATTERN_BYTES_MAX:
        raise RedisError(f"ERR a pattern has at most {PATTERN_BYTES_MAX} bytes")
    return _TOKEN.finditer(pattern)


def compile_pattern(pattern: bytes) -> Callable[[bytes], object]:
    """Return a function that tests a name. Its time is at most the product of both lengths. Raises RedisError."""
    parts = [b""]  # between the stars
    for token in _tokens_of(pattern):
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


class Matcher:
    """Tests many names, and lets the node run meanwhile. Raises RedisError."""

    def __init__(self, pattern: bytes) -> None:
        self._test = compile_pattern(pattern)
        self._length = len(pattern)
        self._steps = 0

    async def matches(self, name: bytes) -> bool:
        if len(name) * self._length > MATCH_STEPS_MAX:
            raise RedisError(f"ERR a name of {len(name)} bytes is too long for this pattern: use a shorter one")
        self._steps += (len(name) + 100) * self._length
        if self._steps > MATCH_STEPS_MAX:
            self._steps = 0
            await sleep(0)
        return bool(self._test(name))


async def filter_names(pattern: bytes, names: Iterable[bytes]) -> list[bytes]:
    """Return the names that match. Raises RedisError."""
    matcher = Matcher(pattern)
    return [name for name in names if await matcher.matches(name)]


def _class_of(members: bytes, is_negated: bool) -> bytes:
    ranges = b""
    for escaped, low, high, single in _MEMBER.findall(members):
        ends = escaped + low + high + single
        ranges += b"\\x%02x-\\x%02x" % (min(ends), max(ends))
    if not ranges:
        return b"." if is_negated else b"(?!)"
    return b"[%b%b]" % (b"^" if is_negated else b"", ranges)


def prefix_of(pattern: bytes) -> bytes:
    """Return bytes with which every match begins, short enough for a scan. Raises RedisError.

    >>> prefix_of(b"user:\\\\*:?*")
    b'user:*:'
    """
    prefix = b""
    for token in _tokens_of(pattern):
        if token[3] is None or token[0] in (b"*", b"?"):
            break
        prefix += token[3]
    return prefix[: KEY_BYTES_MAX - 1]
