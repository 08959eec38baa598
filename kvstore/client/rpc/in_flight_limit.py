"""In-flight limit: bounds the number and size of outstanding operations, and so the memory under overload."""

from asyncio import AbstractEventLoop, Future
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

from kvstore.client.routes.routing import Route
from kvstore.client.rpc.request_batch import Dispatcher
from kvstore.core.errors import ClientClosed, KvError, UnknownKeyspace

OPERATIONS_MAX = 10_000
BYTES_MAX = 64 << 20


class _Waiter(NamedTuple):
    operations: int
    size: int
    deadline: float
    turn: Future[None]
    window_route: Route | None
    """The keyspace whose congestion window may `shed` the caller."""


class InFlightLimit:
    """A semaphore for operations and bytes. Callers that would exceed the limit wait in order of arrival."""

    __slots__ = ("_bytes_max", "_operations_max", "_waiters", "bytes_free", "operations_free")

    def __init__(self, operations_max: int = OPERATIONS_MAX, bytes_max: int = BYTES_MAX) -> None:
        self._operations_max = operations_max
        self._bytes_max = bytes_max
        self.clear()

    def clear(self) -> None:
        """Reset the limit: nothing is in flight and no caller waits."""
        self.operations_free = self._operations_max
        self.bytes_free = self._bytes_max
        self._waiters: deque[_Waiter] = deque()

    def try_acquire(self, operations: int, size: int) -> bool:
        """Acquire capacity if it is available without waiting. Returns whether it was."""
        operations_free = self.operations_free - operations
        bytes_free = self.bytes_free - size
        if self._waiters or ((operations_free < 0 or bytes_free < 0) and not self._fits(operations, size)):
            return False
        self.operations_free = operations_free
        self.bytes_free = bytes_free
        return True

    def acquire_now(self, operations: int, size: int) -> None:
        """Acquire capacity unconditionally: for operations in flight that are sent in another form."""
        self.operations_free -= operations
        self.bytes_free -= size

    def try_acquire_reserve(self, operations: int, size: int) -> bool:
        """Acquire capacity ahead of waiting callers, up to twice the limit. Returns whether it was acquired.

        This is for operations that must not wait for those in flight.
        """
        if self.operations_free - operations < -self._operations_max or self.bytes_free - size < -self._bytes_max:
            return False
        self.acquire_now(operations, size)
        return True

    def has_room(self, operations: int, size: int) -> bool:
        """Return whether these operations could acquire their capacity one by one, without waiting."""
        return not self._waiters and self.operations_free >= operations and self.bytes_free >= size

    def is_over_half(self, operations: int, size: int) -> bool:
        """Return whether this is more than half of the limit."""
        return 2 * operations > self._operations_max or 2 * size > self._bytes_max

    def _fits(self, operations: int, size: int) -> bool:
        """Return whether this fits now. Operations larger than the whole limit fit when nothing else is in flight."""
        if self.operations_free == self._operations_max:
            return True
        return self.operations_free >= operations and self.bytes_free >= size

    async def acquire(
        self, operations: int, size: int, deadline: float, loop: AbstractEventLoop, window_route: Route | None = None
    ) -> None:
        """Wait in line and acquire capacity. Raises the error that is given to `expire`, `shed` or `close`."""
        turn: Future[None] = loop.create_future()
        self._waiters.append(_Waiter(operations, size, deadline, turn, window_route))
        try:
            await turn
        except BaseException:
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                self.release(operations, size)  # cancelled after the capacity was acquired
            else:
                self._wake_waiters()
            raise

    def release(self, operations: int, size: int) -> None:
        """Release capacity."""
        self.operations_free += operations
        self.bytes_free += size
        assert self.operations_free <= self._operations_max, "more was released than acquired"
        if self._waiters:
            self._wake_waiters()

    def _wake_waiters(self) -> None:
        while self._waiters:
            operations, size, _, turn, _ = self._waiters[0]
            if not turn.done():
                if not self._fits(operations, size):
                    return
                self.acquire_now(operations, size)
                turn.set_result(None)
            self._waiters.popleft()

    @property
    def waiter_count(self) -> int:
        return len(self._waiters)

    def expire(self, now: float, error: Callable[[], KvError]) -> None:
        """Fail the waiting callers whose deadline has passed."""
        for waiter in self._waiters:
            if waiter.deadline <= now and not waiter.turn.done():
                waiter.turn.set_exception(error())

    def shed(self, route: Route, due: float, error: Callable[[], KvError]) -> None:
        """Fail the first callers while they belong to the window of this keyspace, and end no later than `due`."""
        waiters = self._waiters
        while waiters and waiters[0].window_route is route and waiters[0].deadline <= due:
            turn = waiters.popleft().turn
            if not turn.done():
                turn.set_exception(error())

    def earliest_deadline(self, otherwise: float) -> float:
        """Return the earliest deadline of the waiting callers."""
        return min((waiter.deadline for waiter in self._waiters if not waiter.turn.done()), default=otherwise)

    def last_deadline(self, otherwise: float) -> float:
        """Return the deadline of the caller that has begun to wait last."""
        return self._waiters[-1].deadline if self._waiters else otherwise

    def close(self, error: Callable[[], KvError]) -> None:
        """Fail all waiting callers."""
        for waiter in self._waiters:
            if not waiter.turn.done():
                waiter.turn.set_exception(error())
        self._waiters.clear()

    def __repr__(self) -> str:
        return (
            f"<InFlightLimit {self.operations_free} operations, {self.bytes_free} bytes free, "
            f"{self.waiter_count} waiting>"
        )


