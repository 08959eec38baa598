"""AsyncLock: a distributed lock with a time limit and fencing numbers, for asyncio.

A lock is a key that is put if it is absent, with a ttl. A holder that stops or is partitioned from the cluster loses
the lock after the ttl. It may not notice and continue. Therefore the protected resource should get the `fence` with
each request, and reject any that is lower than the highest it has seen (Kleppmann, "How to do distributed locking",
2016).

Waiting clients get the lock in the order of their arrival (`transactions/lock_turn.py`).
"""

import asyncio
import logging
from asyncio import Task, get_running_loop, shield, sleep
from collections.abc import Awaitable, Callable
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from kvstore.client.ignored_options import warn_once
from kvstore.client.keys import Key, Token, encode_key
from kvstore.client.options import Ttl, ttl_ms_of
from kvstore.client.records import KeyspaceInfo, Record
from kvstore.client.transactions.acquisition import Acquisition, Caller, current_caller
from kvstore.client.transactions.lock_turn import LockTurn
from kvstore.core.errors import (
    ClientClosed,
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    LockHeld,
    LockLost,
    PreconditionFailed,
    UnknownKeyspace,
    WrongMode,
)
from kvstore.core.versions import Version

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace

V = TypeVar("V")
T = TypeVar("T")
LAST_READ_S = 0.5
"""A poll that fails within this time had too little left; it does not show an outage."""
POLL_DELAY_S_FIRST: Final = 0.02
POLL_DELAY_S_MAX: Final = 0.5
"""While another holder has the lock, it is checked after a random delay in seconds. The bound of the delay doubles
from the first value to this one. A waiter that loses the race for a free lock keeps its bound, so that many waiters
do not all poll at the highest rate.
"""

log = logging.getLogger("kvstore.client")


def check_mode(info: KeyspaceInfo) -> None:
    """Raise WrongMode if the keyspace cannot have locks."""
    if info.mode != "leader":
        raise WrongMode(
            f"keyspace {info.name!r} is {info.mode}: replicas accept writes independently, so two clients could "
            "hold the lock; use a keyspace with a leader"
        )


async def create_turn(keys: "AsyncSpace[bytes]", name: bytes, ttl_s: float, deadline: float) -> LockTurn:
    """Return a place in the queue of a lock, without taking it yet. Raises WrongMode."""
    route = await keys._route(deadline)
    check_mode(route.info)
    return LockTurn(keys._runtime, route, keys._stored_key(name), ttl_s)


def held_error(holder: Record[bytes]) -> LockHeld:
    held_by = f" by {holder.value.decode(errors='replace')}" if holder.value else ""
    return LockHeld(f"{holder.key!r} is held{held_by}", key=holder.key)


def lost_error(name: bytes) -> LockLost:
    return LockLost(
        f"{name!r} expired before it was renewed or released; another holder may have had it since", key=name
    )


