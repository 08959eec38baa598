"""AsyncGroupWatch: a watch whose partitions are shared by a group of consumers, for asyncio.

`PartitionAssignment` distributes the partitions of a keyspace among the consumers of a group, with their positions.

The state is stored in the keyspace `watch-groups`, which is created on first use:

    NUMBER/GROUP/member/CONSUMER       exists while the consumer runs, and for a lease after that
    NUMBER/GROUP/partition/NUMBER      PartitionLease: the owner of the partition and its position

The partitions are assigned in turn to the consumers in the order of their names. So all consumers compute the same
assignment, and partitions are handed over when a consumer joins. An owner renews its rows regularly, with conditional
writes. If a row does not change for the duration of a lease, measured by the clock of the observer, its owner is
considered dead. An owner that could not renew a row for as long has given up the partition by then. Clocks of different
machines are never compared.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from secrets import token_hex
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, TypeVar

import msgspec

from kvstore.client import codecs
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.options import Options
from kvstore.client.records import Record
from kvstore.client.results import Event, EventKind
from kvstore.client.rpc.connection_pool import call_admin
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.core.change_feed import Cursor, Source
from kvstore.core.errors import ClientClosed, FeedCompacted, InvalidRequest, KvError, PreconditionFailed
from kvstore.core.ids import GroupId
from kvstore.core.versions import Version
from kvstore.core.watch_groups import WATCH_GROUPS
from kvstore.v1 import admin_pb2

if TYPE_CHECKING:
    from kvstore.client.aio.space import AsyncSpace


# ── partition assignment ─────────────────────────────────────────────────────────────────────────────────────────────

Positions = dict[Source, bytes]
ByPartition = dict[GroupId, Positions]


class PartitionLease(msgspec.Struct, array_like=True, frozen=True):
    """Owner and position of a partition. `owner` is empty if the partition is free. `beat` changes with every
    renewal. The positions are valid only on their `timeline`; 0: an older client has written them.
    """

    owner: str
    positions: list[tuple[str, bytes]]
    beat: int = 0
    timeline: int = 0


_LEASE_DECODER = msgspec.msgpack.Decoder(PartitionLease)


class ObservedLease(NamedTuple):
    """The version of a partition's row, and when it was first observed."""

    version: Version | None
    since: float


class Renewal(NamedTuple):
    """The version that the last write of a partition's row has created, and when that write was started."""

    version: Version
    began: float