class Sender(Protocol):
    """Has a limit, and gives the dispatcher batches within it: the runtime, the batchers or the direct sender."""

    in_flight_limit: InFlightLimit

    @property
    def dispatcher(self) -> Dispatcher: ...


async def acquire_capacity(
    sender: Sender, route: Route, operations: int, size: int, deadline: float, *, may_shed: bool = False
) -> None:
    """Acquire capacity, waiting if necessary. Raises DeadlineExceeded, ClientClosed or UnknownKeyspace.

    With `may_shed`, the keyspace's congestion window ends the wait if it would drop the call as too late.
    """
    if not route.is_valid:
        raise _invalid_route_error(sender.dispatcher, route)
    limit = sender.in_flight_limit
    if limit.try_acquire(operations, size):
        return

    dispatcher = sender.dispatcher
    if not (_may_pass(limit, dispatcher, route) and limit.try_acquire_reserve(operations, size)):
        route.waiting_callers += 1
        try:
            await limit.acquire(operations, size, deadline, dispatcher.essentials.loop, route if may_shed else None)
        finally:
            route.waiting_callers -= 1

    if not route.is_valid:
        limit.release(operations, size)
        raise _invalid_route_error(dispatcher, route)


def _may_pass(limit: InFlightLimit, dispatcher: Dispatcher, route: Route) -> bool:
    """Return whether a keyspace may use the reserve, because another one, which may be unavailable, fills the limit.

    The keyspace with the oldest call counts as the one that fills it. But when a burst begins, any keyspace may have
    that call. So while no caller waits yet, a keyspace that uses more than half of the limit may not pass either.
    """
    calls = (each for each in dispatcher.pending if each.counts_towards_limit)
    if route.waiting_callers or (oldest := next(calls, None)) is None or oldest.route is route:
        return False
    if limit.waiter_count:
        return oldest.route.waiting_callers > 0  # if not, it is the turn of those that wait
    own = [each for each in calls if each.route is route]
    return not limit.is_over_half(sum(each.count for each in own), sum(each.size for each in own))


def _invalid_route_error(dispatcher: Dispatcher, route: Route) -> KvError:
    """Return the error for a route that is no longer valid."""
    if dispatcher.essentials.is_closed():
        return ClientClosed()
    return UnknownKeyspace(f"keyspace {route.info.name!r} was dropped", name=route.info.name)