class AsyncLock:
    """A distributed lock. Created by `lock()`; used as a context manager, or with `acquire` and `release`.

        async with db.lock("report", ttl=30) as lock:
            await storage.write(report, fence=lock.fence)  # must reject a lower number than it has seen
            await lock.renew()  # another 30 seconds

    The lock is released at the end of the block. This raises LockLost if it had expired before, unless the block itself
    raises an exception. Threads or tasks may share the object: each waits until the one before has released it.
    """

    def __init__(self, view: "AsyncSpace[Any]", name: Key, ttl: Ttl, timeout: float | str | None) -> None:
        if view._options.snapshot is not None:
            warn_once("as_of has no effect on locks")
        self._keys = view._raw_space(view._options.durable("locks"))
        self._runtime = view._runtime
        self._clock, self._rng = view._runtime.clock, view._runtime.rng
        self._name, self._ttl_s, self._timeout = encode_key(name), ttl_ms_of(ttl) / 1000, timeout
        self._latest = self._new_acquisition()
        """The acquisition that holds the lock, waits for it in the cluster, or has ended last."""
        self._latest.ended.set()
        self._fence = 0
        self._in_blocks: list[Caller] = []
        """The callers that are inside a `with` block."""

    @property
    def fence(self) -> int:
        """Fencing number: higher than that of every earlier holder. `renew` does not change it. 0: never acquired."""
        return self._fence

    @property
    def lost(self) -> bool:
        """Whether the lock is not held or has expired, by the local clock. Sends no request."""
        return not self._is_held or self._clock() >= self._latest.expires_at

    @property
    def _is_held(self) -> bool:
        """Whether this process has acquired the lock and not released it."""
        return self._latest.is_held and self._latest.client == self._runtime.operation_ids.client

    async def acquire(self) -> int:
        """Wait for the lock and return its `fence`.

        Raises LockHeld if another holder has it until the timeout, and WrongMode in a keyspace without a leader. If the
        call is cancelled, or fails with an error after which the lock may have been acquired (`maybe_applied`), the
        client releases it in the background. If that fails, too, the lock expires after its ttl.
        """
        return await self._acquire(self._new_acquisition())

    def _new_acquisition(self) -> Acquisition:
        return Acquisition(self._runtime.operation_ids.client)

    async def _acquire(self, own: Acquisition) -> int:
        deadline = self._keys._deadline(self._timeout)
        own.succeed(self._latest)
        await self._wait_for_other_callers(own, deadline)
        self._latest = own
        own.owner = f"{self._runtime.describe_process()} {self._rng.getrandbits(64):016x}".encode()
        bound_s = POLL_DELAY_S_FIRST
        try:
            own.turn = await create_turn(self._keys, self._name, self._ttl_s, deadline)
            await own.turn.wait(deadline)
            while (holder := await self._try_acquire(own, deadline)) is not None:
                bound_s = await self._wait_until_free(holder, own.turn, deadline, bound_s)
        except BaseException:
            own.ended.set()
            own.leave_queue()
            raise
        return own.fence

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
            self._latest.ended.set()  # it may be a lost one, for which others wait

    async def _try_acquire(self, own: Acquisition, deadline: float) -> Record[bytes] | None:
        """Try to acquire the lock. Returns None on success, else the record of the current holder."""
        requested_at = self._clock()
        put = self._keys.put(
            self._name, own.owner, if_absent=True, ttl=self._ttl_s, timeout=max(deadline - requested_at, 0.001)
        )
        taking = get_running_loop().create_task(put)
        self._runtime.await_on_close(taking)
        try:
            version = await shield(taking)
            if self._runtime.closed:
                raise ClientClosed()
        except PreconditionFailed as refused:
            holder: Record[bytes] = refused.current
            return holder
        except BaseException:  # cancelled, for example
            self._runtime.run_cleanup(self._undo_acquire(own, taking))
            raise
        own.version = version
        own.fence = self._fence = version.stamp
        own.expires_at = requested_at + self._ttl_s
        return None

    async def _undo_acquire(self, own: Acquisition, taking: Task[Version]) -> None:
        """Delete the key if this put has written it or may have done so."""
        try:
            own.version = await taking
        except KvError as error:
            if error.definite:
                return
        await self._clean_up(own)

    def _abandon(self, own: Acquisition) -> None:
        """Release the lock in the background, if this acquisition holds it."""
        if own.is_held:
            own.ended.set()
            own.leave_queue()
            self._runtime.run_cleanup(self._clean_up(own))

    async def _clean_up(self, own: Acquisition) -> None:
        """Delete the key if it belongs to this acquisition. An outage is awaited for as long as the key may live."""
        timeout = max(self._ttl_s, self._keys._options.timeout_s)
        try:
            if own.version is None:
                found = await self._keys.read(self._name, timeout=timeout)
                own.version = found.version if found.value == own.owner else None
            await self._delete(own, timeout)
        except LockLost:
            return
        except KvError as error:
            log.debug("the lock %r was not released and remains until it expires: %s", self._name, error)

    async def _wait_until_free(self, holder: Record[bytes], turn: LockTurn, deadline: float, bound_s: float) -> float:
        """Wait until the lock is free, and return the next bound of the delay. Raises LockHeld at the deadline."""
        while holder.exists:
            wait_s = self._rng.random() * bound_s
            if self._clock() + wait_s >= deadline:
                raise held_error(holder)
            await sleep(wait_s)
            await turn.wait(deadline)
            left_s = max(deadline - self._clock(), 0.001)
            try:
                holder = await self._keys.read(self._name, timeout=left_s)
            except DeadlineExceeded:
                if left_s > LAST_READ_S:
                    raise
                raise held_error(holder) from None
            bound_s = min(2 * bound_s, POLL_DELAY_S_MAX)
        return bound_s

    async def renew(self, *, timeout: float | str | None = None) -> None:
        """Extend the lock: its ttl starts again now. Raises LockLost if it had expired."""
        await self._renew(current_caller(), timeout)

    async def _renew(self, caller: Caller, timeout: float | str | None) -> None:
        own = self._latest
        self._check_held(own)
        own.renewer = caller
        requested_at = self._clock()
        own.version = await self._change_if_held(
            own, lambda seen: self._keys.put(self._name, own.owner, if_version=seen, ttl=self._ttl_s, timeout=timeout)
        )
        own.expires_at = requested_at + self._ttl_s

    async def release(self, *, timeout: float | str | None = None) -> None:
        """Release the lock, even if this call is cancelled. Raises LockLost if it had expired.

        After any other error the lock is no longer held, and can be acquired again. The client goes on releasing it in
        the background; another call waits for that.
        """
        self._runtime.check_loop()
        own = self._latest
        if not own.is_release_unconfirmed:
            if own.fence and own.version is None:
                own.ended.set()  # the caller knows that it is lost, so the next one may begin
            self._check_held(own)
            own.ended.set()
        giving_back = get_running_loop().create_task(self._release(own, timeout))
        self._runtime.await_on_close(giving_back)
        await shield(giving_back)

    async def _release(self, own: Acquisition, timeout: float | str | None) -> None:
        try:
            await self._delete(own, timeout)
        except LockLost:
            if not own.is_release_unconfirmed:  # otherwise an earlier attempt may have deleted the key
                raise
        except KvError:
            if not (own.is_release_unconfirmed or self._runtime.closed):
                self._runtime.run_cleanup(self._clean_up(own))
            own.is_release_unconfirmed = True
            raise
        finally:
            own.leave_queue()
        own.is_release_unconfirmed = False

    async def _delete(self, own: Acquisition, timeout: float | str | None) -> None:
        await self._change_if_held(own, lambda seen: self._keys.delete(self._name, if_version=seen, timeout=timeout))
        own.version = None

    def _check_held(self, own: Acquisition) -> None:
        if not own.is_held:
            raise LockLost(f"{self._name!r} is not held: acquire it first", key=self._name)
        if own.client != self._runtime.operation_ids.client:
            raise LockLost(f"{self._name!r} is held by the process that this one was forked from", key=self._name)

    async def _change_if_held(self, own: Acquisition, change: Callable[[Token], Awaitable[T]]) -> T:
        """Change the key if it still has the value of this acquisition. Raises LockLost."""
        while (version := own.version) is not None:
            try:
                return await change(version)
            except PreconditionFailed as refused:  # by a renewal that is concurrent, or whose response was lost
                current: Record[bytes] = refused.current
                own.version = current.version if current.value == own.owner else None
            except InvalidRequest as error:
                route = self._runtime.cluster_map.used_routes.get(self._keys._keyspace)
                is_same = route is not None and route.group_of(self._keys._stored_key(self._name)) == version.group
                if is_same and not isinstance(error, UnknownKeyspace):
                    raise
                own.version = None
                raise LockLost(f"the keyspace of {self._name!r} was dropped or restored", key=self._name) from error
        raise lost_error(self._name)

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._in_blocks.append(self._latest.caller)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        own = self._latest
        if not self._leave_block(own):
            return
        was_held = self._is_held
        try:
            await self.release()
        except KvError:
            if kind is None and was_held:  # otherwise the block's exception is more important, or it knows of the loss
                raise
        except BaseException:  # an interrupt may have come before the release began
            with suppress(KvError):
                await self._release_unless_ended(own)
            raise

    async def _release_unless_ended(self, own: Acquisition) -> None:
        if not own.ended.is_set():
            await self.release()

    def _leave_block(self, latest: Acquisition) -> bool:
        """Return whether the lock is that of the block that ends. The block may have released it to another caller, and
        may end in another thread or task than it began in.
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
