"""Generated from kvstore/layers/coordination/election.py by tools/regenerate.py: do not edit."""

from collections.abc import Iterator
from contextlib import suppress
from math import inf
from types import TracebackType
from typing import Self

from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle
from kvstore.core.errors import KvError
from kvstore.layers.coordination.election import (
    AsyncElection,
    Leader,
    Observer,
)


class Election[V](Handle):
    """One candidate or observer of an election. Created by `election()`.

        with db.election("scheduler") as election:
            token = election.campaign(b"10.0.0.1:80")
            while election.is_leader:
                schedule(token)

    The client renews the leadership in the background, and resigns at the end of the block. If the process dies or the
    client is closed, another candidate takes over after the ttl. The notes of `Lock` on forks, waiters and renewals
    apply here, too. `force_release` of a lock with the same name ends a leadership.
    """

    _inner: AsyncElection[V]

    @property
    def is_leader(self) -> bool:
        """Whether this candidate leads. This is false before another one can win, and sends no request."""
        return self._inner.is_leader

    @property
    def token(self) -> int:
        """The fencing token of this candidate's latest leadership; 0 if it has never won."""
        return self._inner.token

    def campaign(self, value: V, *, timeout: Duration | None = None) -> int:
        """Wait until this candidate is the leader, and return its fencing token. Observers see the `value`.

        Without a timeout it also waits through outages and restores. Raises LockHeld if another candidate leads until
        the timeout, which may be 0, and LockLost if `resign` is called meanwhile. After a loss it can be called again.
        """
        return self._thread.run(self._inner.campaign(value, timeout=timeout))

    def resign(self, *, timeout: Duration | None = None) -> None:
        """Give up the leadership or the campaign, if there is one. This candidate does not lead even after an error."""
        self._thread.run(self._inner.resign(timeout=timeout))

    def wait_lost(self, timeout: Duration = inf) -> bool:
        """Wait until this candidate is not the leader. Returns False after the timeout."""
        return self._thread.run(self._inner.wait_lost(timeout))

    def leader(self, *, timeout: Duration | None = None) -> Leader[V] | None:
        """Return the current leader, or None if there is none."""
        return self._thread.run(self._inner.leader(timeout=timeout))

    def observe(self) -> Iterator[Leader[V] | None]:
        """Yield the current leader and then each change, with None while there is none.

        It waits through outages and restores.
        """
        observer = Observer(self._inner._base, self._inner._name)
        try:
            while True:
                yield self._inner._leader_of(self._thread.run(observer.next_change()))
        finally:
            self._thread.post(observer.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(KvError):
            self.resign()
