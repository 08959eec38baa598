"""Generated from kvstore/client/api/split_admin.py by tools/regenerate.py: do not edit."""

from collections.abc import Iterator

from kvstore.client.api.split_admin import (
    AsyncSplitAdmin,
)
from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle
from kvstore.partitioning.split import SplitPlan, SplitProgress, SplitView


class SplitAdmin(Handle):
    """The steps of `alter_keyspace(name, partitions=N)`, for programs that show them. `db.splits` returns it.

        print((db.splits.plan("carts", 8)).refusals)
        started = db.splits.start("carts", 8)
        for progress in db.splits.follow(started):
            print(progress.rows_copied, "of", progress.rows_total)

    The cluster runs one split at a time. Methods may be repeated. They raise Unavailable while the metadata group
    has no majority.
    """

    _inner: AsyncSplitAdmin

    def plan(
        self, name: str, partitions: int, *, hash_tags: bool | None = None, timeout: Duration | None = None
    ) -> SplitPlan:
        """Return what `start` would do, and why it would be refused now. Changes nothing.

        Raises UnknownKeyspace, or InvalidRequest if the keyspace can never have that many partitions.
        """
        return self._thread.run(self._inner.plan(name, partitions, hash_tags=hash_tags, timeout=timeout))

    def start(
        self, name: str, partitions: int, *, hash_tags: bool | None = None, timeout: Duration | None = None
    ) -> SplitProgress | None:
        """Start a split unless the same one is running, and return it; None if the keyspace has that many partitions.

        The arguments are those of `alter_keyspace`. Raises InvalidRequest with the reasons of a refusal.
        """
        return self._thread.run(self._inner.start(name, partitions, hash_tags=hash_tags, timeout=timeout))

    def follow(self, progress: SplitProgress | None, *, timeout: Duration | None = None) -> Iterator[SplitProgress]:
        """Yield the progress of a split four times a second until its switch; without `timeout`, for any time.

        Raises SplitCancelled with the reason, or ChangeIncomplete at the timeout. Then the split continues.
        """
        ends_at = self._inner._end_of(timeout)
        while progress is not None:
            yield progress
            progress = self._thread.run(self._inner._poll(progress, ends_at))

    def show(self, name: str = "", *, timeout: Duration | None = None) -> SplitView:
        """Return the `running` split of the cluster and the `last` one; with `name`, only those of that keyspace."""
        return self._thread.run(self._inner.show(name, timeout=timeout))

    def cancel(self, name: str, *, timeout: Duration | None = None) -> bool:
        """Cancel the split of a keyspace, which then stays as it was.

        Returns False if none is running, or if its switch came first. Raises UnknownKeyspace.
        """
        return self._thread.run(self._inner.cancel(name, timeout=timeout))
