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
from typing import Any, Final, Self

import msgspec

from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.arguments.keys import Key, encode_key
from kvstore.client.arguments.times import Ttl
from kvstore.client.basics.deadlines import SECONDS_MAX, Duration
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.retries import Retries
from kvstore.client.values import codecs
from kvstore.client.values.results import EventKind
from kvstore.core.errors import InvalidRequest, KvError, LockLost
from kvstore.data_model.typed_values import to_plain_value
from kvstore.layers.coordination.lock import AsyncLock, check_mode

PROGRESS_S: Final = 0.25
"""The snapshot of a missing key has no event, so an observer concludes from a PROGRESS event that no leader exists."""


@dataclass(frozen=True, slots=True)
class Leader[V]:
    """The winner of an election."""

    value: V
    """The value of its campaign, such as its address."""
    token: int
    """Its fencing token, which is higher than that of every earlier leader."""


class _Announcement(msgspec.Struct):
    """The JSON in the key. `value` is the encoded value as Latin-1 text: one character for each byte."""

    token: int
    value: str


def _announcement_in(data: bytes | None) -> _Announcement | None:
    try:
        return msgspec.json.decode(to_plain_value(data or b""), type=_Announcement)
    except msgspec.DecodeError:  # the lock is free, or its holder has not announced itself yet
        return None


class Observer:
    """Follows the key of an election with a watch, and begins another one if that fails."""

    def __init__(self, base: Foundation[Any], name: bytes) -> None:
        self._base = base
        self._name = name
        self._retries = Retries(base, f"an observer of election {name!r}")
        self._events: AsyncWatch[bytes] | None = None
        self._present: _Announcement | None = None
        """What the key has, according to the present watch."""
        self._reported: _Announcement | None = None
        self._has_reported = False

    async def next_change(self) -> _Announcement | None:
        """Return the present announcement at the first call, and then each different one."""
        while True:
            try:
                await self._read_state()
            except KvError as error:
                self.close()
                await self._retries.pause_after(error)
                continue

            self._retries.on_success()
            if not self._has_reported or self._present != self._reported:
                self._has_reported = True
                self._reported = self._present
                return self._present

    async def _read_state(self) -> None:
        """Read events up to one that shows what the key has."""
        events = self._events or await self._begin_watch()
        while (event := await anext(events)).kind in (EventKind.LAGGING, EventKind.COMPACTED):
            if event.kind is EventKind.COMPACTED:  # a new snapshot follows
                self._present = None

        if event.kind is EventKind.EXPIRE:
            self._present = None
        elif event.kind is not EventKind.PROGRESS:
            self._present = _announcement_in(event.value)

    async def _begin_watch(self) -> AsyncWatch[bytes]:
        check_mode(await self._base.info())
        events = self._base.watch(self._name, snapshot=True, expirations=True, progress=PROGRESS_S, outage=SECONDS_MAX)
        await events.with_short_polls().begin()

        self._events = events
        self._present = None
        return events

    def close(self) -> None:
        if self._events is not None:
            self._events.close()
        self._events = None


class AsyncElection[V]:
    """One candidate or observer of an election. Created by `election()`.

        async with db.election("scheduler") as election:
            token = await election.campaign(b"10.0.0.1:80")
            while election.is_leader:
                await schedule(token)

    The client renews the leadership in the background, and resigns at the end of the block. If the process dies or the
    client is closed, another candidate takes over after the ttl. The notes of `Lock` on forks, waiters and renewals
    apply here, too. `force_release` of a lock with the same name ends a leadership.
    """

    def __init__(self, base: Foundation[V], name: Key, ttl: Ttl) -> None:
        self._base = base.as_stored()
        self._codec = base.codec
        self._name = encode_key(name)
        self._lock = AsyncLock(base.with_codec(codecs.json), name, ttl, None, renew=True)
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

        Without a timeout it also waits through outages and restores. Raises LockHeld if another candidate leads until
        the timeout, which may be 0, and LockLost if `resign` is called meanwhile. After a loss it can be called again.
        """
        self._base.check_plain_call()
        if self.is_leader or self._is_campaigning():
            raise InvalidRequest(f"this candidate already leads or campaigns for {self._name!r}: resign first")

        data = self._codec.encode(value)
        self._campaign = asyncio.create_task(self._win(data, inf if timeout is None else timeout))
        try:
            return await self._campaign
        except asyncio.CancelledError:
            if (caller := asyncio.current_task()) is not None and caller.cancelling():
                self._lock.abandon_latest()  # it may have won in the same moment
                raise
            raise LockLost(f"this candidate for {self._name!r} has resigned", key=self._name) from None

    def _is_campaigning(self) -> bool:
        task = self._campaign  # after a fork, it is on another event loop
        return task is not None and not task.done() and task.get_loop() is asyncio.get_running_loop()

    async def _win(self, data: bytes, timeout: Duration) -> int:
        def announcement(token: int) -> bytes:
            return msgspec.json.encode(_Announcement(token, data.decode("latin-1")))

        return await self._lock.acquire_with_value(announcement, timeout)

    async def resign(self, *, timeout: Duration | None = None) -> None:
        """Give up the leadership or the campaign, if there is one. This candidate does not lead even after an error."""
        self._base.check_plain_call()
        if self._campaign is not None and self._is_campaigning():
            self._campaign.cancel()
            await asyncio.wait([self._campaign])
        with suppress(LockLost):
            await self._lock.release(timeout=timeout)

    async def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until this candidate is not the leader. Returns False after the timeout."""
        return await self._lock.wait_lost(timeout)

    async def leader(self, *, timeout: Duration | None = None) -> Leader[V] | None:
        """Return the current leader, or None if there is none."""
        self._base.check_plain_call()
        check_mode(await self._base.info(timeout))
        data = await self._base.keys.get(self._name, timeout=timeout)
        return self._leader_of(_announcement_in(data))

    async def observe(self) -> AsyncIterator[Leader[V] | None]:
        """Yield the current leader and then each change, with None while there is none.

        It waits through outages and restores.
        """
        observer = Observer(self._base, self._name)
        try:
            while True:
                yield self._leader_of(await observer.next_change())
        finally:
            observer.close()

    def _leader_of(self, found: _Announcement | None) -> Leader[V] | None:
        if found is None:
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
