"""Reads whole keyspaces at one instant, however long that takes and however often their keys are written.

A read as of an instant (`partitions.py`) fails once the history has dropped that instant, which takes a minute, or a
few writes of one key. So, like a backup, `open_snapshots` chooses the instant last:

1. It notes the positions of the change feeds, and from then on collects the keys that change (`changed_keys.py`).
2. It copies all rows as they are, into a temporary file (`copied_rows.py`).
3. If no key has changed since it was copied, the copy is the present state. Otherwise it copies those keys again.
4. It fixes an instant, and reads as of it the few keys that have changed during step 3. If the history does not last
   even for those, it continues with step 3.

A backup applies the log to its pages instead, but the log needs the right `admin`. These steps need only `read`.
"""

from asyncio import gather
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from operator import attrgetter
from typing import Final, cast

from kvstore.client.aio.view import view_of
from kvstore.client.routes.routing import Route
from kvstore.client.snapshots.changed_keys import ChangedKeys
from kvstore.client.snapshots.copied_rows import CopiedRows, KeyAndRow
from kvstore.client.snapshots.partitions import LogPositions, plan_read, read_chunks, read_records
from kvstore.client.sync.space import Space
from kvstore.client.values.records import Record
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.clocks.versions import Version
from kvstore.core.errors import FeedCompacted, HistoryGone, Unavailable

POLL_S: Final = 0.1
"""Time between two reads of the feeds, which keep only the latest changes."""
POLLED_PARTITIONS_PER_S: Final = 250
"""The feeds of more partitions are read less often, because each takes its own requests."""
INSTANTS_MAX: Final = 20
ATTEMPTS_MAX: Final = 3
"""How often the copy is begun, if the feeds lose changes."""


@contextmanager
def open_snapshots(
    spaces: Sequence[Space[bytes]], prefix: bytes, *, may_be_stale: bool = False
) -> Iterator[list[Iterator[Record[bytes]]]]:
    """Return the records of each space that have a prefix. Raises the errors of scans, and OSError.

    All keyspaces in leader mode show the same instant, unless they have their own `as_of`. The others are read as they
    are, and so is every keyspace with `may_be_stale`, which needs no leader.
    """
    with closing(CopiedRows()) as rows:
        copied = {
            number: space.with_options(consistency="linearizable")
            for number, space in enumerate(spaces)
            if not (may_be_stale or view_of(space).options.snapshot or space.info().is_leaderless)
        }
        if copied:
            _copy_at_one_instant(copied, prefix, rows)

        yield [
            _records_of(space, rows.read(number))
            if number in copied
            else read_records(space, prefix, None if view_of(space).options.snapshot else False)
            for number, space in enumerate(spaces)
        ]


def _records_of(space: Space[bytes], rows: Iterator[KeyAndRow]) -> Iterator[Record[bytes]]:
    view = view_of(space)

    async def find_route() -> Route:
        return await view.route(view.deadline(None))

    route = space._thread.run(find_route())
    return (view.record(route, key, row) for key, row in rows)


def _copy_at_one_instant(spaces: dict[int, Space[bytes]], prefix: bytes, rows: CopiedRows) -> None:
    for attempt in range(1, ATTEMPTS_MAX + 1):
        try:
            _Copy(spaces, prefix, rows).run()
            return
        except FeedCompacted as error:
            if attempt == ATTEMPTS_MAX:
                raise Unavailable(
                    f"the keys were read {attempt} times, but each time the nodes dropped changes before they were "
                    "read. Try again when there are fewer writes, or give the keyspace a `feed_retention`"
                ) from error
            rows.clear()


class _Copy:
    """One attempt. It runs on the caller's thread, and reads the feeds between its other requests."""

    def __init__(self, spaces: dict[int, Space[bytes]], prefix: bytes, rows: CopiedRows) -> None:
        self._spaces = spaces
        self._prefix = prefix
        self._rows = rows
        self._feeds = {number: ChangedKeys(view_of(space), prefix) for number, space in spaces.items()}

        any_space = next(iter(spaces.values()))
        self._thread = any_space._thread
        self._runtime = view_of(any_space).runtime
        partitions = sum(space.info().partitions for space in spaces.values())
        self._poll_s = max(POLL_S, partitions / POLLED_PARTITIONS_PER_S)
        self._polled_at = self._runtime.clock()

    def run(self) -> None:
        """Raises FeedCompacted if changes were lost, and HistoryGone if no instant could be read."""
        self._for_each(lambda number: self._feeds[number].begin())
        for number, space in self._spaces.items():
            plan = self._thread.run(plan_read(view_of(space), self._prefix, snapshot=False))
            for _, chunk in read_chunks(space, plan):
                self._rows.store(number, cast(list[KeyAndRow], chunk))
                self._keep_up()

        for attempt in range(1, INSTANTS_MAX + 1):
            if self._is_unchanged():
                return
            self._read_changed(None)

            try:
                self._read_changed(self._fix_instant())
                return
            except HistoryGone as error:
                if isinstance(error, FeedCompacted) or attempt == INSTANTS_MAX:
                    raise

    def _is_unchanged(self) -> bool:
        """Return whether the copy has the present state. That needs no history, and no room on the nodes' disks."""
        self._catch_up()
        self._rows.mark_expired(wall_of(Timestamp(self._runtime.latest_timestamp)))
        return not self._rows.has_changed_keys

    def _fix_instant(self) -> Version:
        """Return the present instant, after marking all keys whose copies may differ from their state then."""
        plans = self._for_each(lambda number: plan_read(view_of(self._spaces[number]), self._prefix, snapshot=True))
        instant = max((plan.instant for plan in plans.values() if plan.instant), key=attrgetter("stamp"))

        if len(plans) > 1:  # a transaction may span keyspaces, so all get the latest instant
            views = {number: view_of(space.with_options(as_of=instant)) for number, space in self._spaces.items()}
            plans = self._for_each(lambda number: plan_read(views[number], self._prefix, snapshot=True))

        self._collect_changes({number: plan.positions for number, plan in plans.items()})
        self._rows.mark_expired(instant.wall)
        return instant

    def _read_changed(self, instant: Version | None) -> None:
        """Copy the marked keys again, as of an instant or as they are."""
        # An instant may lack changes that were collected already. So its keys stay marked, in case it fails.
        for number, keys in self._rows.changed_keys(unmarks=instant is None):
            view = view_of(self._spaces[number])
            own_keys = [key[len(view.prefix) :] for key in keys]
            _, _, found = self._thread.run(view.read_rows(own_keys, view.options.changed(as_of=instant), None))
            self._rows.store(number, cast(list[KeyAndRow], list(zip(keys, found, strict=True))))
            self._keep_up()

    def _keep_up(self) -> None:
        if self._runtime.clock() >= self._polled_at + self._poll_s:
            self._catch_up()

    def _catch_up(self) -> None:
        self._collect_changes(self._for_each(lambda number: self._feeds[number].ends()))

    def _collect_changes(self, ends: dict[int, LogPositions]) -> None:
        """Mark the keys of all changes up to these positions, and perhaps of some later ones."""
        for number, feed in self._feeds.items():
            while (changes := self._thread.run(feed.read_towards(ends[number]))) is not None:
                self._rows.mark_changed(number, changes)
        self._polled_at = self._runtime.clock()

    def _for_each[T](self, work: Callable[[int], Awaitable[T]]) -> dict[int, T]:
        """Do the same for all spaces at once, and return the results by their numbers."""

        async def together() -> list[T]:
            return await gather(*map(work, self._spaces))

        return dict(zip(self._spaces, self._thread.run(together()), strict=True))
