"""AsyncLock: a distributed lock with a time limit and fencing numbers, for asyncio.

A lock is a key that is put if it is absent, with a ttl. A holder that stops or is partitioned from the cluster loses
the lock after the ttl. It may not notice and continue. Therefore the protected resource should get the `fence` with
each request, and reject any that is lower than the highest it has seen (Kleppmann, "How to do distributed locking",
2016).

Waiting clients get the lock in the order of their arrival (`transactions/lock_turn.py`).
"""

import logging
from asyncio import Task, get_running_loop, shield, sleep
from collections.abc import Awaitable, Callable
from math import inf
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from kvstore.client.keys import Key, Token, encode_key
from kvstore.client.options import Options, Ttl, ttl_ms_of
from kvstore.client.records import KeyspaceInfo, Record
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
    raises an exception.
    """

    def __init__(self, view: "AsyncSpace[Any]", name: Key, ttl: Ttl, timeout: float | str | None) -> None:
        options = Options(timeout_s=view._options.timeout_s, acks=view._options.acks_for("locks"))
        self._keys = view._raw_space(options)
        self._runtime = view._runtime
        self._clock, self._rng = view._runtime.clock, view._runtime.rng
        self._name, self._ttl_s, self._timeout = encode_key(name), ttl_ms_of(ttl) / 1000, timeout
        self._owner = b""
        """Value of the key while this lock holds it: host, process, and a random number that makes it unique."""
        self._version: Version | None = None
        self._client = self._runtime.operation_ids.client
        """The client id when the lock was acquired. A forked process has another one, and the lock remains its
        parent's.
        """
        self._expires_at = -inf
        self._fence = 0
        self._turn: LockTurn | None = None

    @property
    def fence(self) -> int:
        """Fencing number: higher than that of every earlier holder. `renew` does not change it. 0: never acquired."""
        return self._fence

    @property
    def lost(self) -> bool:
        """Whether the lock is not held or has expired, by the local clock. Sends no request."""
        return not self._is_held or self._clock() >= self._expires_at

    @property
    def _is_held(self) -> bool:
        """Whether this process has acquired the lock and not released it."""
        return self._version is not None and self._client == self._runtime.operation_ids.client

    async def acquire(self) -> int:
        """Wait for the lock and return its `fence`.

        Raises LockHeld if another holder has it until the timeout, and WrongMode in a keyspace without a leader. If the
        call is cancelled, or fails with an error after which the lock may have been acquired (`maybe_applied`), the
        client releases it in the background. If that fails, too, the lock expires after its ttl.
        """
        if self._is_held:
            raise InvalidRequest(
                f"{self._name!r} is already held by this lock object: create another one to wait for it"
            )
        deadline = self._keys._deadline(self._timeout)
        turn = await create_turn(self._keys, self._name, self._ttl_s, deadline)
        self._owner = f"{self._runtime.describe_process()} {self._rng.getrandbits(64):016x}".encode()
        bound_s = POLL_DELAY_S_FIRST
        try:
            await turn.wait(deadline)
            while (holder := await self._try_acquire(deadline)) is not None:
                bound_s = await self._wait_until_free(holder, turn, deadline, bound_s)
        except BaseException:
            turn.close()
            raise
        self._turn = turn
        return self._fence

    async def _try_acquire(self, deadline: float) -> Record[bytes] | None:
        """Try to acquire the lock. Returns None on success, else the record of the current holder."""
        requested_at = self._clock()
        put = self._keys.put(
            self._name, self._owner, if_absent=True, ttl=self._ttl_s, timeout=max(deadline - requested_at, 0.001)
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
            self._runtime.run_cleanup(self._undo_acquire(taking, self._owner))
            raise
        self._version, self._fence, self._expires_at = version, version.stamp, requested_at + self._ttl_s
        self._client = self._runtime.operation_ids.client
        return None

    async def _undo_acquire(self, taking: Task[Version], owner: bytes) -> None:
        """Delete the key if this put has written it or may have done so."""
        seen: Token
        try:
            try:
                seen = await taking
            except KvError as error:
                if error.definite:
                    return
                seen = await self._keys.read(self._name)
                if seen.value != owner:
                    return
            await self._keys.delete(self._name, if_version=seen)
        except KvError as error:
            log.debug("the lock %r was not released and remains until it expires: %s", self._name, error)

    def _release_in_background(self) -> None:
        """Release the lock in the background, if it is held."""
        if self._is_held:
            self._runtime.run_cleanup(self._release_quietly())

    async def _release_quietly(self) -> None:
        try:
            await self.release()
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
        requested_at = self._clock()
        self._version = await self._change_if_held(
            lambda seen: self._keys.put(self._name, self._owner, if_version=seen, ttl=self._ttl_s, timeout=timeout)
        )
        self._expires_at = requested_at + self._ttl_s

    async def release(self, *, timeout: float | str | None = None) -> None:
        """Release the lock, even if this call is cancelled. Raises LockLost if it had expired."""
        giving_back = get_running_loop().create_task(self._release(timeout))
        self._runtime.await_on_close(giving_back)
        await shield(giving_back)

    async def _release(self, timeout: float | str | None) -> None:
        self._runtime.check_loop()
        turn, self._turn = self._turn, None
        try:
            await self._change_if_held(lambda seen: self._keys.delete(self._name, if_version=seen, timeout=timeout))
        finally:
            if turn is not None:
                turn.close()
        self._version, self._expires_at = None, -inf

    async def _change_if_held(self, change: Callable[[Token], Awaitable[T]]) -> T:
        """Change the key if it still has the version that this lock has written. Raises LockLost."""
        if self._version is None:
            raise LockLost(f"{self._name!r} is not held: acquire it first", key=self._name)
        if not self._is_held:
            raise LockLost(f"{self._name!r} is held by the process that this one was forked from", key=self._name)
        version = self._version
        try:
            return await change(version)
        except PreconditionFailed as refused:
            current: Record[bytes] = refused.current
            if current.value == self._owner:  # an earlier renewal was executed, but its response was lost
                return await change(current)
            self._version, self._expires_at = None, -inf
            raise lost_error(self._name) from None
        except InvalidRequest as error:
            route = self._runtime.cluster_map.used_routes.get(self._keys._keyspace)
            is_same = route is not None and route.group_of(self._keys._stored_key(self._name)) == version.group
            if is_same and not isinstance(error, UnknownKeyspace):
                raise
            self._version, self._expires_at = None, -inf
            raise LockLost(f"the keyspace of {self._name!r} was dropped or restored", key=self._name) from error

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if self._is_held:
                await self.release()
        except KvError:
            if kind is None:  # otherwise the block's exception is more important, and the lock expires
                raise

    def __repr__(self) -> str:
        state = "not held" if self.lost else f"held with fence {self._fence}"
        return f"<{type(self).__name__} {self._name!r} {state}>"
