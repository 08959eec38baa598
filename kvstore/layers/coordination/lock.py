"""AsyncLock: a distributed lock with a time limit and fencing numbers, for asyncio.

A lock is a key that is put if it is absent, with a ttl. A holder that stops or is partitioned from the cluster loses
the lock after the ttl. It may not notice and continue. Therefore the protected resource should get the `fence` with
each request, and reject any that is lower than the highest it has seen (Kleppmann, "How to do distributed locking",
2016).

Its value has a stored form of its own (`data_model/typed_values.py`), so that no other call takes it for data. Any
other value in the key counts as a holder, too: that of `SET NX`, or the lock of a client of 1.0.

Waiting clients get the lock in the order of their arrival (`client/foundation/turn.py`).

`_attempt` has the steps of acquiring. Threads or tasks may share one lock object, so each call of `acquire` has its own
state, an `Acquisition` named `own`. A client id that differs from the present one shows that the process was forked.
"""

import asyncio
from asyncio import get_running_loop, shield, sleep
from collections.abc import Callable
from contextlib import suppress
from math import inf
from types import TracebackType
from typing import Any, Final, Self

from kvstore.client.arguments.keys import Key, encode_key
from kvstore.client.arguments.times import Ttl, ttl_ms_of
from kvstore.client.basics.callers import Caller, current_caller
from kvstore.client.basics.deadlines import Duration, block_deadline, wait_seconds_of
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.renewal import RENEWALS_PER_TTL, Renewal
from kvstore.client.foundation.retries import RETRY_S, Retries
from kvstore.client.foundation.turn import Turn
from kvstore.client.values.codecs import Structured
from kvstore.client.values.records import KeyspaceInfo, Record
from kvstore.core.errors import (
    ClientClosed,
    CodecError,
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    LockHeld,
    LockLost,
    PreconditionFailed,
    UnknownKeyspace,
    WrongMode,
    WrongType,
)
from kvstore.core.text_format import quoted
from kvstore.data_model.typed_values import as_lock, is_lock, to_plain_value
from kvstore.layers.coordination.acquisition import Acquisition
from kvstore.layers.coordination.owned_key import OwnedKey, for_release

TTL_S: Final = 30.0
"""Seconds for which a failed holder keeps a lock without a chosen ttl."""
REQUEST_S_MIN: Final = 1.0
"""Seconds that the requests of an acquisition get at least, however short its wait for other holders is."""
ATTEMPT_S: Final = 3600.0
"""A wait without a limit consists of attempts of this length."""
LAST_READ_S = 0.5
"""A poll that fails within this time had too little left; it does not show an outage."""
POLL_DELAY_S_FIRST: Final = 0.02
POLL_DELAY_S_MAX: Final = 0.5
"""While another holder has the lock, it is checked after a random delay in seconds. The bound of the delay doubles
from the first value to this one. A waiter that loses the race for a free lock keeps its bound, so that many waiters
do not all poll at the highest rate.
"""


def check_mode(info: KeyspaceInfo) -> None:
    """Raise WrongMode if the keyspace cannot have locks."""
    if info.mode != "leader":
        raise WrongMode(
            f"keyspace {info.name!r} is {info.mode}: replicas accept writes independently, so two clients could "
            "hold the lock; use a keyspace with a leader"
        )


def held_error(holder: Record[bytes]) -> LockHeld:
    held_by = f" by {to_plain_value(holder.value).decode(errors='replace')}" if holder.value else ""
    return LockHeld(f"{holder.key!r} is held{held_by}", key=holder.key)


