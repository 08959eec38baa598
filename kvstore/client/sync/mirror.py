"""Generated from kvstore/layers/mirrors/mirror.py by tools/regenerate.py: do not edit."""

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from types import TracebackType
from typing import Any, Self

from kvstore.client.arguments.keys import Key
from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle, close_mirror
from kvstore.core.errors import KvError
from kvstore.layers.mirrors.mirror import (
    AsyncMirror,
)
from kvstore.layers.mirrors.mirror_state import Change


class Mirror[V](Handle, Mapping[bytes, V]):
    """A read-only mapping of keys that stays current. Created by `mirror()` and used as a context manager.

        with db.mirror("config/") as config:
            print(config.copy())
            for change in config.changes():
                print(change.kind, change.key, change.value)

    The block begins when all keys are loaded. Reads are local, and keys may be given as text. While the cluster is
    unreachable, the mirror keeps its values, sets `is_cut_off`, and tries again without a limit.

    A key with siblings, or with a value that the codec cannot read, is in the mirror. Reading it raises ConflictError
    or CodecError, as `get` does, and so do `copy`, `items` and `values`. A space with `resolver="lww"` takes the newest
    sibling.

    If a key's expiry time passes in an outage, the mirror cannot know whether it was renewed. Reading that key raises
    Unavailable, and so does each call on all keys, unless `mirror` was given `local_expiry`.

    `is_cut_off` can take 12 seconds to become true, and an expiry three to be noticed in an outage. The mirror also
    serves old values while it reloads. To be sure, read the key from the cluster.
    """

    _inner: AsyncMirror[V]

    @property
    def is_complete(self) -> bool:
        """Whether all keys are loaded. It is false while they are loaded again after lost events."""
        return self._inner.is_complete

    @property
    def is_cut_off(self) -> bool:
        """Whether the content may be out of date, because a partition is or was unreachable or lags, or the mirror is
        closed.
        """
        return self._inner.is_cut_off

    @property
    def error(self) -> KvError | None:
        """Why the watch has failed, until another one has loaded the keys."""
        return self._inner.error

    def __getitem__(self, key: Key) -> V:
        return self._inner.__getitem__(key)

    def __contains__(self, key: Any) -> bool:
        return self._inner.__contains__(key)

    def __len__(self) -> int:
        return self._inner.__len__()

    def __iter__(self) -> Iterator[bytes]:
        return self._inner.__iter__()

    def copy(self) -> dict[bytes, V]:
        """Return the present content. Unlike `dict(mirror)`, this cannot fail because a key vanishes meanwhile."""
        return self._inner.copy()

    def items(self) -> ItemsView[bytes, V]:
        """Return the present keys with their values."""
        return self._inner.items()

    def values(self) -> ValuesView[V]:
        """Return the present values."""
        return self._inner.values()

    def changes(self, *, timeout: Duration | None = None) -> Iterator[Change[V]]:
        """Return each change since the keys were first loaded, once, until the mirror is closed.

        A write of the same value is no change. If hundreds of changes are unread, those of one key are combined. Raises
        DeadlineExceeded after `timeout` seconds without a change. If a key gets siblings or an unreadable value, this
        raises the error of `get` in place of that change. Call it again for the later changes.
        """
        while (change := self._thread.run(self._inner._next_change(timeout))) is not None:
            yield change

    def __enter__(self) -> Self:
        self._thread.run(self._inner.begin_early())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop following the keys. Reads raise InvalidRequest from now on, so call `copy` first to keep them."""
        return close_mirror(self._inner, self._thread)
