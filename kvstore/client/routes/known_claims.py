"""What a client remembers of the collections and queues that it writes (`aio/claims.py`)."""

from asyncio import Task
from dataclasses import dataclass
from math import inf
from typing import Final

from kvstore.core.claims import CLAIMS_MAX, Layer
from kvstore.core.errors import KvError

REMEMBERED_MAX: Final = 2 * CLAIMS_MAX


@dataclass(slots=True)
class KnownClaim:
    """The times are those of the client's clock."""

    is_claimed: bool = False
    """As a node has last reported it."""
    refusal: KvError | None = None
    attempt: Task[None] | None = None
    """The latest request for the claim. Without one, the next write waits for its answer."""
    asks_at: float = -inf
    """It is infinite while a request is in progress."""
    epoch: int = 0
    """That of the ring at the latest request."""
    waits_until: float = -inf
    has_unique_index: bool = False
    """Whether the collection had one when this client last saw it. That outlasts the claim."""

    def is_due(self, now: float, epoch: int) -> bool:
        """Return whether the next write should ask for the claim."""
        return now >= self.asks_at or (epoch != self.epoch and self.asks_at < inf)

    def on_removed(self) -> None:
        self.is_claimed = False
        self.attempt = None
        self.asks_at = -inf


class KnownClaims:
    def __init__(self) -> None:
        self._known: dict[tuple[int, bytes, Layer], KnownClaim] = {}

    def of(self, keyspace_id: int, prefix: bytes, layer: Layer) -> KnownClaim:
        name = keyspace_id, prefix, layer
        if (known := self._known.get(name)) is None:
            if len(self._known) >= REMEMBERED_MAX:
                self._known = {}  # each costs one request to learn again
            known = self._known.setdefault(name, KnownClaim())
        return known
