"""AsyncLease: keys that exist for as long as a process runs and reaches the cluster.

The cluster does not know leases. Each key has the ttl of the lease, and a renewal writes all of them again.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from math import inf
from types import TracebackType
from typing import TYPE_CHECKING, Generic, Self, TypeVar
from weakref import WeakValueDictionary

from kvstore.client.deadlines import Duration, wait_seconds_of
from kvstore.client.keys import Key, encode_key
from kvstore.client.options import Ttl, ttl_ms_of
from kvstore.client.recipes.owned_key import OwnedKey
from kvstore.client.recipes.renewal import Renewal, complete_all
from kvstore.core.errors import DeadlineExceeded, InvalidRequest, KvError, LockLost, PreconditionFailed, WrongMode

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace

V = TypeVar("V")


class AsyncLease(Generic[V]):
    """Keys that the client keeps alive in the background. Created by `lease()`.

        async with db.lease(ttl=10) as lease:
            await lease.put("services/api/1", b"10.0.0.1:80")
            await lease.wait_lost()

    The keys are deleted at the end of the block, which raises LockLost if the lease was lost and the block itself
    raises no exception. If the process dies or the client is closed, they expire within the ttl.

    The lease is lost if it is not renewed in time, or if one of its keys is written or deleted in another way than
    through this object. Its other keys then expire, and it cannot be used again.
    """

    def __init__(self, space: "AsyncSpace[V]", ttl: Ttl) -> None:
        self._space = space
        self._keys = space._raw_space(space._options.durable("leases"))
        self._runtime = space._runtime
        self._ttl_s = ttl_ms_of(ttl) / 1000
        if not self._ttl_s:
            raise InvalidRequest("a lease needs a ttl; use `put` for a key that never expires")
        self._owned: dict[bytes, OwnedKey] = {}
        self._mutexes = WeakValueDictionary[bytes, asyncio.Lock]()
        self._renewal = Renewal(self._runtime, self._ttl_s, self._renew_all)
        self._is_started = False
        self._is_revoked = False

    @property
    def lost(self) -> bool:
        """Whether the lease has ended. This is true before its keys expire, and sends no request."""
        return self._renewal.lost

    async def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until the lease is lost or revoked. Returns False if the timeout ends first."""
        return await self._renewal.wait(wait_seconds_of(timeout))

    async def put(self, key: Key, value: V, *, if_absent: bool = False, timeout: Duration | None = None) -> None:
        """Write a key and keep it alive, or change the value of one of the lease's keys.

        Raises LockLost, and the errors of `Space.put`. After an error, a new key is not kept alive, and an existing one
        has its former value from the next renewal on.
        """
        name = encode_key(key)
        data = self._space._codec.encode(value)
        await self._start(timeout)
        async with self._exclusive(name, timeout) as left_s:
            self._check_alive()
            try:
                if name in self._owned and not if_absent:
                    await self._rewrite(name, data, left_s)
                else:
                    await self._add(name, data, if_absent, left_s)
            except PreconditionFailed as error:
                raise await self._space._add_current_record(error, key, self._keys._deadline(timeout)) from None
        self._check_alive()

    async def delete(self, key: Key, *, timeout: Duration | None = None) -> bool:
        """Delete one key of the lease, and return whether it was one. After an error it expires within the ttl."""
        self._check_alive()
        return await self._remove(encode_key(key), timeout)

    async def revoke(self, *, timeout: Duration | None = None) -> None:
        """End the lease, also a lost one, and delete its keys. After an error they expire within the ttl."""
        if self._renewal.is_inherited:
            return
        self._runtime.check_loop()
        self._is_revoked = True
        self._renewal.fail(LockLost("it was revoked"))
        await complete_all(self._remove(name, timeout) for name in list(self._owned))

    async def _start(self, timeout: Duration | None) -> None:
        self._check_alive()
        info = (await self._keys._route(self._keys._deadline(timeout))).info
        if info.mode != "leader":
            raise WrongMode(f"keyspace {info.name!r} is {info.mode}: a lease needs a keyspace with a leader")
        if not self._is_started:
            self._is_started = True
            self._renewal.start(self._runtime.clock())

    def _check_alive(self) -> None:
        if (error := self._renewal.error) is not None:
            raise LockLost(f"the lease has ended, so create another one: {error}", **error.facts)

    @asynccontextmanager
    async def _exclusive(self, name: bytes, timeout: Duration | None) -> AsyncGenerator[float, None]:
        """Wait for the other writes of a key, and yield the rest of the timeout."""
        deadline = self._keys._deadline(timeout)
        mutex = self._mutexes.setdefault(name, asyncio.Lock())
        try:
            async with asyncio.timeout(deadline - self._runtime.clock()):
                await mutex.acquire()
        except TimeoutError:
            raise DeadlineExceeded(f"an earlier write of {name!r} has no response yet; nothing was sent") from None
        try:
            yield max(deadline - self._runtime.clock(), 0.001)
        finally:
            mutex.release()

    async def _add(self, name: bytes, data: bytes, if_absent: bool, timeout: float) -> None:
        owned = OwnedKey(self._keys, name, data, self._ttl_s)
        self._owned.setdefault(name, owned)  # a renewal that begins during the write must include it
        try:
            await owned.create(timeout, if_absent=if_absent)
        except BaseException:
            if self._owned[name] is owned:
                del self._owned[name]
            self._runtime.run_cleanup(owned.clean_up())
            raise

    async def _rewrite(self, name: bytes, data: bytes, timeout: float) -> None:
        owned = self._owned[name]
        former = owned.value
        owned.value = data
        try:
            await owned.renew(timeout)
        except LockLost:
            self._renewal.fail(LockLost(f"{name!r} has expired, or another call has written or deleted it", key=name))
        except BaseException:
            owned.value = former
            raise

    async def _remove(self, name: bytes, timeout: Duration | None) -> bool:
        async with self._exclusive(name, timeout) as left_s:
            if name not in self._owned:
                return False
            try:
                await self._owned.pop(name).delete(left_s)
            except LockLost:
                return False
            return True

    async def _renew_all(self, timeout: float) -> None:
        await complete_all(self._renew_key(name, timeout) for name in list(self._owned))

    async def _renew_key(self, name: bytes, timeout: float) -> None:
        async with self._exclusive(name, timeout) as left_s:
            if name in self._owned and not self.lost:
                await self._rewrite(name, self._owned[name].value, left_s)

    async def __aenter__(self) -> Self:
        await self._start(None)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._is_revoked or self._renewal.is_inherited:
            return
        was_lost = self.lost
        try:
            await self.revoke()
        except KvError:
            if kind is None and not was_lost:
                raise
        if kind is None and was_lost:
            self._check_alive()

    def __repr__(self) -> str:
        state = "ended" if self.lost else f"keys={len(self._owned)}"
        return f"<{type(self).__name__} ttl={self._ttl_s:g}s {state}>"
