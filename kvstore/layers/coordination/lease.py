"""AsyncLease: keys that exist for as long as a process runs and reaches the cluster.

The cluster does not know leases. Each key has the ttl of the lease, and a renewal writes all of them again.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from math import inf
from types import TracebackType
from typing import Self
from weakref import WeakValueDictionary

from kvstore.client.arguments.keys import Key, encode_key
from kvstore.client.arguments.times import Ttl, ttl_ms_of
from kvstore.client.basics.deadlines import Duration, wait_seconds_of
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.renewal import Renewal, complete_all
from kvstore.core.errors import (
    ClientClosed,
    CodecError,
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    LockHeld,
    LockLost,
    PreconditionFailed,
    Unavailable,
    WrongMode,
)
from kvstore.layers.coordination.owned_key import OwnedKey

log = logging.getLogger("kvstore.client")


class AsyncLease[V]:
    """Keys that the client keeps alive in the background. Created by `lease()`.

        async with db.lease(ttl=10) as lease:
            await lease.put("services/api/1", b"10.0.0.1:80")
            await lease.wait_lost()

    The keys are deleted at the end of the block, and when the client is closed or the program exits. If the process
    dies, they expire within the ttl. The notes of `Lock` on renewals apply here, too.

    The lease is lost if it is not renewed in time, or if one of its keys is written or deleted in another way than
    through this object. Its other keys then expire, and it cannot be used again. The end of the block then raises
    LockLost, unless the block itself raises an exception.

    With `reregister=True` it is never lost. It writes a missing key again as soon as it can, but does not overwrite
    that of another writer.
    """

    def __init__(self, base: Foundation[V], ttl: Ttl, reregister: bool) -> None:
        self._base = base
        self._reregisters = reregister
        self._ttl_s = ttl_ms_of(ttl) / 1000
        if not self._ttl_s:
            raise InvalidRequest("a lease needs a ttl; use `put` for a key that never expires")

        self._owned: dict[bytes, OwnedKey] = {}
        self._mutexes = WeakValueDictionary[bytes, asyncio.Lock]()
        renew = self._register_all if reregister else self._renew_all
        self._renewal = Renewal(self._base, self._ttl_s, renew, self._on_lost, has_deadline=not reregister)
        self._is_started = False
        self._is_revoked = False
        self._failure: KvError | None = None
        """The error of the latest renewal."""

    @property
    def error(self) -> KvError | None:
        """Why keys may be missing: the lease is lost or revoked, or its latest renewal has failed. None otherwise."""
        return self._renewal.error or self._failure

    @property
    def lost(self) -> bool:
        """Whether the lease is lost or revoked. This is true before its keys expire, and sends no request."""
        return self._renewal.lost

    async def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until the lease is lost or revoked. Returns False after the timeout."""
        return await self._renewal.wait(wait_seconds_of(timeout))

    async def put(self, key: Key, value: V, *, if_absent: bool = False, timeout: Duration | None = None) -> None:
        """Write a key and keep it alive, or change the value of one of the lease's keys.

        Raises LockLost, and the errors of `Space.put`. After an error, a new key is not kept alive, and an existing one
        has its former value from the next renewal on.
        """
        self._base.check_plain_call()
        name = encode_key(key)
        data = self._base.codec.encode(value)
        await self._start(timeout)

        async with self._exclusive(name, timeout) as left_s:
            self._check_alive()
            try:
                await self._write(name, data, if_absent, left_s)
            except PreconditionFailed as error:
                with suppress(CodecError):  # the record then keeps its bytes
                    error.facts["current"] = error.current.decoded(self._base.codec.decode, name)
                raise
        self._check_alive()

    async def delete(self, key: Key, *, timeout: Duration | None = None) -> bool:
        """Delete one key of the lease, and return whether it was one. After an error it expires within the ttl."""
        self._base.check_plain_call()
        self._check_alive()
        return await self._remove(encode_key(key), timeout)

    async def revoke(self, *, timeout: Duration | None = None) -> None:
        """Give up the lease, also a lost one, and delete its keys. After an error they expire within the ttl."""
        self._base.check_plain_call()
        if self._renewal.is_inherited:
            return
        self._base.check_loop()
        self._is_revoked = True
        self._renewal.fail(LockLost("it was revoked"))

        # A cancel scope of anyio cancels its task again at each await, so another task deletes the keys.
        removing = asyncio.create_task(complete_all(self._remove(name, timeout) for name in list(self._owned)))
        self._base.tasks.await_on_close(removing)
        await asyncio.shield(removing)

    async def _revoke_at_close(self) -> None:
        with suppress(KvError):  # the keys expire
            await self.revoke()

    def _on_lost(self) -> None:
        self._base.tasks.remove_last_call(self._revoke_at_close)

    async def _start(self, timeout: Duration | None) -> None:
        self._check_alive()
        info = await self._base.info(timeout)
        if info.mode != "leader":
            raise WrongMode(f"keyspace {info.name!r} is {info.mode}: a lease needs a keyspace with a leader")

        if not self._is_started and not self.lost:
            self._is_started = True
            self._base.tasks.add_last_call(self._revoke_at_close)  # closing the client then deletes the keys
            self._renewal.start(self._base.clock())

    def _check_alive(self) -> None:
        if (error := self._renewal.error) is not None:
            raise LockLost(f"the lease has ended, so create another one: {error}", **error.facts)

    @asynccontextmanager
    async def _exclusive(self, name: bytes, timeout: Duration | None) -> AsyncGenerator[float]:
        """Wait for the other writes of a key, and yield the rest of the timeout."""
        deadline = self._base.deadline(timeout)
        mutex = self._mutexes.setdefault(name, asyncio.Lock())
        try:
            async with asyncio.timeout(deadline - self._base.clock()):
                await mutex.acquire()
        except TimeoutError:
            raise DeadlineExceeded(f"an earlier write of {name!r} has no response yet; nothing was sent") from None

        try:
            yield max(deadline - self._base.clock(), 0.001)
        finally:
            mutex.release()

    async def _write(self, name: bytes, data: bytes, if_absent: bool, timeout: float) -> None:
        if if_absent or name not in self._owned:
            await self._add(name, data, if_absent, timeout)
            return

        try:
            await self._rewrite(name, data, timeout)
        except LockLost:
            if self._reregisters:
                await self._add(name, data, False, timeout)
            else:
                self._lose(name)

    async def _add(self, name: bytes, data: bytes, if_absent: bool, timeout: float) -> None:
        owned = OwnedKey(self._base, name, data, self._ttl_s)
        self._owned.setdefault(name, owned)  # a renewal that begins during the write must include it
        try:
            await owned.create(timeout, if_absent=if_absent)
        except BaseException:
            if self._owned[name] is owned:
                del self._owned[name]
            self._base.tasks.start_cleanup(owned.clean_up())
            raise

        if self._reregisters:
            self._owned[name] = owned  # in place of one that was lost

    async def _rewrite(self, name: bytes, data: bytes, timeout: float) -> None:
        owned = self._owned[name]
        former = owned.value
        owned.value = data
        try:
            await owned.renew(timeout)
        except BaseException:
            owned.value = former
            raise

    def _lose(self, name: bytes) -> None:
        """End the whole lease, because one of its keys is no longer this client's."""
        self._renewal.fail(LockLost(f"{name!r} has expired, or another call has written or deleted it", key=name))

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
        try:
            await complete_all(self._renew_key(name, timeout) for name in list(self._owned))
        except KvError as error:
            self._failure = error
            raise
        self._failure = None

    async def _register_all(self, timeout: float) -> None:
        """Like `_renew_all`, but no error is final."""
        was_registered = self._failure is None
        try:
            await self._renew_all(timeout)
        except ClientClosed:
            raise
        except KvError as error:
            if was_registered:
                log.warning("a lease cannot renew its keys, and keeps trying: %s", error)
            raise Unavailable(str(error)) from error

    async def _renew_key(self, name: bytes, timeout: float) -> None:
        async with self._exclusive(name, timeout) as left_s:
            if name not in self._owned or self.lost:
                return

            try:
                await self._owned[name].renew(left_s)
            except LockLost:
                if self._reregisters:
                    await self._register_again(name, left_s)
                else:
                    self._lose(name)

    async def _register_again(self, name: bytes, timeout: float) -> None:
        try:
            await self._owned[name].create_again(timeout)
        except LockLost:
            raise LockHeld(f"{name!r} belongs to another writer until it is deleted or expires", key=name) from None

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
