"""The renewal of all that a client holds for a limited time: leases, locks, jobs and partitions of consumer groups.

It runs on the client's event loop. The synchronous client has that on a thread of its own, so renewal continues while
the application computes or sleeps.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Any, Final

from kvstore.client.foundation.foundation import Foundation
from kvstore.core.errors import ClientClosed, InvalidRequest, KvError, LockLost

RENEWALS_PER_TTL: Final = 3
RETRIES_PER_TTL: Final = 10
TRUSTED_SHARE: Final = 0.9
"""The share of the ttl on which a holder relies. The rest is for late timers and differences of the nodes' clocks."""
TIMER_S_MIN: Final = 0.001
TIMER_S_MAX: Final = 1.0
"""The longest delay of a retry, and of a check for expiry: timers stand still while the machine is suspended."""

Renew = Callable[[float], Awaitable[object]]
"""Extends the ttl in the cluster, within a timeout in seconds. LockLost, InvalidRequest and ClientClosed are final. It
is called again after other errors, so it must allow for its own earlier write of unknown outcome.
"""

log = logging.getLogger("kvstore.client")


async def complete_all(writes: Iterable[Awaitable[object]]) -> None:
    """Run writes at the same time. Raise the first error when all have ended."""
    for result in await asyncio.gather(*writes, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


class Heartbeat:
    """Calls `renew` three times per ttl, one call at a time. `on_end` gets a final error, also if the client closes."""

    def __init__(self, base: Foundation[Any], ttl_s: float, renew: Renew, on_end: Callable[[KvError], None]) -> None:
        self._base = base
        self._interval_s = ttl_s / RENEWALS_PER_TTL
        self._retry_s = min(ttl_s / RETRIES_PER_TTL, TIMER_S_MAX)
        self._renew = renew
        self._on_end = on_end

        self._timer: asyncio.TimerHandle | None = None
        self._attempt: asyncio.Task[None] | None = None
        self.is_stopped = False
        self.failure: KvError | None = None
        """The error of the latest call."""

    def start(self, renewed_at: float) -> None:
        """Make the first call an interval after this time of the client's clock."""
        if self._base.is_closed:
            self._on_close()
        elif not self.is_stopped:
            self._base.tasks.add_release(self._on_close)
            self._schedule(renewed_at + self._interval_s)

    def stop(self) -> None:
        """Make no further call. One in flight continues, because a cancelled write could still take effect."""
        self.is_stopped = True
        self._base.tasks.remove_release(self._on_close)
        if self._timer is not None:
            self._timer.cancel()

    async def wait_for_call(self) -> None:
        """Wait for the end of the call in flight, if there is one."""
        if self._attempt is not None:
            await asyncio.wait([self._attempt])

    def _schedule(self, at: float) -> None:
        if not self.is_stopped:
            self._timer = self._base.tasks.call_later(max(at - self._base.clock(), TIMER_S_MIN), self._on_due)

    def _on_due(self) -> None:
        self._attempt = self._base.tasks.start(self._call())

    async def _call(self) -> None:
        if self.is_stopped:
            return

        began = self._base.clock()
        try:
            with self._base.renewing():
                await self._renew(self._interval_s)
        except (LockLost, InvalidRequest, ClientClosed) as error:
            self._end(error)
        except KvError as error:
            log.debug("a renewal has failed and will be repeated: %s", error)
            self.failure = error
            self._schedule(began + self._retry_s)
        else:
            self.failure = None
            self._schedule(began + self._interval_s)

    def _on_close(self) -> None:
        self._end(ClientClosed())

    def _end(self, error: KvError) -> None:
        if not self.is_stopped:
            self.stop()
            self._on_end(error)


class Renewal:
    """A heartbeat with a deadline. What it renews is lost for good if no renewal is confirmed in time.

    The cluster counts the ttl from the execution of a write, and the holder from before its request. So the holder's
    time ends first. Any thread may read the properties; the methods and `on_lost` run on the event loop.

    Without `has_deadline` it is lost only by a final error.
    """

    def __init__(
        self,
        base: Foundation[Any],
        ttl_s: float,
        renew: Renew,
        on_lost: Callable[[], None] | None = None,
        *,
        has_deadline: bool = True,
    ) -> None:
        self._base = base
        self._client = base.client_id
        self._trusted_s = ttl_s * TRUSTED_SHARE if has_deadline else inf
        self._renew = renew
        self._on_lost = on_lost

        self._heartbeat = Heartbeat(base, ttl_s, self._extend, self.fail)
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = asyncio.Event()
        self._error: LockLost | None = None
        self.expires_at = inf

    @property
    def error(self) -> LockLost | None:
        """The reason of the loss. It reads the clock, so it is right even directly after a pause of the process."""
        if self.is_inherited:
            return LockLost("it is held by the process that this one was forked from")
        if self._error is None and self._base.clock() >= self.expires_at:
            reason = self._heartbeat.failure or "the cluster did not answer, or this process was paused"
            self._error = LockLost(f"it was not renewed in time: {reason}")
        return self._error

    @property
    def lost(self) -> bool:
        return self.error is not None

    @property
    def is_inherited(self) -> bool:
        """Whether it belongs to the parent of this forked process."""
        return self._client != self._base.client_id

    def start(self, requested_at: float) -> None:
        """Begin to renew. `requested_at` is the time of the client's clock before the write that set the ttl."""
        self.expires_at = requested_at + self._trusted_s
        self._heartbeat.start(requested_at)
        self._check_deadline()

    def stop(self) -> None:
        """Stop renewing, without a call of `on_lost`."""
        if self.is_inherited:  # its timers belong to the event loop of the parent
            return
        self._stopped.set()
        self._heartbeat.stop()
        if self._timer is not None:
            self._timer.cancel()

    async def finish(self) -> None:
        """Stop, and wait for a renewal in flight."""
        self.stop()
        if not self.is_inherited:
            await self._heartbeat.wait_for_call()

    def fail(self, error: KvError) -> None:
        """Stop, and report the loss."""
        if self._stopped.is_set():
            return
        self._error = self._error or (error if isinstance(error, LockLost) else LockLost(str(error)))
        self.stop()
        if self._on_lost is not None:
            self._on_lost()

    async def wait(self, timeout_s: float) -> bool:
        """Wait until it is lost or stopped. Returns False if the timeout, which may be infinite, ends first."""
        if not self.lost:
            with suppress(TimeoutError):
                async with asyncio.timeout(None if timeout_s == inf else timeout_s):
                    await self._stopped.wait()
        return self.lost or self._stopped.is_set()

    async def _extend(self, timeout_s: float) -> None:
        requested_at = self._base.clock()
        if self.expires_at < inf:
            # A busy cluster may answer late, and a second call would have even less time.
            timeout_s = max(timeout_s, TRUSTED_SHARE * (self.expires_at - requested_at))
        if not self.lost:
            await self._renew(timeout_s)
        if (error := self.error) is not None:
            raise error
        self.expires_at = requested_at + self._trusted_s

    def _check_deadline(self) -> None:
        if (error := self.error) is not None:
            self.fail(error)
        elif not self._stopped.is_set():
            left_s = max(self.expires_at - self._base.clock(), TIMER_S_MIN)
            self._timer = self._base.tasks.call_later(min(left_s, TIMER_S_MAX), self._check_deadline)
