"""Operation ids for writes: a random client id and consecutive numbers, and the number below which all are answered."""

from collections import deque
from collections.abc import Iterable
from operator import attrgetter
from os import urandom
from typing import Protocol

from kvstore.core.ids import ClientId


class PendingOperation(Protocol):
    """A request that waits for answers to writes; `first` is its smallest operation number."""

    first: int

    @property
    def finished(self) -> bool: ...


class OperationIdAllocator:
    """Allocates operation ids. Client ids are unique: 63 random bits.

    >>> names = OperationIdAllocator(ClientId(7))
    >>> names.allocate(3), names.allocate(1)
    (1, 4)
    """

    __slots__ = ("_unanswered", "client", "last")

    def __init__(self, client: ClientId | None = None) -> None:
        self.reset(client)

    def reset(self, client: ClientId | None = None) -> None:
        """Restart the numbers with this client id, by default with a new random one."""
        self.client = ClientId(int.from_bytes(urandom(8)) >> 1) if client is None else client
        self.last = 0
        """The last allocated number."""
        self._unanswered: deque[PendingOperation] = deque()

    def allocate(self, count: int) -> int:
        """Allocate `count` consecutive numbers and return the first."""
        first = self.last + 1
        self.last += count
        return first

    def add_pending(self, waiting: PendingOperation) -> None:
        """Count the numbers from `waiting.first` on as unanswered until `waiting.finished`.

        Must be called in the order of `first`.
        """
        assert not self._unanswered or self._unanswered[-1].first < waiting.first, (
            "writes must be opened in order of their numbers"
        )
        self._unanswered.append(waiting)

    def add_parts(self, parts: Iterable[PendingOperation]) -> None:
        """Count the parts of a request that was split, which have its numbers."""
        self._unanswered = deque(sorted([*self._unanswered, *parts], key=attrgetter("first")))

    def answered_below(self) -> int:
        """Return the smallest unanswered number. Smaller ones are never retried, so nodes can forget their results."""
        waiting = self._unanswered
        while waiting and waiting[0].finished:
            waiting.popleft()
        return waiting[0].first if waiting else self.last + 1
