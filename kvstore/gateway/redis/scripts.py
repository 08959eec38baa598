"""The scripts that a node knows by their SHA-1, and the processes that run them."""

from collections import OrderedDict
from hashlib import sha1
from typing import Final

from kvstore.gateway.redis.lua.pool import WorkerPool

SCRIPT_BYTES_MAX: Final = 1 << 20
CACHE_BYTES_MAX: Final = 16 << 20
_ENTRY_BYTES: Final = 256


def digest_of(source: bytes) -> bytes:
    return sha1(source, usedforsecurity=False).hexdigest().encode()


class Scripts:
    """Each user has scripts of its own. The least recently used ones are dropped; clients send them again."""

    def __init__(self) -> None:
        self.pool = WorkerPool()
        self._sources: OrderedDict[tuple[str, bytes], bytes] = OrderedDict()
        self._bytes = 0

    def find(self, user: str, digest: bytes) -> bytes | None:
        source = self._sources.get((user, digest))
        if source is not None:
            self._sources.move_to_end((user, digest))
        return source

    def add(self, user: str, source: bytes) -> None:
        digest = digest_of(source)
        if self.find(user, digest) is None:
            self._sources[user, digest] = source
            self._bytes += len(source) + _ENTRY_BYTES
        while self._bytes > CACHE_BYTES_MAX:
            self._drop(next(iter(self._sources)))

    def flush(self, user: str) -> None:
        for name in [name for name in self._sources if name[0] == user]:
            self._drop(name)

    def _drop(self, name: tuple[str, bytes]) -> None:
        self._bytes -= len(self._sources.pop(name)) + _ENTRY_BYTES
