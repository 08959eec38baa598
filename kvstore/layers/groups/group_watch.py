"""AsyncGroupWatch: a watch whose partitions are shared by a group of consumers, for asyncio.

`group_leases.py` assigns the partitions to the consumers, and stores their checkpoints. `group_subscription.py` ensures
that they watch the same keys. `begin` joins the group, and a heartbeat then repeats `_renew`, which adds partitions to
the watch (`client/foundation/partition_watch.py`) and removes them.
"""

import asyncio
import logging
from collections.abc import Iterable
from functools import partial
from math import inf
from types import TracebackType
from typing import Any, ClassVar

from kvstore.client.foundation.feeds import Feed, Keyspaces
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.partition_watch import Checkpoint, PartitionWatch
from kvstore.client.foundation.renewal import TIMER_S_MIN, Heartbeat
from kvstore.client.values.results import Event
from kvstore.core.errors import ClientClosed, FeedCompacted, InvalidRequest, KvError, WrongPartition
from kvstore.core.ids import PartitionId
from kvstore.data_model.watch_groups import WATCH_GROUPS, Subscription
from kvstore.layers.groups.group_leases import PartitionAssignment
from kvstore.layers.groups.group_state import check_group_name, group_rows
from kvstore.layers.groups.group_subscription import subscribe

log = logging.getLogger("kvstore.client")