class AsyncLock:
    """A distributed lock. Created by `lock()`; used as a context manager, or with `acquire` and `release`.

        async with db.lock("report", ttl=30) as lock:
            await storage.write(report, fence=lock.fence)  # must reject a lower number than it has seen

    The lock is renewed during the block, and released at its end. This raises LockLost if it had expired before, unless
    the block itself raises an exception. Threads or tasks may share the object: each waits until the one before has
    released it.

    Closing the client does not release the lock, and a forked child does not hold it, so release it first. Waiters are
    not always served in order, and a paused one delays the next by up to two seconds. A wait without a time limit can
    still raise errors such as PermissionDenied and UnknownKeyspace.

    After `force_release` the holder notices only at its next renewal, so let the resource check `fence`. A call into C
    that keeps the GIL delays renewals, so choose a longer `ttl` than such calls take.
    """

    def __init__(
        self,
        base: Foundation[Any],
        name: Key,
        ttl: Ttl | None,
        timeout: Duration | None,
        *,
        renew: bool | None = None,
        value: Any = None,
    ) -> None:
        self._base = base.as_stored()
        self._keys = self._base.keys
        self._clock = base.clock

        self._name = encode_key(name)
        self._has_ttl = ttl is not None
        self._ttl_s = TTL_S if ttl is None else ttl_ms_of(ttl) / 1000
        self._timeout = timeout
        self._renews = renew
        """None: it is renewed, unless `acquire` is called with a chosen ttl outside a `with` block."""
        self._codec = base.codec
        self._value = None if value is None else as_lock(self._codec.encode(value))

        self._entering: set[Caller] = set()
        """The callers that wait to enter a `with` block."""
        self._in_blocks: list[Caller] = []
        """The callers that are inside a `with` block."""
        self._latest = self._new_acquisition()
        """The acquisition that holds the lock, waits for it in the cluster, or has ended last."""
        self._latest.ended.set()
        self._fence = 0

    @property
    def fence(self) -> int:
        """Fencing number: higher than that of every earlier holder. `renew` does not change it. 0: never acquired."""
        return self._fence

    @property
    def lost(self) -> bool:
        """Whether the lock is not held or has expired, by the local clock. Sends no request."""
        return self.remaining == 0

    @property
    def remaining(self) -> float:
        """The seconds for which the lock stays held without a further renewal; 0 if it is lost."""
        own = self._latest
        expires_at = own.key.requested_at + self._ttl_s if own.renewal is None else own.renewal.expires_at
        return max(expires_at - self._clock(), 0) if self._is_held else 0

    async def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until a lock that the client renews is lost or released. Returns False after the timeout."""
        if not self._latest.renews:
            raise InvalidRequest(
                "wait_lost needs a lock that the client renews, as with renew=True; `remaining` shows when this one "
                "expires"
            )
        renewal = self._latest.renewal
        return renewal is None or self.lost or await renewal.wait(wait_seconds_of(timeout))

    @property
    def _is_held(self) -> bool:
        """Whether this process has acquired the lock and not released it."""
        return self._latest.is_held and self._latest.client == self._base.client_id

    async def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> int:
        """Wait for the lock and return its `fence`. With `blocking=False`, return 0 if it has another holder.

        If you have given `lock()` a `ttl`, the lock ends with it, unless you call `renew` or have passed `renew=True`.
        Otherwise the client renews it until `release`.

        `timeout` replaces that of `lock()`: 0 tries once, and `math.inf` waits without a limit, also through outages.

        Raises LockHeld if another holder has it until the timeout, and WrongMode outside leader mode. If the
        call is cancelled, or fails with an error after which the lock may have been acquired (`maybe_applied`), the
        client releases it in the background. If that fails, too, the lock expires after its ttl.

        Raises LockLost if writes take longer than the ttl until the timeout.
        """
        return await self._acquire(self._new_acquisition(), blocking, timeout)

    async def acquire_with_value(self, value_for: Callable[[int], bytes], timeout: Duration) -> int:
        """Like `acquire`, and store a value that depends on the fence. For elections."""
        return await self._acquire(self._new_acquisition(), timeout=timeout, value_for=value_for)

    def abandon_latest(self) -> None:
        """Release the lock in the background if it is held. For elections."""
        self._abandon(self._latest)

    def _new_acquisition(self) -> Acquisition:
        own = Acquisition(self._base.client_id, OwnedKey(self._base, self._name, b"", self._ttl_s))
        own.renews = (not self._has_ttl or own.caller in self._entering) if self._renews is None else self._renews
        return own

    def _new_key(self) -> OwnedKey:
        """Return the key for one attempt. By default its value names the host and process, with a random number."""
        if self._value is not None:
            return OwnedKey(self._base, self._name, self._value, self._ttl_s)
        owner = f"{self._base.describe_process()} {self._base.rng.getrandbits(64):016x}"
        value = owner.encode()
        if isinstance(self._codec, Structured):
            with suppress(CodecError):  # its type admits no text
                value = self._codec.encode(owner)
        return OwnedKey(self._base, self._name, as_lock(value), self._ttl_s, is_unique=True)

    async def _acquire(
        self,
        own: Acquisition,
        blocking: bool = True,
        timeout: Duration | None = None,
        value_for: Callable[[int], bytes] | None = None,
    ) -> int:
        """Wait for the lock and return its fence. `value_for` computes the lock's final value from the fence."""
        self._base.check_plain_call()
        wait_s = self._wait_seconds(blocking, timeout)
        own.succeed(self._latest)
        if self._renews is None and own.caller in self._in_blocks:  # a block has released or lost its lock
            own.renews = True

        try:
            await self._attempt_until_held(own, wait_s, value_for)
        except BaseException as error:
            own.end()
            own.leave_queue()
            if blocking or not isinstance(error, LockHeld):
                raise
        return own.fence

    async def _attempt_until_held(
        self, own: Acquisition, wait_s: float, value_for: Callable[[int], bytes] | None
    ) -> None:
        retries = Retries(self._base, f"a client that waits for {self._name!r}")
        deadline = self._clock() + wait_s
        attempt_s = ATTEMPT_S if wait_s == inf else wait_s

        while not own.fence:
            try:
                await self._attempt(own, attempt_s, value_for)
            except KvError as error:
                # The requests of a limited wait have been repeated during an outage already, but not after a restore,
                # or after the new key has expired.
                may_begin_again = isinstance(error, UnknownKeyspace | LockLost) and self._clock() + RETRY_S < deadline
                if wait_s < inf and not may_begin_again:
                    raise

                own.leave_queue()
                if isinstance(error, LockHeld) and self._clock() + RETRY_S < block_deadline.get():
                    retries.on_success()  # only this attempt has ended
                else:
                    await retries.pause_after(error)
                if wait_s < inf:
                    attempt_s = self._base.seconds_until(deadline)

    def _wait_seconds(self, blocking: bool, timeout: Duration | None) -> float:
        if blocking not in (True, False) or (not blocking and timeout is not None):
            raise InvalidRequest("acquire takes either blocking=False or timeout=SECONDS")
        if not blocking:
            return 0
        given = self._timeout if timeout is None else timeout
        return self._base.timeout_s if given is None else wait_seconds_of(given)

    async def _attempt(self, own: Acquisition, wait_s: float, value_for: Callable[[int], bytes] | None) -> None:
        """Wait for the other users of this object, then for the turn in the lock's queue, and then write the key."""
        deadline = self._base.deadline(max(wait_s, REQUEST_S_MIN) if wait_s else None)
        waits_until = min(deadline, self._clock() + wait_s)
        if self._latest is not own:
            await self._wait_for_other_callers(own, waits_until)
            self._latest = own

        check_mode(await self._base.info(self._base.seconds_until(deadline)))
        own.key = self._new_key()
        own.turn = await self._base.turn(self._name, self._ttl_s, deadline)
        await own.turn.wait(waits_until)

        bound_s = POLL_DELAY_S_FIRST
        while (holder := await self._try_acquire(own, deadline, value_for)) is not None:
            bound_s = await self._wait_until_free(holder, own.turn, waits_until, bound_s)
            # The lock may have become free at the last moment. A write without time would end in doubt.
            deadline = max(deadline, self._clock() + REQUEST_S_MIN)

    async def _wait_for_other_callers(self, own: Acquisition, deadline: float) -> None:
        """Wait until no other thread or task uses this object. Raises InvalidRequest or LockHeld."""
        if self._is_held and self._latest.caller is own.caller:
            raise InvalidRequest(
                f"{self._name!r} is already held by this lock object: create another one to wait for it"
            )
        try:
            while self._latest.blocks(own):
                async with asyncio.timeout(deadline - self._clock()):
                    await self._latest.ended.wait()
        except TimeoutError:
            message = f"{self._name!r} is held or awaited by another thread or task that uses this lock object"
            raise LockHeld(message, key=self._name) from None
        if self._latest.client == own.client:
            self._latest.end()  # it may be a lost one, for which others wait

    async def _try_acquire(
        self, own: Acquisition, deadline: float, value_for: Callable[[int], bytes] | None
    ) -> Record[bytes] | None:
        """Try to acquire the lock. Returns None on success, else the record of the current holder."""
        key = own.key
        try:
            fence = (await key.create(self._base.seconds_until(deadline))).stamp
            if value_for is not None:
                key.value = as_lock(value_for(fence))
                await key.renew(max(deadline - self._clock(), REQUEST_S_MIN))
            await self._renew_if_late(own, deadline)
            if self._base.is_closed:
                raise ClientClosed()
        except PreconditionFailed as refused:
            holder: Record[bytes] = refused.current
            return holder
        except BaseException:  # cancelled, for example
            self._base.tasks.start_cleanup(key.clean_up())
            raise

        if own.renews:
            renewal = Renewal(self._base, self._ttl_s, key.renew)
            renewal.start(key.requested_at)
            own.renewal = renewal
        self._fence = own.fence = fence
        return None

    async def _renew_if_late(self, own: Acquisition, deadline: float) -> None:
        """Renew a new key whose write has used up much of the ttl, as in an outage. Raises LockLost if none is left."""
        key = own.key
        with suppress(LockLost):
            while key.requested_at + self._ttl_s / RENEWALS_PER_TTL < self._clock():
                await key.renew(max(deadline - self._clock(), REQUEST_S_MIN))
                # Only renewals in the background depend on a quick write.
                if not own.renews or self._clock() >= deadline:
                    break

        if key.version is None or key.requested_at + self._ttl_s <= self._clock():
            message = f"{self._name!r} expired while it was being acquired: try again, or choose a longer ttl"
            raise LockLost(message, key=self._name)

    def _abandon(self, own: Acquisition) -> None:
        """Release the lock in the background, if this acquisition holds it."""
        if own.is_held and own.client == self._base.client_id:
            own.end()
            own.leave_queue()
            self._base.tasks.start_cleanup(own.key.clean_up())

    async def _wait_until_free(self, holder: Record[bytes], turn: Turn, deadline: float, bound_s: float) -> float:
        """Wait until the lock is free, and return the next bound of the delay. Raises LockHeld at the deadline."""
        while holder.exists:
            wait_s = self._base.rng.random() * bound_s
            if self._clock() + wait_s >= deadline:
                raise held_error(holder)
            await sleep(wait_s)
            await turn.wait(deadline)

            left_s = self._base.seconds_until(deadline)
            try:
                holder = await self._keys.read(self._name, timeout=left_s)
            except DeadlineExceeded:
                if left_s > LAST_READ_S:
                    raise
                raise held_error(holder) from None
            bound_s = min(2 * bound_s, POLL_DELAY_S_MAX)
        return bound_s

    async def renew(self, *, timeout: Duration | None = None) -> None:
        """Extend the lock: its ttl starts again now. Raises LockLost if it had expired."""
        await self._renew(current_caller(), timeout)

    async def _renew(self, caller: Caller, timeout: Duration | None) -> None:
        own = self._latest
        try:
            self._check_held(own)
            own.renewer = caller
            await own.key.renew(timeout)
        except LockLost:
            own.has_reported_loss = True
            raise

    async def release(self, *, timeout: Duration | None = None) -> None:
        """Release the lock, even if this call is cancelled. Raises LockLost if it had expired.

        After any other error the lock is no longer held, and can be acquired again. The client goes on releasing it in
        the background; another call waits for that.
        """
        self._base.check_plain_call()
        self._base.check_loop()
        own = self._latest
        if not own.is_release_unconfirmed:
            if own.fence and own.version is None:
                own.end()  # the caller knows that it is lost, so the next one may begin
            self._check_held(own)
            own.end()

        giving_back = get_running_loop().create_task(self._release(own, timeout))
        self._base.tasks.await_on_close(giving_back)
        await shield(giving_back)

    async def _release(self, own: Acquisition, timeout: Duration | None) -> None:
        try:
            await own.key.delete(timeout)
        except LockLost:
            if not own.is_release_unconfirmed:  # otherwise an earlier attempt may have deleted the key
                raise
        except KvError:
            if not (own.is_release_unconfirmed or self._base.is_closed):
                self._base.tasks.start_cleanup(own.key.clean_up())
            own.is_release_unconfirmed = True
            raise
        finally:
            own.leave_queue()
        own.is_release_unconfirmed = False

    async def holder(self, *, timeout: Duration | None = None) -> Any:
        """Return the `value` of the lock's holder, decoded by the space's codec; None if the lock is free."""
        stored = (await self._read(self._base.deadline(timeout))).value
        return None if stored is None else self._codec.decode(to_plain_value(stored))

    async def force_release(self, *, timeout: Duration | None = None) -> bool:
        """End the lock or leadership of its present holder, and return whether this call has ended one.

        Another client can then acquire it, before the former holder notices at its next renewal. Raises WrongType if
        the key holds a plain value, such as the lock of `SET NX` or of a client of 1.0, which `delete` removes.
        """
        deadline = self._base.deadline(timeout)
        found = current = await self._read(deadline)
        if found.exists and not is_lock(found.value):
            message = f"{quoted(self._name)} holds a plain value, not a lock; nothing was done: delete the key instead"
            raise WrongType(message, key=self._name)

        while current.exists and current.value == found.value:  # another value is that of a successor
            with suppress(PreconditionFailed):  # the holder has renewed it
                return await for_release(self._keys, current.value).delete(
                    self._name, if_version=current, timeout=self._base.seconds_until(deadline)
                )
            current = await self._read(deadline)
        return False

    async def _read(self, deadline: float) -> Record[bytes]:
        self._base.check_plain_call()
        check_mode(await self._base.info(self._base.seconds_until(deadline)))
        return await self._keys.read(self._name, timeout=self._base.seconds_until(deadline))

    def _check_held(self, own: Acquisition) -> None:
        if own.renewal is not None and (error := own.renewal.error) is not None:
            raise LockLost(f"{self._name!r} is not held: {error}", key=self._name)
        if not own.is_held:
            raise LockLost(f"{self._name!r} is not held: acquire it first", key=self._name)
        if own.client != self._base.client_id:
            raise LockLost(f"{self._name!r} is held by the process that this one was forked from", key=self._name)

    async def __aenter__(self) -> Self:
        caller = current_caller()
        self._entering.add(caller)
        try:
            await self.acquire()
        finally:
            self._entering.discard(caller)
        self._in_blocks.append(self._latest.caller)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        own = self._latest
        if not self._leave_block(own):
            return

        # A block that has caught LockLost from `renew` does not get it again, unless it has asked for renewals.
        is_renewed = own.renewal is not None and not own.renewal.is_inherited
        seemed_held = self._is_held or (is_renewed and (self._renews or not own.has_reported_loss))
        try:
            await self.release()
        except KvError:
            if kind is None and seemed_held:  # else the block's exception is more important, or it knows of the loss
                raise
        except BaseException:  # an interrupt may have come before the release began
            with suppress(KvError):
                await self._release_unless_ended(own)
            raise

    async def _release_unless_ended(self, own: Acquisition) -> None:
        if not own.ended.is_set():
            await self.release()

    def _leave_block(self, latest: Acquisition) -> bool:
        """Note the end of a `with` block, and return whether the latest acquisition is still that of this block.

        The block may have released the lock to another caller, and may end in another thread or task than it began in.
        """
        caller = current_caller()
        if caller in self._in_blocks:
            self._in_blocks.remove(caller)
        elif self._in_blocks:
            caller = self._in_blocks.pop(0)
        return latest.caller is caller and not latest.ended.is_set()

    def __repr__(self) -> str:
        state = "not held" if self.lost else f"held with fence {self._fence}"
        return f"<{type(self).__name__} {self._name!r} {state}>"
