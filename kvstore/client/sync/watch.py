"""Generated from kvstore/client/aio/watch.py by tools/regenerate.py: do not edit."""

from collections.abc import Iterator
from types import TracebackType
from typing import Self

from kvstore.client.aio.watch import (
    AsyncWatch,
)
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.values.results import Event


class Watch[V](Handle):
    """A stream of changes. Created by `watch()` and used as a context manager.

        with db.watch(prefix="user:") as events:
            for event in events:
                print(event.kind, event.key, event.value)
                remember(event.cursor)

    It returns all changes that are made after it has begun. With the blocking client it begins in `watch()`. With
    asyncio that call cannot wait, so it begins when the block is entered. A watch without a block must be iterated at
    once. After any other `await` it raises InvalidRequest, because it would lack the changes since `watch()`.

    The changes of a partition are in the order of the writes; there is no order between partitions. The watch continues
    when nodes fail or return. A watch that starts from a cursor returns each later change at least once. The stream
    does not end: leave the loop, or call `close`.
    """

    _inner: AsyncWatch[V]

    @property
    def cursor(self) -> str:
        """The position after the last event, to continue with `watch(…, since=cursor)`. It also advances while there
        are no changes.

        Empty before the watch has begun.
        """
        return self._inner.cursor

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event[V]:
        event = self._inner.pop_event()
        while event is None:
            if not self._thread.run(self._inner.wait_for_event()):
                raise StopIteration
            event = self._inner.pop_event()
        return event

    def batches(self, size: int) -> Iterator[list[Event[V]]]:
        """Yield lists of up to `size` events. It waits for the first event of a list, and adds those that have arrived.

            for batch in events.batches(100):
                refresh({event.key for event in batch if event.key})

        In a consumer group, a list counts as handled when the next one is requested, or after `confirm`. A list may
        end within a transaction, which `Event.more` shows.
        """
        while batch := self._thread.run(self._inner._next_batch(size)):
            yield batch

    def confirm(self) -> None:
        """Tell the consumer group that the last event or batch is handled. Requesting the next one does that, too.

            for event in events:
                send(event.value)
                if is_stopped():
                    events.confirm()
                    break

        Without it, the group gets that event or batch again, because a block may end before it has handled what it got.
        The position is stored within seconds, and at the end of the block. Raises InvalidRequest without a group,
        outside the block, and inside a transaction, whose rollback could not undo it.
        """
        self._thread.run(self._inner.confirm())

    def __enter__(self) -> Self:
        self._thread.run(self._inner.begin())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop the watch. `cursor` keeps its value. The loop ends after the events that have arrived."""
        self._thread.post(self._inner.close)