class AsyncGroupWatch[V](PartitionWatch[V]):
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

    def __init__(
        self,
        base: Foundation[V],
        *args: Any,
        group: str,
        skip_gaps: bool = False,
        snapshot: bool = False,
        expirations: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(base, *args, snapshot=snapshot, expirations=expirations, **options)
        check_group_name(group)
        self._base = base
        self._client_id = base.client_id
        self._group_name = group
        self._subscription = Subscription(*self.watched_keys, bool(expirations))
        self._wants_snapshot = snapshot
        self._skips_gaps = skip_gaps
        self._consumer = f"{base.client_id ^ base.rng.getrandbits(64):016x}"

        self._is_feed_held = False
        self._hold_lock = asyncio.Lock()
        self._assignment: PartitionAssignment | None = None
        """That of the latest feed. A split replaces it."""
        self._has_joined = False
        self._heartbeat: Heartbeat | None = None
        self._renewal: asyncio.Task[None] | None = None
        """The latest renewal. A consumer that leaves waits for it: a cancelled write may still change its row."""
        self._lease_timer: asyncio.TimerHandle | None = None

    async def begin(self) -> None:
        """Join the group."""
        self._base.check_not_forked(self._client_id, "member of a group")
        if self._has_joined:
            return

        claims = self._assign(await self.open_feed())
        await Keyspaces(self._base).create_if_absent(WATCH_GROUPS, self._base.deadline(None))

        try:
            while not await self._join(claims):
                await self._leave(claims)
                claims = self._assign(self.open_latest_feed())
        except BaseException:
            # The call was cancelled, for example. With a release, other consumers need not wait for the lease.
            self._stop_renewing()
            self._base.tasks.start_cleanup(self._release(claims))
            raise

        self._has_joined = True
        self._keep_renewing(claims, self._base.clock())

    def _assign(self, feed: Feed) -> PartitionAssignment:
        """Create the assignment that will take the partitions of a feed."""
        self._assignment = PartitionAssignment(
            partial(group_rows, self._base, self._group_name),
            feed,
            self._base.clock,
            feed.partitions_of(self.watched_keys),
            self._consumer,
            self.lease_s,
            handled=self.checkpoints,
            here=partial(self._start_of, feed),
            after_gap=self.present_checkpoint if self._wants_snapshot else self.oldest_checkpoint,
            wants_snapshot=self._wants_snapshot,
        )
        return self._assignment

    def cluster_ms(self) -> int:
        return 0 if self._assignment is None else self._assignment.cluster_ms

    async def _join(self, claims: PartitionAssignment) -> bool:
        """Take the first partitions. Return False if they were split before their positions were known."""
        try:
            await self._renew(claims)
        except WrongPartition:
            if not claims.feed.was_split:
                raise
            return False
        return True

    async def on_split(self) -> None:
        """Release the former partitions with their positions, and take part in the assignment of the new ones.

        The writes are left to tasks, because the caller may be cancelled.
        """
        assert self._assignment and self._renewal and self._heartbeat, "it has begun"
        if self._heartbeat.is_stopped:  # the consumer is leaving
            self.close()
        elif not self._renewal.done():
            await asyncio.wait([self._renewal])
        else:
            self.cancel_requests()
            self._heartbeat.stop()
            self._assignment.give_up()
            self._renewal = asyncio.create_task(self._leave(self._assignment))
            self._keep_renewing(self._assign(self.open_latest_feed()), renewed_at=-inf)

    async def _renew(self, claims: PartitionAssignment) -> None:
        """Write the leases in a task that outlives a cancellation. Report a recovery or a restore."""
        heartbeat = self._heartbeat
        self._renewal = asyncio.create_task(self._write_leases(claims, after=self._renewal))
        await asyncio.shield(asyncio.gather(self._renewal, return_exceptions=True))
        if heartbeat is not None and heartbeat.is_stopped:
            return

        self._drop_overdue(claims)
        if restarted := claims.pop_restarted():
            self._report_restart(claims, restarted)

        self._renewal.result()  # raises the error of the renewal

    async def _write_leases(self, claims: PartitionAssignment, after: asyncio.Task[None] | None) -> None:
        if after is not None and not after.done():  # it releases the partitions from before a split
            await after
        lasting_rows = group_rows(self._base, self._group_name, claims.feed.keyspace_ids[0])
        await subscribe(lasting_rows, self._group_name, self._subscription)
        await claims.renew(self.add_partitions, self.remove_partitions)

    def _drop_overdue(self, claims: PartitionAssignment) -> None:
        """Stop consuming partitions whose lease has ended, now and at the end of the next lease.

        This needs a timer of its own: a renewal without a response may take longer than the rest of a lease.
        """
        if self._lease_timer is not None:
            self._lease_timer.cancel()
        if overdue := claims.pop_overdue():
            self.remove_partitions(overdue)
        if (left_s := claims.seconds_until_overdue()) is not None:
            delay_s = max(left_s, TIMER_S_MIN)
            self._lease_timer = self._base.tasks.call_later(delay_s, partial(self._drop_overdue, claims))

    async def _start_of(self, feed: Feed, partition_id: PartitionId) -> Checkpoint:
        """Return where to begin a partition that the group has never consumed."""
        async with self._hold_lock:  # one request serves all partitions of a renewal
            if not self._is_feed_held:
                await feed.hold(self._group_name, self._base.deadline(None))
                self._is_feed_held = True
        return await self.first_checkpoint(partition_id)

    def _keep_renewing(self, claims: PartitionAssignment, renewed_at: float) -> None:
        """Renew without a common deadline: each partition has its own, and is claimed again after an outage."""
        self._heartbeat = Heartbeat(self._base, self.lease_s, lambda _: self._renew(claims), self._on_renewal_end)
        self._heartbeat.start(renewed_at)

    def _on_renewal_end(self, error: KvError) -> None:
        assert self._renewal is not None, "it has begun"
        if isinstance(error, ClientClosed):
            self._stop_renewing()
            self._renewal.cancel()
        elif "consumer_group" in error.facts:  # the group has another subscription
            self.fail(error)
        else:  # the keyspace with the positions was dropped
            self.fail(type(error)(f"the group {self._group_name} has lost its positions: {error}"))

    def _stop_renewing(self) -> None:
        if self._heartbeat is not None:
            self._heartbeat.stop()
        if self._lease_timer is not None:
            self._lease_timer.cancel()

    # --- gaps ---------------------------------------------------------------------------------------------------------

    async def on_gap(self, error: FeedCompacted) -> None:
        """Continue after the lost changes of a partition, if the application allows that. Raises FeedCompacted."""
        reason = str(error.__cause__)
        if not self._passes_gaps:
            raise self._gap_error(reason) from error.__cause__
        if (partition_id := await self.pass_gap(error)) is not None:  # else its next owner reports the gap
            self._log_gap([partition_id], reason)

    def _report_restart(self, claims: PartitionAssignment, restarted: set[PartitionId]) -> None:
        """Report the gap of a recovery or a restore. Without a way to pass it, the watch ends."""
        if any(gap.follows_restore for gap in claims.unreported.values()):
            reason = "the keyspace was replaced, which may have undone writes"
        else:
            reason = "the cluster was recovered, which may have undone writes"

        if self._passes_gaps:
            self._log_gap(restarted, reason)
            self.report_gap(on_handled=partial(claims.forget_gaps, list(claims.unreported)))
        else:
            self.fail(self._gap_error(reason))

    @property
    def _passes_gaps(self) -> bool:
        return self._wants_snapshot or self._skips_gaps

    def _gap_error(self, reason: str) -> FeedCompacted:
        gap = f"the group {self._group_name} has missed events of keyspace {self._base.keyspace!r} ({reason})"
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
            self._base.keyspace,
            sorted(partition_ids),
            "a snapshot" if self._wants_snapshot else "the oldest that are kept",
            reason,
        )

    # --- iteration ----------------------------------------------------------------------------------------------------

    async def confirm(self) -> None:
        self._base.check_loop()
        if self._heartbeat is None or self._heartbeat.is_stopped:
            raise InvalidRequest("this consumer is not in its group; nothing was confirmed: confirm inside the block")
        self.mark_handled()

    async def __anext__(self) -> Event[V]:
        if not self._has_joined:
            raise InvalidRequest("a group watch must be used as a context manager: `with db.watch(group=…) as events`")
        await asyncio.sleep(0)  # else queued events and a handler that never awaits would keep the leases from renewal
        return await super().__anext__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the group. Errors are ignored: then others take over after the lease."""
        if self._client_id != self._base.client_id:
            return  # the parent of this process is still a member

        # A program that takes one event and leaves would otherwise get that event at every start, without a sign.
        if kind is None and self.has_unconfirmed_keys:
            log.warning(
                "the group %s will get its last event or batch again; if that was handled, call events.confirm() "
                "before the block ends",
                self._group_name,
            )

        self._stop_renewing()
        if self._has_joined and self._assignment is not None:
            leaving = self._base.tasks.start_cleanup(self._release(self._assignment))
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