async def _complete_all(writes: Iterable[Awaitable[object]]) -> None:
    """Run writes at the same time. Raise the first error when all have ended."""
    for result in await asyncio.gather(*writes, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


class PartitionAssignment:
    """The partitions of one consumer. `handled` returns the positions of the owned partitions, `here` the start of a
    new one, and `present` its end.
    """

    def __init__(
        self,
        rows: "AsyncSpace[bytes]",
        clock: Callable[[], float],
        groups: list[GroupId],
        me: str,
        lease_s: float,
        handled: Callable[[], ByPartition],
        here: Callable[[GroupId], Awaitable[Positions]],
        present: Callable[[GroupId], Awaitable[Positions]],
        timeline: int,
    ) -> None:
        self._present_position, self._timeline = present, timeline
        self.restarted: set[GroupId] = set()
        """Partitions that were taken at their end, because their positions were from before a recovery."""
        self.unreported: dict[GroupId, int] = {}
        """Their rows keep the old timeline until the event about that is handled, so that a successor gets it again."""
        self._rows, self._clock, self._groups = rows, clock, groups
        self._consumer, self._lease_s, self._handled_positions, self._start_position = me, lease_s, handled, here
        self.owned: dict[GroupId, Renewal] = {}
        self._observed: dict[GroupId, ObservedLease] = {}
        self._releasing: dict[GroupId, tuple[Positions, Version]] = {}
        """Partitions that were given up, with their positions and the version of the row, until the row is written."""

    async def renew(self, take: Callable[[ByPartition], None], leave: Callable[[set[GroupId]], None]) -> None:
        """Renew the owned partitions, hand over those assigned to others, and take those assigned to this consumer.
        Raises KvError.

        All rows are written at the same time: thousands, one after the other, would take longer than a lease.
        """
        await self._rows.put(f"member/{self._consumer}", b"", ttl=self._lease_s)
        found = {record.key.decode(): record async for record in self._rows.scan_records()}
        members = sorted({key.removeprefix("member/") for key in found if key.startswith("member/")} | {self._consumer})
        records = {group: found.get(f"partition/{group}") for group in self._groups}
        ours = self._groups[members.index(self._consumer) :: len(members)]
        handled, kept = self._handled_positions(), {group: self.owned[group] for group in ours if group in self.owned}
        taken: dict[GroupId, tuple[Positions, Renewal]] = {}

        async def claim(group: GroupId, record: Record[bytes] | None) -> None:
            self.unreported.pop(group, None)
            if timeline := self._other_timeline(record):
                positions = await self._present_position(group)
                self.restarted.add(group)
                self.unreported[group] = timeline
            else:
                positions = self._positions_in(group, record) or await self._start_position(group)
            before = None if record is None else record.version
            if renewal := await self._write(group, self._consumer, positions, before):
                taken[group] = positions, renewal

        async def rewrite(group: GroupId) -> None:
            before = self._own_version(records[group]) or kept[group].version
            renewal = await self._write(group, self._consumer, handled.get(group, {}), before)
            if renewal is None:
                self.owned.pop(group, None)
            elif group in self.owned:  # else it became overdue meanwhile
                self.owned[group] = renewal

        given_up = {group: positions for group, (positions, _) in self._releasing.items()}
        if released := self.owned.keys() - kept:  # first: a successor may claim a row while other writes are open
            given_up |= {group: handled.get(group, {}) for group in released}
            self.owned = dict(kept)
            leave(released)
        # The rows of all others are observed, so that the lease of a failed consumer ends with its membership.
        free = {group for group in self._groups if group not in kept and self._is_free(group, records[group])}
        claimed = free.intersection(ours)
        self._releasing = {
            group: (positions, version)
            for group, positions in given_up.items()
            if group not in claimed and (version := self._own_version(records[group]))
        }
        claims = (claim(group, records[group]) for group in ours if group in claimed)
        try:
            await _complete_all([*map(rewrite, kept), *map(self._write_release, self._releasing), *claims])
        finally:
            if lost := kept.keys() - self.owned:
                leave(lost)
            if taken:  # they count as owned only together with their positions, which `release` writes
                self.owned.update({group: renewal for group, (_, renewal) in taken.items()})
                take({group: positions for group, (positions, _) in taken.items()})

    def pop_overdue(self) -> set[GroupId]:
        """Give up the partitions that could not be renewed for a lease: another consumer may own them by now."""
        now = self._clock()
        overdue = {group for group, renewal in self.owned.items() if now >= renewal.began + self._lease_s}
        for group in overdue:
            del self.owned[group]
        return overdue

    def seconds_until_overdue(self) -> float | None:
        """Return the time until `pop_overdue` may find a partition; None if none is owned."""
        began = min((renewal.began for renewal in self.owned.values()), default=None)
        return None if began is None else began + self._lease_s - self._clock()

    async def release(self) -> None:
        """Release all partitions, so that others need not wait for the lease to expire. Raises KvError."""
        handled = self._handled_positions()
        self._releasing |= {group: (handled.get(group, {}), each.version) for group, each in self.owned.items()}
        self.owned.clear()
        await _complete_all(map(self._write_release, self._releasing))
        await self._rows.delete(f"member/{self._consumer}")

    async def _write_release(self, group: GroupId) -> None:
        await self._write(group, "", *self._releasing[group])
        del self._releasing[group]

    def _own_version(self, record: Record[bytes] | None) -> Version | None:
        """Return the version of a row that names this consumer. Its last write may have had no response."""
        return record.version if record is not None and self._owner(record) == self._consumer else None

    def _is_free(self, group: GroupId, record: Record[bytes] | None) -> bool:
        if record is None or self._owner(record) in ("", self._consumer):
            return True
        seen, now = self._observed.get(group), self._clock()
        if seen is None or seen.version != record.version:
            self._observed[group] = seen = ObservedLease(record.version, now)
        return now - seen.since >= self._lease_s

    def _other_timeline(self, record: Record[bytes] | None) -> int:
        """Return the timeline of a row from before a recovery, otherwise 0."""
        timeline = 0 if record is None or record.value is None else _LEASE_DECODER.decode(record.value).timeline
        return 0 if timeline == self._timeline else timeline

    @staticmethod
    def _owner(record: Record[bytes]) -> str:
        return _LEASE_DECODER.decode(record.value).owner if record.value is not None else ""

    @staticmethod
    def _positions_in(group: GroupId, record: Record[bytes] | None) -> Positions:
        claim = (
            _LEASE_DECODER.decode(record.value)
            if record is not None and record.value is not None
            else PartitionLease("", [])
        )
        return {(group, node): position for node, position in claim.positions}

    async def _write(self, group: GroupId, owner: str, positions: Positions, before: Version | None) -> Renewal | None:
        """Write a partition's row. Returns None if another consumer has changed it."""
        began, timeline = self._clock(), self.unreported.get(group, self._timeline)
        claim = PartitionLease(
            owner, [(node, position) for (_, node), position in positions.items()], int(began * 1_000), timeline
        )
        data = msgspec.msgpack.encode(claim)
        try:
            version = await self._rows.put(f"partition/{group}", data, if_version=before, if_absent=before is None)
        except PreconditionFailed:
            return None
        return Renewal(version, began)


# ── group watch ──────────────────────────────────────────────────────────────────────────────────────────────────────

V = TypeVar("V")
RENEWALS_PER_LEASE: Final = 3
"""Number of renewals per lease."""
TIMER_S_MIN: Final = 0.001

log = logging.getLogger("kvstore.client")


class AsyncGroupWatch(AsyncWatch[V]):
    """A watch as a member of a consumer group. Created by `watch(group=…)` and used as a context manager.

        async with db.watch(prefix="mail:", group="mailer") as events:
            async for event in events:
                await send(event.value)

    Each partition is assigned to one consumer at a time, and the cluster stores its position. An event counts as
    handled when the next one is requested, or when the block ends without an exception. If a consumer fails, others
    take over its partitions after about ten seconds. They receive unhandled events again, and possibly those handled in
    the last few seconds.
    """

    lease_s: ClassVar[float] = 10.0
    """Seconds after which the partitions of a failed consumer are assigned to others."""

    def __init__(self, *args: Any, group: str, **options: Any) -> None:
        super().__init__(*args, **options)
        if not group or "/" in group:
            raise InvalidRequest(f"a group name must be non-empty and without slashes, got {group!r}")
        if self._snapshot:
            raise InvalidRequest("snapshot and group cannot be combined: watch without a group, or scan first")
        self._group_name = group
        self._last_handled: Event[V] | None = None
        """The last handled event; None: none since `_base_positions`."""
        self._recovery: tuple[Event[V], list[GroupId]] | None = None
        """The last event about a recovery, and its partitions."""
        self._base_positions: Positions = {}
        self._since_positions = _by_partition({} if self._since is None else self._since.positions)
        self._assignment: PartitionAssignment | None = None
        self._renewal_task: asyncio.Task[None] | None = None
        self._renewal: asyncio.Task[None] | None = None
        """The latest renewal. A consumer that leaves waits for it: a cancelled write may still change its row."""
        self._lease_timer: asyncio.TimerHandle | None = None

    async def begin(self) -> None:
        """Join the group."""
        self._runtime.check_not_forked(self._client, "member of a group")
        if self._assignment is not None:
            return
        self._route_found = route = await self._route(self._deadline(None))
        groups = [route.group_of(self._key_or_prefix)] if self._is_key else route.groups_under(self._key_or_prefix)
        polls = self._polls_of(route, [])
        if self._since is not None:
            self._since.check(route.timeline, route.info.id, groups)
        self._cursor = Cursor(route.timeline, route.info.id, {})
        rows = await self._open_group_state(f"{route.info.id}/{self._group_name}/")
        me = token_hex(8)
        here = partial(self._start_position, polls)
        handled, present = self._handled_positions, polls.current_positions
        claims = PartitionAssignment(
            rows, self._runtime.clock, groups, me, self.lease_s, handled, here, present, route.timeline
        )
        self._polls = polls
        try:
            await self._renew(claims)
        # cancelled, for example: release the partitions, so that others need not wait for the lease
        except BaseException:
            self._stop_renewing()
            self._runtime.run_cleanup(self._release(claims))
            raise
        self._assignment = claims
        self._renewal_task = asyncio.get_running_loop().create_task(self._keep_renewing(claims))
        self._runtime.before_close[self._on_client_close] = None

    async def _renew(self, claims: PartitionAssignment) -> None:
        self._renewal = asyncio.create_task(claims.renew(self._add_partitions, self._remove_partitions))
        await asyncio.wait([self._renewal])  # which continues if this is cancelled
        self._drop_overdue(claims)
        if claims.restarted and (cursor := self._cursor) is not None:
            claims.restarted.clear()
            self._events.append(Event(EventKind.COMPACTED, place=lambda: cursor))
            self._recovery = self._events[-1], list(claims.unreported)
        self._renewal.result()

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

    async def _open_group_state(self, prefix: str) -> Any:
        """Return the space of the group's state."""
        from kvstore.client.aio.space import AsyncSpace

        request = admin_pb2.CreateKeyspaceRequest(name=WATCH_GROUPS, mode="leader", partitions=1, if_absent=True)
        if WATCH_GROUPS not in self._runtime.cluster_map.names:
            self._runtime.cluster_map.add_keyspace(
                await call_admin(self._runtime, request, self._deadline(None), repeatable=True)
            )
        return AsyncSpace(self._runtime, WATCH_GROUPS, prefix.encode(), codecs.raw, Options())

    async def _start_position(self, polls: LongPolls, group: GroupId) -> Positions:
        """Return the start position of a partition that the group has never consumed."""
        if self._since is not None:
            return self._since_positions.get(group, {})
        return await polls.current_positions(group)

    async def _keep_renewing(self, claims: PartitionAssignment) -> None:
        while True:
            await asyncio.sleep(self.lease_s / RENEWALS_PER_LEASE)
            try:
                await self._renew(claims)
            except ClientClosed:
                return
            except InvalidRequest as error:  # the keyspace with the positions was dropped
                assert self._polls is not None, "it has begun"
                self._polls.fail(type(error)(f"the group {self._group_name} has lost its positions: {error}"))
                return
            except KvError as error:
                log.debug("the leases of group %s could not be renewed: %s", self._group_name, error)

    def _stop_renewing(self) -> None:
        self._runtime.before_close.pop(self._on_client_close, None)
        if self._renewal_task is not None:
            self._renewal_task.cancel()
        if self._lease_timer is not None:
            self._lease_timer.cancel()

    def _on_client_close(self) -> None:
        self._stop_renewing()
        if self._renewal is not None:
            self._renewal.cancel()

    # --- assigned partitions ------------------------------------------------------------------------------------------

    def _add_partitions(self, taken: ByPartition) -> None:
        assert self._polls is not None and self._cursor is not None, "it has begun"
        owned, positions = {source[0] for source in self._polls.sources}, _merged(taken.values())
        handled = (each for group, each in self._handled_positions().items() if group in owned)
        self._base_positions, self._last_handled = _merged(handled) | positions, None
        self._cursor = self._cursor._replace(positions=self._cursor.positions | positions)
        for group in taken:
            self._polls.add_partition(group)

    def _remove_partitions(self, groups: set[GroupId]) -> None:
        assert self._polls is not None and self._cursor is not None, "it has begun"
        self._polls.remove_partitions(groups)
        left = {source: at for source, at in self._cursor.positions.items() if source[0] not in groups}
        self._cursor = self._cursor._replace(positions=left)
        route, prefix = self._route_found, self._prefix
        for event in [event for event in self._events if event.key and route.group_of(prefix + event.key) in groups]:
            self._events.remove(event)

    def _handled_positions(self) -> ByPartition:
        """Return the handled positions of the owned partitions."""
        assert self._polls is not None and self._cursor is not None, "it has begun"
        handled = self._base_positions
        if not self._events and self._last_event is None:
            handled = self._cursor.positions
        elif self._last_handled is not None and self._last_handled.place is not None:
            handled = self._base_positions | self._last_handled.place().positions
        return _by_partition(handled)

    async def _restart(self, polls: LongPolls, error: FeedCompacted) -> None:
        """Report the lost changes of a partition with a COMPACTED event, and continue at its current position."""
        assert self._cursor is not None, "it has begun"
        here = await polls.current_positions(GroupId(error.facts["group"]))
        others = {source: at for source, at in self._cursor.positions.items() if source[0] != error.facts["group"]}
        self._cursor = self._cursor._replace(positions=others | here)
        cursor = self._cursor
        self._events.append(Event(EventKind.COMPACTED, place=lambda: cursor))

    # --- iteration ----------------------------------------------------------------------------------------------------

    def pop_event(self) -> Event[V] | None:
        """Return the next event and mark the previous one as handled."""
        self._mark_handled()
        return super().pop_event()

    def _mark_handled(self) -> None:
        self._last_handled = self._last_event or self._last_handled
        if self._recovery is not None and self._last_event is self._recovery[0] and self._assignment is not None:
            for group in self._recovery[1]:
                self._assignment.unreported.pop(group, None)

    async def __anext__(self) -> Event[V]:
        if self._assignment is None:
            raise InvalidRequest("a group watch must be used as a context manager: `with db.watch(group=…) as events`")
        await asyncio.sleep(0)  # else queued events and a handler that never awaits would keep the leases from renewal
        return await super().__anext__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the group. Errors are ignored: then others take over after the lease."""
        if kind is None:
            self._mark_handled()
            self._last_event = None
        if self._client != self._runtime.operation_ids.client:
            return  # the parent of this process is still a member
        self._stop_renewing()
        if self._assignment is not None:
            leaving = self._runtime.run_cleanup(self._release(self._assignment))
            await asyncio.shield(leaving)
        else:
            self.close()

    async def _release(self, claims: PartitionAssignment) -> None:
        try:
            if self._renewal is not None:
                await asyncio.gather(self._renewal, return_exceptions=True)
            await claims.release()
        except KvError as failed:
            log.debug("the group %s could not be left: %s", self._group_name, failed)
        finally:
            self.close()


def _by_partition(positions: Positions) -> ByPartition:
    found: ByPartition = {}
    for source, position in positions.items():
        found.setdefault(source[0], {})[source] = position
    return found


def _merged(positions: Iterable[Positions]) -> Positions:
    return {source: position for each in positions for source, position in each.items()}
