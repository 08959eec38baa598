"""PartitionWatch: a watch of some partitions, which knows how far the application has handled each.

A layer derives its own watch from it, and decides which partitions it reads, where they begin, and what follows a gap
or a split. It uses and overrides only the public members.

With `snapshot=True`, each partition has a snapshot of its own. Its last handled key is part of the checkpoint, so
another watch can continue it. A watch scans one partition at a time.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from kvstore.client.aio.view import view_of
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.basics.callers import open_scopes
from kvstore.client.foundation.feed_progress import FeedProgress
from kvstore.client.foundation.feeds import Feed, NodePositions, WatchedKeys, by_node, by_source
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.client.rpc.read_requests import FeedPage
from kvstore.client.rpc.scan import ScanCursor
from kvstore.client.transactions.scopes import check_plain_call
from kvstore.client.values.results import Event, EventKind
from kvstore.core.errors import FeedCompacted, KvError
from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import ByPartition, Cursor, Positions, Source, by_partition

NOTICES: Final = (EventKind.PROGRESS, EventKind.LAGGING, EventKind.COMPACTED)
"""The kinds of events without a key."""


class Checkpoint(NamedTuple):
    """How far the events of one partition are handled."""

    positions: NodePositions
    scanned: bytes | None = None
    """The last handled key of an unfinished snapshot; empty before the first."""
    read_until_ms: int = 0
    """The changes that were logged before this time of the cluster are handled; 0: unknown."""


type Checkpoints = Mapping[PartitionId, Checkpoint]


class PartitionWatch[V](AsyncWatch[V], ABC):
    """Takes the arguments of `AsyncWatch`. An event counts as handled when the next one is requested."""

    def __init__(self, base: Foundation[V], *args: Any, **options: Any) -> None:
        super().__init__(view_of(base).with_codec(base.codec), *args, **options)
        self.watched_keys = WatchedKeys(self._key_or_prefix, self._is_key)
        self._error: KvError | None = None
        self._progress = FeedProgress()
        self._last_handled: Event[V] | None = None
        """The last handled event; None: none since `_base_positions`."""
        self._unconfirmed: list[Event[V]] = []
        """The event or the batch that the application is working on."""
        self._gap_notice: tuple[Event[V], Callable[[], None]] | None = None
        """The last event of `report_gap`, and what to call when it is handled."""
        self._base_positions: Positions = {}
        """Positions up to which all changes are handled. Those of `_last_handled` take precedence."""
        self._scanned: dict[PartitionId, bytes] = {}
        """The last handled key of each partition whose snapshot is unfinished; empty before the first."""
        self._since_positions: ByPartition = {}

    # --- what the layer decides ---------------------------------------------------------------------------------------

    @abstractmethod
    async def begin(self) -> None:
        """Call `open_feed` the first time. It is also called before each wait for an event."""

    @abstractmethod
    async def on_split(self) -> None:
        """All changes that have arrived from before a split were returned. It is repeated until `open_latest_feed`."""

    @abstractmethod
    async def on_gap(self, error: FeedCompacted) -> None:
        """A partition has lost changes. Raise an error, or call `pass_gap`."""

    @abstractmethod
    def cluster_ms(self) -> int:
        """Return a recent time by the clock of the cluster. It may be outdated, but never ahead."""

    async def _follow_split(self, polls: LongPolls) -> None:
        await self.on_split()

    async def _restart(self, polls: LongPolls, error: FeedCompacted) -> None:
        await self.on_gap(error)

    # --- the feed -----------------------------------------------------------------------------------------------------

    async def open_feed(self) -> Feed:
        """Begin without any partition. Raises the errors of reads, and those of a wrong `since`."""
        return self._open(await self._first_route())

    def open_latest_feed(self) -> Feed:
        """Begin again after a split, without any partition. The former checkpoints are lost."""
        return self._open(self._route_found.latest)

    def _open(self, route: Route) -> Feed:
        polls = self._polls_of(route, [])
        if self._since is not None:
            self._since_positions = by_partition(self._fitted(self._since, route).positions)

        self._route_found = route
        self._polls = polls
        self._cursor = Cursor(route.timeline, route.info.id, {})
        self._scanned.clear()
        self._progress = FeedProgress()
        self._stop_scan()
        return Feed(self._runtime, route)

    @property
    def _open_polls(self) -> LongPolls:
        assert self._polls is not None, "it has begun"
        return self._polls

    def cancel_requests(self) -> None:
        """Cancel the pending requests for changes. The checkpoints stay."""
        self._open_polls.close()

    def fail(self, error: KvError) -> None:
        """Raise an error in place of all further changes, also after a split. The first such error stays."""
        self._error = self._error or error
        self._open_polls.fail(error)

    # --- where a partition can begin ----------------------------------------------------------------------------------

    async def first_checkpoint(self, partition_id: PartitionId) -> Checkpoint:
        """Return where a plain watch with the same arguments would begin."""
        if self._since is not None:
            return Checkpoint(by_node(self._since_positions.get(partition_id, {})))
        return await self.present_checkpoint(partition_id)

    async def present_checkpoint(self, partition_id: PartitionId) -> Checkpoint:
        """Return the end of the feed. With `snapshot=True`, a snapshot begins there."""
        asked_ms = self.cluster_ms()
        positions = await self._open_polls.current_positions(partition_id)
        return Checkpoint(by_node(positions), b"" if self._snapshot else None, asked_ms)

    async def oldest_checkpoint(self, partition_id: PartitionId) -> Checkpoint:
        return Checkpoint(by_node(await self._open_polls.oldest_positions(partition_id)))

    # --- partitions ---------------------------------------------------------------------------------------------------

    def add_partitions(self, added: Checkpoints) -> None:
        assert self._polls is not None and self._cursor is not None, "it has begun"
        positions: Positions = {}
        for partition_id, checkpoint in added.items():
            positions |= by_source(partition_id, checkpoint.positions)
            self._progress.add(partition_id, checkpoint.read_until_ms, self.cluster_ms())
            if checkpoint.scanned is not None:
                self._scanned[partition_id] = checkpoint.scanned

        # The last handled event may have outdated positions of these partitions, from before their removal.
        present = {source[0] for source in self._polls.sources}
        handled = (each for partition_id, each in self._handled_positions().items() if partition_id in present)
        self._base_positions = _merged(handled) | positions
        self._last_handled = None

        self._cursor = self._cursor._replace(positions=self._cursor.positions | positions)
        for partition_id in added:
            self._polls.add_partition(partition_id)
        self._update_snapshot()

    def remove_partitions(self, partition_ids: set[PartitionId]) -> None:
        """Stop reading partitions, and drop their queued events."""
        assert self._polls is not None and self._cursor is not None, "it has begun"
        self._polls.remove_partitions(partition_ids)
        self._progress.remove(partition_ids)
        left = {source: at for source, at in self._cursor.positions.items() if source[0] not in partition_ids}
        self._cursor = self._cursor._replace(positions=left)

        partition_id_of = self._route_found.partition_id_of
        kept = [
            each
            for each in self._events
            if each.kind in NOTICES or partition_id_of(self._view.prefix + each.key) not in partition_ids
        ]
        self._events.clear()
        self._events.extend(kept)

        self._merged_feeds.forget(partition_ids, partition_id_of)
        self._scanned = {
            partition_id: key for partition_id, key in self._scanned.items() if partition_id not in partition_ids
        }
        self._update_snapshot()

    async def _queue_changes(self, polls: LongPolls, cursor: Cursor) -> None:
        if self._error is not None:
            raise self._error
        if self._is_all_handled:  # the cursor may be far ahead of the last event
            self._base_positions = cursor.positions
            self._last_handled = None
            self._progress.on_all_handled(polls.sources_of)
        await super()._queue_changes(polls, cursor)

    def _events_of(self, polls: LongPolls, cursor: Cursor, source: Source, page: FeedPage) -> list[Event[V]]:
        events = super()._events_of(polls, cursor, source, page)
        self._progress.on_response(source, self.cluster_ms(), is_at_end=not page.behind_s)
        return events

    # --- gaps ---------------------------------------------------------------------------------------------------------

    async def pass_gap(self, error: FeedCompacted) -> PartitionId | None:
        """Continue after the gap of `on_gap`, with a COMPACTED event. Return its partition; None if that was removed.

        The partition continues at its oldest kept change. With `snapshot=True`, it continues at the present, and its
        keys follow again: the kept changes could have more gaps, each with a snapshot.
        """
        assert self._cursor is not None, "it has begun"
        polls = self._open_polls
        partition_id = PartitionId(error.facts["group"])
        if self._snapshot:
            oldest = await polls.fetch_positions(polls.sources_of(partition_id))
        elif "after_expirations" in error.facts:
            oldest = {(partition_id, ""): error.facts["after_expirations"]}
        else:
            oldest = await polls.positions_after_gap(partition_id)
        if all(owned != partition_id for owned, _ in polls.sources):
            return None

        polls.remove_partitions({partition_id})  # cancels the requests from other positions
        polls.add_partition(partition_id)
        others = {source: at for source, at in self._cursor.positions.items() if source[0] != partition_id}
        self._cursor = self._cursor._replace(positions=others | oldest)
        if self._snapshot:
            self._stop_scan()
            self._scanned[partition_id] = b""
            self._update_snapshot()

        self._queue_gap_event()
        return partition_id

    def report_gap(self, on_handled: Callable[[], None]) -> None:
        """Queue a COMPACTED event for a gap that the layer has found. Only the latest `on_handled` is called."""
        self._gap_notice = self._queue_gap_event(), on_handled

    def _queue_gap_event(self) -> Event[V]:
        assert self._cursor is not None, "it has begun"
        cursor = self._cursor
        self._events.append(Event(EventKind.COMPACTED, place=lambda: cursor))
        return self._events[-1]

    # --- snapshot -----------------------------------------------------------------------------------------------------

    def _update_snapshot(self) -> None:
        """End the running scan after a change of the unfinished snapshots, and show in the cursor if any is left."""
        assert self._cursor is not None, "it has begun"
        self._cursor = self._cursor._replace(scanned=b"" if self._scanned else None)
        self._scan = None
        if not self._scanned:
            self._changed_keys.clear()

    async def _queue_rows(self, cursor: Cursor) -> None:
        """Queue the next keys of one partition. All earlier events are handled."""
        partition_id, scanned = next(iter(self._scanned.items()))
        scan = self._scan or self._begin_scan(cursor._replace(scanned=scanned), partial(_PartitionScan, partition_id))
        self._scan = None  # an interrupted scan is restarted from the last key
        rows = await scan.chunk()

        if self._cursor is not cursor:  # partitions were added or removed meanwhile
            scan.close()
        elif rows:
            self._scan = scan
            for row in rows:
                self._queue_row(row, lambda: cursor)
        else:
            del self._scanned[partition_id]
            self._update_snapshot()

    # --- handled events -----------------------------------------------------------------------------------------------

    def checkpoints(self) -> Checkpoints:
        """Return how far each partition is handled."""
        if self._is_all_handled:
            self._progress.on_all_handled(self._open_polls.sources_of)

        positions = self._handled_positions()
        handled_ms = self._progress.handled_ms()
        return {
            each: Checkpoint(by_node(positions.get(each, {})), self._scanned.get(each), handled_ms.get(each, 0))
            for each in positions | handled_ms
        }

    @property
    def _is_all_handled(self) -> bool:
        return not (self._events or self._unconfirmed)

    def _handled_positions(self) -> ByPartition:
        assert self._cursor is not None, "it has begun"
        handled = self._base_positions
        if self._is_all_handled:
            handled = self._cursor.positions
        elif self._last_handled is not None and self._last_handled.place is not None:
            return by_partition(handled) | by_partition(self._last_handled.place().positions)
        return by_partition(handled)

    def pop_event(self) -> Event[V] | None:
        """Return the next event and mark the previous one as handled."""
        self.mark_handled()
        if (event := super().pop_event()) is not None:
            self._unconfirmed = [event]
        return event

    async def _next_batch(self, size: int) -> list[Event[V]]:
        batch = await super()._next_batch(size)
        self._unconfirmed = batch.copy()  # the application may empty its list
        return batch

    @property
    def has_unconfirmed_keys(self) -> bool:
        return any(event.kind not in NOTICES for event in self._unconfirmed)

    def mark_handled(self) -> None:
        """Record that the application is done with the event or the batch that it got last."""
        if open_scopes.get() and self.has_unconfirmed_keys:  # a rollback would undo its work, but not this
            check_plain_call(self._view, "events.confirm() after the transaction, and take events only outside one")

        for event in self._unconfirmed:
            self._last_handled = event
            if (event.raw or event).kind == EventKind.SNAPSHOT:
                key = self._view.prefix + event.key
                if (partition_id := self._route_found.partition_id_of(key)) in self._scanned:
                    self._scanned[partition_id] = key
            if self._gap_notice is not None and event is self._gap_notice[0]:
                _, on_handled = self._gap_notice
                on_handled()
        self._unconfirmed = []


class _PartitionScan(ScanCursor):
    """A scan of one partition, or of those that have its keys after a split."""

    may_begin_merged = False

    def __init__(self, partition_id: PartitionId, *args: Any) -> None:
        super().__init__(*args)
        self._partition_id = partition_id

    def _partition_ids(self) -> list[PartitionId]:
        return [
            each
            for each in self._partitions_in_range
            if self._partition_id in (each, *self.route.former_partition_ids(each))
        ]


def _merged(positions: Iterable[Positions]) -> Positions:
    return {source: position for each in positions for source, position in each.items()}
