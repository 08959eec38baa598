"""Generated from kvstore/layers/coordination/lease.py by tools/regenerate.py: do not edit."""

from math import inf
from types import TracebackType
from typing import Self

from kvstore.client.arguments.keys import Key
from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle
from kvstore.core.errors import KvError
from kvstore.layers.coordination.lease import AsyncLease


class Lease[V](Handle):
    """Keys that the client keeps alive in the background. Created by `lease()`.

        with db.lease(ttl=10) as lease:
            lease.put("services/api/1", b"10.0.0.1:80")
            lease.wait_lost()

    The keys are deleted at the end of the block, and when the client is closed or the program exits. If the process
    dies, they expire within the ttl. The notes of `Lock` on renewals apply here, too.

    The lease is lost if it is not renewed in time, or if one of its keys is written or deleted in another way than
    through this object. Its other keys then expire, and it cannot be used again. The end of the block then raises
    LockLost, unless the block itself raises an exception.

    With `reregister=True` it is never lost. It writes a missing key again as soon as it can, but does not overwrite
    that of another writer.
    """

    _inner: AsyncLease[V]

    @property
    def error(self) -> KvError | None:
        """Why keys may be missing: the lease is lost or revoked, or its latest renewal has failed. None otherwise."""
        return self._inner.error

    @property
    def lost(self) -> bool:
        """Whether the lease is lost or revoked. This is true before its keys expire, and sends no request."""
        return self._inner.lost

    def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until the lease is lost or revoked. Returns False after the timeout."""
        return self._thread.run(self._inner.wait_lost(timeout))

    def put(self, key: Key, value: V, *, if_absent: bool = False, timeout: Duration | None = None) -> None:
        """Write a key and keep it alive, or change the value of one of the lease's keys.

        Raises LockLost, and the errors of `Space.put`. After an error, a new key is not kept alive, and an existing one
        has its former value from the next renewal on.
        """
        self._thread.run(self._inner.put(key, value, if_absent=if_absent, timeout=timeout))

    def delete(self, key: Key, *, timeout: Duration | None = None) -> bool:
        """Delete one key of the lease, and return whether it was one. After an error it expires within the ttl."""
        return self._thread.run(self._inner.delete(key, timeout=timeout))

    def revoke(self, *, timeout: Duration | None = None) -> None:
        """Give up the lease, also a lost one, and delete its keys. After an error they expire within the ttl."""
        self._thread.run(self._inner.revoke(timeout=timeout))

    def __enter__(self) -> Self:
        self._thread.run(self._inner._start(None))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._inner._is_revoked or self._inner._renewal.is_inherited:
            return
        was_lost = self.lost
        try:
            self.revoke()
        except KvError:
            if kind is None and (not was_lost):
                raise
        if kind is None and was_lost:
            self._inner._check_alive()
