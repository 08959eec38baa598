"""AsyncElection: one leader among several processes, with a fencing token.

The leader holds a lock that renews itself, and its token is the lock's fence. It then writes the token and its value
into the lock's key, where observers read them.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from types import TracebackType
from typing import TYPE_CHECKING, Final, Generic, Self, TypeVar

import msgspec

from kvstore.client import codecs
from kvstore.client.aio.lock import AsyncLock, check_mode
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.deadlines import SECONDS_MAX, Duration
from kvstore.client.keys import Key, encode_key
from kvstore.client.options import Ttl
from kvstore.client.results import EventKind
from kvstore.core.errors import InvalidRequest, KvError, LockLost

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace

V = TypeVar("V")
PROGRESS_S: Final = 0.25
"""The snapshot of a missing key has no event, so an observer concludes from a PROGRESS event that no leader exists."""


@dataclass(frozen=True, slots=True)
class Leader(Generic[V]):
    """The winner of an election."""

    value: V
    """The value of its campaign, such as its address."""
    token: int
    """Its fencing token, which is higher than that of every earlier leader."""


class _Announcement(msgspec.Struct):
    """The JSON in the key. `value` has one character for each byte of the encoded value."""

    token: int
    value: str


class AsyncElection(Generic[V]):
    """One candidate or observer of an election. Created by `election()`.

        async with db.election("scheduler") as election:
            token = await election.campaign(b"10.0.0.1:80")
            while election.is_leader:
                await schedule(token)

    The client renews the leadership in the background, and resigns at the end of the block. If the process dies or the
    client is closed, another candidate takes over after the ttl.
    """

    def __init__(self, space: "AsyncSpace[V]", name: Key, ttl: Ttl) -> None:
        self._codec = space._codec
        self._keys = space._raw_space(space._options.durable("elections"))
        self._name = encode_key(name)
        self._lock = AsyncLock(self._keys.space(codec=codecs.json), name, ttl, None, renew=True)
        self._campaign: asyncio.Task[int] | None = None

    @property
    def is_leader(self) -> bool:
        """Whether this candidate leads. This is false before another one can win, and sends no request."""
        return not self._lock.lost

    @property
    def token(self) -> int:
        """The fencing token of this candidate's latest leadership; 0 if it has never won."""
        return self._lock.fence

    async def campaign(self, value: V, *, timeout: Duration | None = None) -> int:
        """Wait until this candidate is the leader, and return its fencing token. Observers see the `value`.

        Without a timeout it also waits through outages. Raises LockHeld if another candidate leads until the timeout,
        which may be 0, and LockLost if `resign` is called meanwhile. After a loss it can be called again.
        """
        if self.is_leader or self._is_campaigning():
            raise InvalidRequest(f"this candidate already leads or campaigns for {self._name!r}: resign first")
        self._campaign = asyncio.create_task(self._win(self._codec.encode(value), inf if timeout is None else timeout))
        try:
            return await self._campaign
        except asyncio.CancelledError:
            if (caller := asyncio.current_task()) is not None and caller.cancelling():
                self._lock._abandon(self._lock._latest)  # it may have won in the same moment
                raise
            raise LockLost(f"this candidate for {self._name!r} has resigned", key=self._name) from None

    def _is_campaigning(self) -> bool:
        task = self._campaign  # after a fork, it is on another event loop
        return task is not None and not task.done() and task.get_loop() is asyncio.get_running_loop()

    async def _win(self, data: bytes, timeout: Duration) -> int:
        def announcement(token: int) -> bytes:
            return msgspec.json.encode(_Announcement(token, data.decode("latin-1")))

        return await self._lock._acquire(self._lock._new_acquisition(), timeout=timeout, value_for=announcement)

    async def resign(self, *, timeout: Duration | None = None) -> None:
        """End the leadership or the campaign, if there is one. This candidate does not lead even after an error."""
        if self._campaign is not None and self._is_campaigning():
            self._campaign.cancel()
            await asyncio.wait([self._campaign])
        with suppress(LockLost):
            await self._lock.release(timeout=timeout)

    async def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until this candidate is not the leader. Returns False if the timeout ends first."""
        return await self._lock.wait_lost(timeout)

    async def leader(self, *, timeout: Duration | None = None) -> Leader[V] | None:
        """Return the current leader, or None if there is none."""
        await self._check_mode(timeout)
        return self._leader_in(await self._keys.get(self._name, timeout=timeout))

    async def observe(self) -> AsyncIterator[Leader[V] | None]:
        """Yield the current leader and then each change, with None while there is none. It waits through outages."""
        await self._check_mode(None)
        events = self._keys.watch(
            self._name, snapshot=True, expirations=True, progress=PROGRESS_S, outage=SECONDS_MAX
        )._with_short_polls()
        try:
            known = await self._next_state(events, None)
            yield self._leader_in(known)
            while True:
                found = await self._next_state(events, known)
                if found != known:
                    known = found
                    yield self._leader_in(known)
        finally:
            events.close()

    async def _next_state(self, events: AsyncWatch[bytes], known: bytes | None) -> bytes | None:
        """Return the announcement that the key has after the next event."""
        await events.begin()
        while (event := await anext(events)).kind in (EventKind.LAGGING, EventKind.COMPACTED):
            if event.kind is EventKind.COMPACTED:  # a new snapshot follows
                known = None
        if event.kind is EventKind.PROGRESS:
            return known
        return None if event.kind is EventKind.EXPIRE or self._leader_in(event.value) is None else event.value

    async def _check_mode(self, timeout: Duration | None) -> None:
        check_mode((await self._keys._route(self._keys._deadline(timeout))).info)

    def _leader_in(self, data: bytes | None) -> Leader[V] | None:
        try:
            found = msgspec.json.decode(data or b"", type=_Announcement)
        except msgspec.DecodeError:  # the lock is free, or its holder has not announced itself yet
            return None
        return Leader(self._codec.decode(found.value.encode("latin-1")), found.token)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(KvError):  # the key expires
            await self.resign()

    def __repr__(self) -> str:
        state = f"leader with token {self.token}" if self.is_leader else "not the leader"
        return f"<{type(self).__name__} {self._name!r} {state}>"
