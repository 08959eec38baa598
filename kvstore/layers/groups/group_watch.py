"""AsyncGroupWatch: a watch whose partitions are shared by a group of consumers, for asyncio.

`group_leases.py` assigns the partitions to the consumers, and stores their positions. `group_subscription.py` ensures
that they watch the same keys, and `group_progress.py` says how much of the feed they still need. `begin` joins the
group, and a heartbeat then repeats `_renew`, which adds partitions to the watch (`watch.py`) and removes them.

With `snapshot=True`, each partition has a snapshot of its own. Its last handled key is stored with the position, so the
next owner continues it. A consumer scans one partition at a time.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from types import TracebackType
from typing import Any, ClassVar, Final

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.arguments.options import Options
from kvstore.client.basics.callers import open_scopes
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.renewal import TIMER_S_MIN, Heartbeat
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.client.rpc.read_requests import FeedPage
from kvstore.client.rpc.scan import ScanCursor
from kvstore.client.transactions.scopes import check_plain_call
from kvstore.client.values.results import Event, EventKind
from kvstore.core.errors import ClientClosed, FeedCompacted, InvalidRequest, KvError, WrongPartition
from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import ByPartition, Cursor, Positions, Source, by_partition
from kvstore.data_model.watch_groups import Subscription
from kvstore.layers.groups.group_leases import (
    READ_UNTIL,
    SCANNED,
    PartitionAssignment,
    check_group_name,
    create_state_keyspace,
    group_rows,
    hold_feed,
    keyspace_ids,
)
from kvstore.layers.groups.group_progress import GroupProgress
from kvstore.layers.groups.group_subscription import subscribe

NOTICES: Final = (EventKind.PROGRESS, EventKind.LAGGING, EventKind.COMPACTED)
"""The kinds of events without a key."""

log = logging.getLogger("kvstore.client")


class AsyncGroupWatch[V](AsyncWatch[V]):
    """A watch as a member of a consumer group. Created by `watch(group=…)` and used as a context manager.

        async with db.watch(prefix="mail:", group="mailer") as events:
            async for event in events:
                await send(event.value)

    Each partition is assigned to one consumer at a time, and the cluster stores its position. An event counts as
    handled when the next one is requested, or after `confirm`. The end of the block confirms nothing. If a consumer
    fails, others take over its partitions after about ten seconds. They receive unhandled events again, and possibly
    those handled in the last few seconds.

    The keyspace keeps the events that the group has not handled, up to its `feed_bytes_max`. If any are lost, also by a
    restore or a recovery, iterating raises FeedCompacted, unless the watch has `snapshot=True` or `skip_gaps=True`.
    """

    lease_s: ClassVar[float] = 10.0
    """Seconds after which the partitions of a failed consumer are assigned to others."""

    def __init__(self, *args: Any, group: str, skip_gaps: bool = False, **options: Any) -> None:
        super().__init__(*args, **options)
        check_group_name(group)
        self._group_name = group
        self._skips_gaps = skip_gaps
        self._gap: FeedCompacted | None = None
        """The error of a recovery or a restore that this consumer may not pass."""
        self._progress = GroupProgress()
        self._cluster_ms: Callable[[], int] = lambda: 0
        self._is_feed_held = False
        self._hold_lock = asyncio.Lock()
        self._last_handled: Event[V] | None = None
        """The last handled event; None: none since `_base_positions`."""
        self._unconfirmed: list[Event[V]] = []
        """The event or the batch that the application is working on."""
        self._restart_notice: tuple[Event[V], list[PartitionId]] | None = None
        """The last event about a recovery or a restore, and its partitions."""
        self._base_positions: Positions = {}
        """Positions up to which all changes are handled. Those of `_last_handled` take precedence."""
        self._scanned: dict[PartitionId, bytes] = {}
        """The last handled key of each owned partition whose snapshot is unfinished; empty before the first."""
        self._since_positions: ByPartition = {}
        self._consumer = f"{self._client ^ self._runtime.rng.getrandbits(64):016x}"
        self._assignment: PartitionAssignment | None = None
        self._heartbeat: Heartbeat | None = None
        self._renewal: asyncio.Task[None] | None = None
        """The latest renewal. A consumer that leaves waits for it: a cancelled write may still change its row."""
        self._lease_timer: asyncio.TimerHandle | None = None

    async def begin(self) -> None:
        """Join the group."""
        self._runtime.check_not_forked(self._client, "member of a group")
        if self._assignment is not None:
            return

        route = await self._first_route()
        claims = self._assign(route)
        await create_state_keyspace(self._runtime, self._view.deadline(None))

        try:
            while not await self._join(claims):
                await self._leave(claims)
                claims = self._assign(route.latest)
        except BaseException:
            # The call was cancelled, for example. With a release, other consumers need not wait for the lease.
            self._stop_renewing()
            self._runtime.tasks.start_cleanup(self._release(claims))
            raise

        self._assignment = claims
        self._keep_renewing(claims, self._runtime.clock())

    def _assign(self, route: Route) -> PartitionAssignment:
        """Begin to use a route, without any of its partitions. Return the assignment that will take them."""
        polls = self._polls_of(route, [])
        if self._since is not None:
            self._since_positions = by_partition(self._fitted(self._since, route).positions)

        self._route_found = route
        self._polls = polls
        self._cursor = Cursor(route.timeline, route.info.id, {})
        self._scanned.clear()
        self._progress = GroupProgress()
        self._stop_scan()

        claims = PartitionAssignment(
            self._group_state,
            route,
            self._runtime.clock,
            self._watched_partitions(route),
            self._consumer,
            self.lease_s,
            handled=self._positions_to_store,
            here=partial(self._start_position, polls),
            after_gap=partial(self._present_position, polls) if self._snapshot else polls.oldest_positions,
            wants_snapshot=self._snapshot,
        )
        self._cluster_ms = lambda: claims.cluster_ms
        return claims

    async def _join(self, claims: PartitionAssignment) -> bool:
        """Take the first partitions. Return False if they were split before their positions were known."""
        try:
            await self._renew(claims)
        except WrongPartition:
            if self._route_found.successor is None:
                raise
            return False
        return True

    async def _follow_split(self, polls: LongPolls) -> None:
        """Release the former partitions with their positions, and take part in the assignment of the new ones.

        The writes are left to tasks, because the caller may be cancelled.
        """
        assert self._assignment and self._renewal and self._heartbeat, "it has begun"
        if self._heartbeat.is_stopped:  # the consumer is leaving
            self.close()
        elif not self._renewal.done():
            await asyncio.wait([self._renewal])
        else:
            polls.close()
            self._heartbeat.stop()
            self._assignment.give_up()
            self._renewal = asyncio.create_task(self._leave(self._assignment))
            self._assignment = self._assign(self._route_found.latest)
            self._keep_renewing(self._assignment, renewed_at=-inf)

    async def _renew(self, claims: PartitionAssignment) -> None:
        """Write the leases in a task that outlives a cancellation. Report a recovery or a restore."""
        heartbeat = self._heartbeat
        self._renewal = asyncio.create_task(self._write_leases(claims, after=self._renewal))
        await asyncio.shield(asyncio.gather(self._renewal, return_exceptions=True))
        if heartbeat is not None and heartbeat.is_stopped:
            return

        self._drop_overdue(claims)
        if claims.restarted:
            self._report_restart(claims)

        self._renewal.result()  # raises the error of the renewal

    async def _write_leases(self, claims: PartitionAssignment, after: asyncio.Task[None] | None) -> None:
        if after is not None and not after.done():  # it releases the partitions from before a split
            await after
        subscription = Subscription(self._key_or_prefix, self._is_key, bool(self._expirations))
        await subscribe(self._group_state(keyspace_ids(self._route_found)[0]), self._group_name, subscription)
        await claims.renew(self._add_partitions, self._remove_partitions)

    def _drop_overdue(self, claims: PartitionAssignment) -> None:
        """Stop consuming partitions whose lease has ended, now and at the end of the next lease.

        This needs a timer of its own: a renewal without a response may take longer than the rest of a lease.
        """
        if self._lease_timer is not None:
            self._lease_timer.cancel()
        if overdue := claims.pop_overdue():
            self._remove_partitions(overdue)
        if (left_s := claims.seconds_until_overdue()) is not None:
            self._lease_timer = self._runtime.loop.call_later(max(left_s, TIMER_S_MIN), self._drop_overdue, claims)

    def _group_state(self, keyspace_id: int) -> AsyncDataSpace[bytes]:
        return group_rows(self._runtime, keyspace_id, self._group_name, Options())

    async def _start_position(self, polls: LongPolls, partition_id: PartitionId) -> Positions:
        """Return the start position of a partition that the group has never consumed."""
        async with self._hold_lock:  # one request serves all partitions of a renewal
            if not self._is_feed_held:
                await hold_feed(self._runtime, self._route_found, self._group_name, self._view.deadline(None))
                self._is_feed_held = True

        if self._since is not None:
            return self._since_positions.get(partition_id, {})
        return await self._present_position(polls, partition_id)

    async def _present_position(self, polls: LongPolls, partition_id: PartitionId) -> Positions:
        read_until = {(partition_id, READ_UNTIL): b"%d" % self._cluster_ms()}
        snapshot = {(partition_id, SCANNED): b""} if self._snapshot else {}
        return await polls.current_positions(partition_id) | read_until | snapshot

    def _keep_renewing(self, claims: PartitionAssignment, renewed_at: float) -> None:
        """Renew without a common deadline: each partition has its own, and is claimed again after an outage."""
        self._heartbeat = Heartbeat(
            Foundation(self._view), self.lease_s, lambda _: self._renew(claims), self._on_renewal_end
        )
        self._heartbeat.start(renewed_at)

    def _on_renewal_end(self, error: KvError) -> None:
        assert self._polls is not None and self._renewal is not None, "it has begun"
        if isinstance(error, ClientClosed):
            self._stop_renewing()
            self._renewal.cancel()
        elif "consumer_group" in error.facts:  # the group has another subscription
            self._polls.fail(error)
        else:  # the keyspace with the positions was dropped
            self._polls.fail(type(error)(f"the group {self._group_name} has lost its positions: {error}"))

    def _stop_renewing(self) -> None:
        if self._heartbeat is not None:
            self._heartbeat.stop()
        if self._lease_timer is not None:
            self._lease_timer.cancel()

    # --- assigned partitions ------------------------------------------------------------------------------------------

    def _add_partitions(self, taken: ByPartition) -> None:
        assert self._polls is not None and self._cursor is not None, "it has begun"
        owned = {source[0] for source in self._polls.sources}
        positions = _merged(taken.values())
        self._scanned |= {
            partition_id: positions.pop((partition_id, SCANNED))
            for partition_id in taken
            if (partition_id, SCANNED) in positions
        }

        for partition_id in taken:
            self._progress.add(partition_id, int(positions.pop((partition_id, READ_UNTIL), 0)), self._cluster_ms())

        handled = (each for partition_id, each in self._handled_positions().items() if partition_id in owned)
        self._base_positions = _merged(handled) | positions
        self._last_handled = None

        self._cursor = self._cursor._replace(positions=self._cursor.positions | positions)
        for partition_id in taken:
            self._polls.add_partition(partition_id)
        self._update_snapshot()

    def _remove_partitions(self, partition_ids: set[PartitionId]) -> None:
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
        if self._gap is not None:
            raise self._gap
        if self._is_all_handled:  # the cursor may be far ahead of the last event
            self._base_positions = cursor.positions
            self._last_handled = None
            self._progress.on_all_handled(polls.sources_of)
        await super()._queue_changes(polls, cursor)

    def _events_of(self, polls: LongPolls, cursor: Cursor, source: Source, page: FeedPage) -> list[Event[V]]:
        events = super()._events_of(polls, cursor, source, page)
        self._progress.on_response(source, self._cluster_ms(), is_at_end=not page.behind_s)
        return events

    @property
    def _is_all_handled(self) -> bool:
        return not (self._events or self._unconfirmed)

    def _handled_positions(self) -> ByPartition:
        """Return the handled positions of the owned partitions."""
        assert self._polls is not None and self._cursor is not None, "it has begun"
        handled = self._base_positions
        if self._is_all_handled:
            handled = self._cursor.positions
        elif self._last_handled is not None and self._last_handled.place is not None:
            return by_partition(handled) | by_partition(self._last_handled.place().positions)
        return by_partition(handled)

    async def _restart(self, polls: LongPolls, error: FeedCompacted) -> None:
        """Report the lost changes of a partition with a COMPACTED event, and continue. Raises FeedCompacted.

        With `skip_gaps=True`, it continues at its oldest kept change. With `snapshot=True`, it continues at the
        present, and its keys follow again: the kept changes could have more gaps, each with a snapshot.
        """
        assert self._cursor is not None, "it has begun"
        if not self._passes_gaps:
            raise self._gap_error(str(error.__cause__)) from error.__cause__

        partition_id = PartitionId(error.facts["group"])
        if self._snapshot:
            oldest = await polls.fetch_positions(polls.sources_of(partition_id))
        elif "after_expirations" in error.facts:
            oldest = {(partition_id, ""): error.facts["after_expirations"]}
        else:
            oldest = await polls.positions_after_gap(partition_id)
        if all(owned != partition_id for owned, _ in polls.sources):
            return  # the next owner reports the gap

        self._log_gap([partition_id], str(error.__cause__))
        polls.remove_partitions({partition_id})  # cancels the requests from other positions
        polls.add_partition(partition_id)
        others = {source: at for source, at in self._cursor.positions.items() if source[0] != partition_id}
        self._cursor = self._cursor._replace(positions=others | oldest)
        if self._snapshot:
            self._stop_scan()
            self._scanned[partition_id] = b""
            self._update_snapshot()

        cursor = self._cursor
        self._events.append(Event(EventKind.COMPACTED, place=lambda: cursor))

    def _report_restart(self, claims: PartitionAssignment) -> None:
        """Report the gap of a recovery or a restore. Without a way to pass it, the watch ends."""
        assert self._polls is not None and self._cursor is not None, "it has begun"
        if any(gap.follows_restore for gap in claims.unreported.values()):
            reason = "the keyspace was replaced, which may have undone writes"
        else:
            reason = "the cluster was recovered, which may have undone writes"

        if self._passes_gaps:
            self._log_gap(claims.restarted, reason)
            cursor = self._cursor
            self._events.append(Event(EventKind.COMPACTED, place=lambda: cursor))
            self._restart_notice = self._events[-1], list(claims.unreported)
        else:
            self._gap = self._gap_error(reason)
            self._polls.fail(self._gap)
        claims.restarted.clear()

    @property
    def _passes_gaps(self) -> bool:
        return self._snapshot or self._skips_gaps

    def _gap_error(self, reason: str) -> FeedCompacted:
        gap = f"the group {self._group_name} has missed events of keyspace {self._view.keyspace!r} ({reason})"
        return FeedCompacted(
            f"{gap}: watch with snapshot=True to rebuild from the present keys, or with skip_gaps=True to continue "
            "without those events",
            consumer_group=self._group_name,
            gap=gap,
        )

    def _log_gap(self, partition_ids: Iterable[PartitionId], reason: str) -> None:
        log.warning(
            "the group %s may have missed events of keyspace %s (partition ids %s), and continues with %s: %s",
            self._group_name,
            self._view.keyspace,
            sorted(partition_ids),
            "a snapshot" if self._snapshot else "the oldest that are kept",
            reason,
        )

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

        if self._cursor is not cursor:  # a renewal has changed the partitions
            scan.close()
        elif rows:
            self._scan = scan
            for row in rows:
                self._queue_row(row, lambda: cursor)
        else:
            del self._scanned[partition_id]
            self._update_snapshot()

    def _positions_to_store(self) -> ByPartition:
        assert self._polls is not None, "it has begun"
        if self._is_all_handled:
            self._progress.on_all_handled(self._polls.sources_of)

        handled = self._handled_positions()
        for partition_id, key in self._scanned.items():
            handled.setdefault(partition_id, {})[partition_id, SCANNED] = key
        for partition_id, handled_ms in self._progress.handled_ms().items():
            handled.setdefault(partition_id, {})[partition_id, READ_UNTIL] = b"%d" % handled_ms
        return handled

    # --- iteration ----------------------------------------------------------------------------------------------------

    def pop_event(self) -> Event[V] | None:
        """Return the next event and mark the previous one as handled."""
        self._mark_handled()
        if (event := super().pop_event()) is not None:
            self._unconfirmed = [event]
        return event

    async def _next_batch(self, size: int) -> list[Event[V]]:
        batch = await super()._next_batch(size)
        self._unconfirmed = batch.copy()  # the application may empty its list
        return batch

    async def confirm(self) -> None:
        self._runtime.check_loop()
        if self._heartbeat is None or self._heartbeat.is_stopped:
            raise InvalidRequest("this consumer is not in its group; nothing was confirmed: confirm inside the block")
        self._mark_handled()

    @property
    def _has_unconfirmed_keys(self) -> bool:
        return any(event.kind not in NOTICES for event in self._unconfirmed)

    def _mark_handled(self) -> None:
        """Record that the application is done with the event or the batch that it got last."""
        if open_scopes.get() and self._has_unconfirmed_keys:  # a rollback would undo its work, but not this
            check_plain_call(self._view, "events.confirm() after the transaction, and take events only outside one")

        for event in self._unconfirmed:
            self._last_handled = event
            if (event.raw or event).kind == EventKind.SNAPSHOT:
                key = self._view.prefix + event.key
                if (partition_id := self._route_found.partition_id_of(key)) in self._scanned:
                    self._scanned[partition_id] = key
            if self._restart_notice is not None and event is self._restart_notice[0] and self._assignment is not None:
                for partition_id in self._restart_notice[1]:
                    self._assignment.unreported.pop(partition_id, None)
        self._unconfirmed = []

    async def __anext__(self) -> Event[V]:
        if self._assignment is None:
            raise InvalidRequest("a group watch must be used as a context manager: `with db.watch(group=…) as events`")
        await asyncio.sleep(0)  # else queued events and a handler that never awaits would keep the leases from renewal
        return await super().__anext__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the group. Errors are ignored: then others take over after the lease."""
        if self._client != self._runtime.operation_ids.client:
            return  # the parent of this process is still a member

        # A program that takes one event and leaves would otherwise get that event at every start, without a sign.
        if kind is None and self._has_unconfirmed_keys:
            log.warning(
                "the group %s will get its last event or batch again; if that was handled, call events.confirm() "
                "before the block ends",
                self._group_name,
            )

        self._stop_renewing()
        if self._assignment is not None:
            leaving = self._runtime.tasks.start_cleanup(self._release(self._assignment))
            await asyncio.shield(leaving)
        else:
            self.close()

    async def _release(self, claims: PartitionAssignment) -> None:
        try:
            if self._renewal is not None:
                await asyncio.gather(self._renewal, return_exceptions=True)
            await self._leave(claims)
        finally:
            self.close()

    async def _leave(self, claims: PartitionAssignment) -> None:
        try:
            await claims.release()
        except KvError as failed:
            log.debug("the group %s could not be left: %s", self._group_name, failed)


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
