"""Generated from kvstore/client/api/session.py by tools/regenerate.py: do not edit."""

from types import TracebackType
from typing import Self

from kvstore.client.api.session import AsyncSession
from kvstore.client.sync.space import Space
from kvstore.client.values.codecs import V


class Session(Space[V]):
    """A space with session guarantees, created by `session()`: its reads never return older data than it has read or
    written.

    The guarantees also apply to spaces derived from it with `space`, `with_options` and `keyspace`. They cover
    consecutive calls, not concurrent ones. A session need not be closed.

    The guarantees apply to the holder of the token. Other clients see the session's writes in the same order only
    within a partition (leader and multileader mode) or a key (leaderless mode).

    In leaderless mode a session remembers 1,000 keys and reads the others from a majority of the replicas. Scans read
    from a majority, too. Writes are never sloppy, and in leader mode never acknowledged by the leader alone, because a
    lost write could not be read again. In a leaderless keyspace with `conflicts="lww"` the nodes' clocks decide which
    write is the last, and this may be an earlier write of the session.
    """

    _inner: AsyncSession[V]

    @property
    def token(self) -> str:
        """The state of the session as text: `db.session(token)` continues it, also in another process.

        The size is about 50 characters for each partition used, and about 30 for each key in keyspaces with siblings.
        """
        return self._inner.token

    def keyspace(self, name: str) -> Space[bytes]:
        """Return another keyspace in the same session."""
        return Space(self._inner.keyspace(name), self._thread)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Do nothing: a session holds no resources, and its token remains valid."""
