"""Generated from kvstore/layers/coordination/lock.py by tools/regenerate.py: do not edit."""

from contextlib import suppress
from math import inf
from types import TracebackType
from typing import Any, Self

from kvstore.client.basics.callers import current_caller
from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle, acquire_lock
from kvstore.core.errors import KvError
from kvstore.layers.coordination.lock import AsyncLock


class Lock(Handle):
    """A distributed lock. Created by `lock()`; used as a context manager, or with `acquire` and `release`.

        with db.lock("report", ttl=30) as lock:
            storage.write(report, fence=lock.fence)  # must reject a lower number than it has seen

    The lock is renewed during the block, and released at its end. This raises LockLost if it had expired before, unless
    the block itself raises an exception. Threads or tasks may share the object: each waits until the one before has
    released it.

    Closing the client does not release the lock, and a forked child does not hold it, so release it first. Waiters are
    not always served in order, and a paused one delays the next by up to two seconds. A wait without a time limit can
    still raise errors such as PermissionDenied and UnknownKeyspace.

    After `force_release` the holder notices only at its next renewal, so let the resource check `fence`. A call into C
    that keeps the GIL delays renewals, so choose a longer `ttl` than such calls take.
    """

    _inner: AsyncLock

    @property
    def fence(self) -> int:
        """Fencing number: higher than that of every earlier holder. `renew` does not change it. 0: never acquired."""
        return self._inner.fence

    @property
    def lost(self) -> bool:
        """Whether the lock is not held or has expired, by the local clock. Sends no request."""
        return self._inner.lost

    @property
    def remaining(self) -> float:
        """The seconds for which the lock stays held without a further renewal; 0 if it is lost."""
        return self._inner.remaining

    def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until a lock that the client renews is lost or released. Returns False after the timeout."""
        return self._thread.run(self._inner.wait_lost(timeout))

    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> int:
        """Wait for the lock and return its `fence`. With `blocking=False`, return 0 if it has another holder.

        If you have given `lock()` a `ttl`, the lock ends with it, unless you call `renew` or have passed `renew=True`.
        Otherwise the client renews it until `release`.

        `timeout` replaces that of `lock()`: 0 tries once, and `math.inf` waits without a limit, also through outages.

        Raises LockHeld if another holder has it until the timeout, and WrongMode outside leader mode. If the
        call is cancelled, or fails with an error after which the lock may have been acquired (`maybe_applied`), the
        client releases it in the background. If that fails, too, the lock expires after its ttl.

        Raises LockLost if writes take longer than the ttl until the timeout.
        """
        return acquire_lock(self._inner, self._thread, blocking, timeout)

    def renew(self, *, timeout: Duration | None = None) -> None:
        """Extend the lock: its ttl starts again now. Raises LockLost if it had expired."""
        self._thread.run(self._inner._renew(current_caller(), timeout))

    def release(self, *, timeout: Duration | None = None) -> None:
        """Release the lock, even if this call is cancelled. Raises LockLost if it had expired.

        After any other error the lock is no longer held, and can be acquired again. The client goes on releasing it in
        the background; another call waits for that.
        """
        self._thread.run(self._inner.release(timeout=timeout))

    def holder(self, *, timeout: Duration | None = None) -> Any:
        """Return the `value` of the lock's holder, decoded by the space's codec; None if the lock is free."""
        return self._thread.run(self._inner.holder(timeout=timeout))

    def force_release(self, *, timeout: Duration | None = None) -> bool:
        """End the lock or leadership of its present holder, and return whether this call has ended one.

        Another client can then acquire it, before the former holder notices at its next renewal. Raises WrongType if
        the key holds a plain value, such as the lock of `SET NX` or of a client of 1.0, which `delete` removes.
        """
        return self._thread.run(self._inner.force_release(timeout=timeout))

    def __enter__(self) -> Self:
        caller = current_caller()
        self._inner._entering.add(caller)
        try:
            self.acquire()
        finally:
            self._inner._entering.discard(caller)
        self._inner._in_blocks.append(self._inner._latest.caller)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        own = self._inner._latest
        if not self._inner._leave_block(own):
            return
        is_renewed = own.renewal is not None and (not own.renewal.is_inherited)
        seemed_held = self._inner._is_held or (is_renewed and (self._inner._renews or not own.has_reported_loss))
        try:
            self.release()
        except KvError:
            if kind is None and seemed_held:
                raise
        except BaseException:
            with suppress(KvError):
                self._thread.run(self._inner._release_unless_ended(own))
            raise
