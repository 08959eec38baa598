"""Generated from kvstore/layers/groups/group_watch.py by tools/regenerate.py: do not edit."""

from contextlib import suppress
from types import TracebackType

from kvstore.client.sync.watch import Watch
from kvstore.client.values.results import Event
from kvstore.core.errors import ClientClosed
from kvstore.layers.groups.group_watch import AsyncGroupWatch


class GroupWatch[V](Watch[V]):
    """A watch as a member of a consumer group. Created by `watch(group=…)` and used as a context manager.

        with db.watch(prefix="mail:", group="mailer") as events:
            for event in events:
                send(event.value)

    Each partition is assigned to one consumer at a time, and the cluster stores its position. An event counts as
    handled when the next one is requested, or after `confirm`. The end of the block confirms nothing. If a consumer
    fails, others take over its partitions after about ten seconds. They receive unhandled events again, and possibly
    those handled in the last few seconds.

    The keyspace keeps the events that the group has not handled, up to its `feed_bytes_max`. If any are lost, also by a
    restore or a recovery, iterating raises FeedCompacted, unless the watch has `snapshot=True` or `skip_gaps=True`.
    """

    _inner: AsyncGroupWatch[V]

    def confirm(self) -> None:
        self._thread.run(self._inner.confirm())

    def __next__(self) -> Event[V]:
        try:
            return self._thread.run(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the group. Errors are ignored: then others take over after the lease."""
        with suppress(ClientClosed):
            self._thread.run(self._inner.__aexit__(kind, error, traceback))
