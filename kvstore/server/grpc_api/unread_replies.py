"""Limits the memory of unary replies. gRPC keeps each one until its client reads it, however many there are."""

from collections import Counter
from typing import Final

from kvstore.core.errors import Overloaded
from kvstore.server.grpc_api.errors import Context

SMALL_BYTES: Final = 16 << 10
"""Replies up to this size are not counted: their call takes about as much."""
CONNECTION_BYTES: Final = 16 << 20
"""A connection may have this much unread even if others have taken all the memory."""


class UnreadReplies:
    """The large replies to reads that are not sent yet, of all connections of a node."""

    def __init__(self, bytes_max: int) -> None:
        self._free_bytes = bytes_max
        self._by_peer: Counter[str] = Counter()

    def add(self, context: Context, size: int) -> None:
        """Count a reply until its call has ended. Raises Overloaded."""
        if size <= SMALL_BYTES:
            return
        peer = context.peer()
        if size > self._free_bytes and self._by_peer[peer] > CONNECTION_BYTES:
            raise Overloaded("too many replies are unread: read them before sending more reads", retry_after_ms=100)
        self._count(peer, size)
        context.add_done_callback(lambda _: self._count(peer, -size))  # type: ignore[arg-type]

    def _count(self, peer: str, size: int) -> None:
        self._free_bytes -= size
        self._by_peer[peer] += size
        if not self._by_peer[peer]:
            del self._by_peer[peer]
