"""`PartitionAssignment` distributes the partitions of a keyspace among the consumers of a group, with their positions.

The state is stored in the keyspace `watch-groups`, which is created on first use:

    KEYSPACE_ID/GROUP/member/CONSUMER  exists while the consumer runs, and for a lease after that
    KEYSPACE_ID/GROUP/partition/ID     PartitionLease: the owner of the partition and its position
    KEYSPACE_ID/GROUP/start/ID         PartitionLease: where the partition was when its keyspace replaced another one

The partitions are assigned in turn to the consumers in the order of their names. So all consumers compute the same
assignment, and owners release partitions when a consumer joins. `PartitionAssignment.renew` is one round of this. An
owner renews its rows regularly, with conditional writes. If a row does not change for the duration of a lease, measured
by the clock of the observer, its owner is considered dead. An owner that could not renew a row for as long has given up
the partition by then. Clocks of different machines are never compared.

A split gives the keyspace a new id and new partitions. Until a new partition has a row, the row of its parent counts in
its place. So it is claimed when the parent's owner has released it or is dead, and begins at the parent's position.

A `start` counts in the same way, except for a consumer that wants a snapshot: it begins with the restored keys.

A recovery or a restore is a gap in the group's events. The rows show it until a consumer has handled its event.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.view import KeyspaceView
from kvstore.client.arguments.options import Options
from kvstore.client.foundation.renewal import complete_all
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.connection_pool import call_admin, fetch_ring, find_route
from kvstore.client.rpc.long_polls import LongPolls
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.scan import Range, ScanCursor
from kvstore.client.values import codecs
from kvstore.client.values.records import Record
from kvstore.clocks.versions import Version
from kvstore.core.errors import InvalidRequest, PreconditionFailed
from kvstore.core.format_levels import FEED_HOLDS
from kvstore.core.ids import PartitionId
from kvstore.core.ranges import range_after
from kvstore.data_model.change_feed import ByPartition, Positions, by_partition
from kvstore.data_model.watch_groups import WATCH_GROUPS, PartitionLease, parse_state_key
from kvstore.v1 import admin_pb2

SCANNED: Final = "/scanned"
"""In place of a node among the positions of a partition: the last handled key of its unfinished snapshot."""
READ_UNTIL: Final = "/read-until"
"""In the same place: `PartitionLease.read_until_ms` in digits, so that it is stored only with its own positions."""


_LEASE_DECODER = msgspec.msgpack.Decoder(PartitionLease)


class ObservedLease(NamedTuple):
    """The version of a partition's row, and when it was first observed."""

    version: Version | None
    since: float


class Renewal(NamedTuple):
    """The version that the last write of a partition's row has created, and when that write was started."""

    version: Version
    began: float


class Gap(NamedTuple):
    """The fields by which a row shows that its group has missed events."""

    timeline: int
    follows_restore: bool


def group_rows(runtime: ClientRuntime, keyspace_id: int, group: str, options: Options) -> AsyncDataSpace[bytes]:
    """Return the space of a group's state under one id of its keyspace."""
    prefix = f"{keyspace_id}/{group}/".encode()
    return AsyncDataSpace(KeyspaceView(runtime, WATCH_GROUPS, prefix, codecs.raw, options))


def keyspace_ids(route: Route) -> list[int]:
    """Return the ids that a keyspace has had. The rows that outlast splits are under the first."""
    return [*(ancestor.id for ancestor in route.ancestors), route.info.id]


def check_group_name(group: str) -> None:
    if not group or "/" in group:
        raise InvalidRequest(f"a group name must be non-empty and without slashes, got {group!r}")


async def _read_rows(rows: AsyncDataSpace[bytes]) -> dict[str, Record[bytes]]:
    return {record.key.decode(): record async for record in rows.scan_records()}


async def consumer_groups(runtime: ClientRuntime, keyspace: str, deadline: float) -> list[str]:
    """Return the names of the groups that have stored positions in a keyspace, whether they run or not.

    Raises the errors of reads. It needs the right to read `watch-groups`.
    """
    route = await find_route(runtime, keyspace, deadline)
    if WATCH_GROUPS not in runtime.cluster_map.names:
        return []
    names = set()
    for number in keyspace_ids(route):
        prefix = b"%d/" % number
        keys = Range(prefix, range_after(prefix), keys_only=True)
        scan = ScanCursor(runtime, partial(find_route, runtime, WATCH_GROUPS), keys, Options(), lambda: deadline)
        while rows := await scan.chunk():
            names |= {state.group for key, _ in rows if (state := parse_state_key(key))}
    return sorted(name.decode(errors="replace") for name in names)


async def create_state_keyspace(runtime: ClientRuntime, deadline: float) -> None:
    request = admin_pb2.CreateKeyspaceRequest(name=WATCH_GROUPS, mode="leader", partitions=1, if_absent=True)
    if WATCH_GROUPS not in runtime.cluster_map.names:
        runtime.cluster_map.add_keyspace(await call_admin(runtime, request, deadline, repeatable=True))


async def hold_feed(runtime: ClientRuntime, route: Route, group: str, deadline: float) -> None:
    """Have the feed kept for a group that is about to store its first positions (`node/feeds/group_holds.py`)."""
    if FEED_HOLDS.is_at(runtime.cluster_map.level):
        request = admin_pb2.HoldFeedRequest(keyspace_id=route.info.id, consumer_group=group)
        await call_admin(runtime, request, deadline, repeatable=True)


async def store_group_starts(
    runtime: ClientRuntime, route: Route, groups: Mapping[str, bytes | None], timeout_s: float, *, is_restore: bool
) -> None:
    """Let groups that have no positions in a keyspace begin at its present ones. Raises KvError.

    `groups` has the stored subscription of each, if it is known.
    """
    if not groups:
        return
    await hold_feed(runtime, route, min(groups), runtime.clock() + timeout_s)

    polls = LongPolls(runtime, route, route.partition_ids, b"", is_key=False, outage_s=timeout_s)
    starts = {}
    for partition_id, positions in by_partition(await polls.current_positions()).items():
        in_logs = [(node, at) for (_, node), at in positions.items()]
        lease = PartitionLease("", in_logs, timeline=route.timeline, follows_restore=is_restore)
        starts[f"start/{partition_id}"] = msgspec.msgpack.encode(lease)

    options = Options(timeout_s=timeout_s)
    for group, subscription in groups.items():
        if subscription is not None:
            await group_rows(runtime, keyspace_ids(route)[0], group, options).put("subscription", subscription)
        rows = group_rows(runtime, route.info.id, group, options)
        await complete_all(rows.put(key, start) for key, start in starts.items())


async def delete_group(runtime: ClientRuntime, keyspace: str, group: str, deadline: float) -> bool:
    """Delete the state of a group. Return whether it had any. Raises InvalidRequest while it has consumers."""
    check_group_name(group)
    await fetch_ring(runtime, deadline, latest=True)
    route = await find_route(runtime, keyspace, deadline)
    if WATCH_GROUPS not in runtime.cluster_map.names:
        return False

    options = Options(timeout_s=deadline - runtime.clock())
    spaces = [group_rows(runtime, number, group, options) for number in keyspace_ids(route)]
    found = [(rows, key) for rows in spaces for key in await _read_rows(rows)]
    if any(key.startswith("member/") for _, key in found):
        raise InvalidRequest(
            f"the group {group} has running consumers, so it was not deleted: stop them first (a killed one counts "
            "for ten more seconds)"
        )
    await complete_all(rows.delete(key) for rows, key in found)
    return bool(found)


class PartitionAssignment:
    """The partitions that one consumer, named `me`, owns.

    `handled` returns the positions of the owned partitions. `here` returns where to begin a partition without a stored
    position, and `after_gap` one whose position is no longer valid. `rows_of` returns the group's rows under an id
    of the keyspace.
    """

    def __init__(
        self,
        rows_of: Callable[[int], AsyncDataSpace[bytes]],
        route: Route,
        clock: Callable[[], float],
        partition_ids: list[PartitionId],
        me: str,
        lease_s: float,
        handled: Callable[[], ByPartition],
        here: Callable[[PartitionId], Awaitable[Positions]],
        after_gap: Callable[[PartitionId], Awaitable[Positions]],
        *,
        wants_snapshot: bool,
    ) -> None:
        self._wants_snapshot = wants_snapshot
        self._rows_of = rows_of
        self._rows = rows_of(route.info.id)
        self._route = route
        self._timeline: int = route.timeline
        self._position_after_gap = after_gap
        self.restarted: set[PartitionId] = set()
        """Partitions that were begun anew, because of a recovery or a restore."""
        self.unreported: dict[PartitionId, Gap] = {}
        """Their gaps. The rows keep these until the gap's event is handled, or a successor would miss it."""
        self.cluster_ms = 0
        """A recent time by the clock of the cluster. That of a client may be wrong."""
        self._clock = clock
        self._partition_ids = partition_ids
        self._consumer = me
        self._lease_s = lease_s
        self._handled_positions = handled
        self._start_position = here
        self.owned: dict[PartitionId, Renewal] = {}
        self._observed: dict[PartitionId, ObservedLease] = {}
        self._releasing: dict[PartitionId, tuple[Positions, Version]] = {}
        """Partitions that were given up, with their positions and the version of the row, until the row is written."""

    async def renew(self, take: Callable[[ByPartition], None], leave: Callable[[set[PartitionId]], None]) -> None:
        """Renew the owned partitions, release those assigned to others, and take those assigned to this consumer.

        All rows are written at the same time: thousands, one after the other, would take longer than a lease. `take` is
        called with the partitions that were gained, and `leave` with those that were lost. Raises KvError.
        """
        membership = await self._rows.put(f"member/{self._consumer}", b"", ttl=self._lease_s)
        self.cluster_ms = membership.wall
        found = await _read_rows(self._rows)
        records = {partition_id: found.get(f"partition/{partition_id}") for partition_id in self._partition_ids}
        leases = records | await self._inherited_rows(
            [partition_id for partition_id in self._partition_ids if records[partition_id] is None], found
        )

        # Each consumer deals the partitions out among the sorted members, so all that see the same members agree.
        members = sorted({key.removeprefix("member/") for key in found if key.startswith("member/")} | {self._consumer})
        ours = self._partition_ids[members.index(self._consumer) :: len(members)]

        handled = self._handled_positions()
        kept = {partition_id: self.owned[partition_id] for partition_id in ours if partition_id in self.owned}
        taken: dict[PartitionId, tuple[Positions, Renewal]] = {}

        async def claim(partition_id: PartitionId, record: Record[bytes] | None) -> None:
            positions = await self._first_positions(partition_id, leases[partition_id])
            before = None if record is None else record.version
            if renewal := await self._write(partition_id, self._consumer, positions, before):
                taken[partition_id] = positions, renewal

        async def rewrite(partition_id: PartitionId) -> None:
            before = self._own_version(records[partition_id]) or kept[partition_id].version
            renewal = await self._write(partition_id, self._consumer, handled.get(partition_id, {}), before)
            if renewal is None:
                self.owned.pop(partition_id, None)
            elif partition_id in self.owned:  # else it became overdue meanwhile
                self.owned[partition_id] = renewal

        given_up = {partition_id: positions for partition_id, (positions, _) in self._releasing.items()}
        if released := self.owned.keys() - kept:  # first: a successor may claim a row while other writes are open
            given_up |= {partition_id: handled.get(partition_id, {}) for partition_id in released}
            self.owned = dict(kept)
            leave(released)

        # The rows of all others are observed, so that the lease of a failed consumer ends with its membership.
        free = {
            partition_id
            for partition_id in self._partition_ids
            if partition_id not in kept and self._is_free(partition_id, leases[partition_id])
        }
        claimed = free.intersection(ours)
        self._releasing = {
            partition_id: (positions, version)
            for partition_id, positions in given_up.items()
            if partition_id not in claimed and (version := self._own_version(records[partition_id]))
        }

        claims = (claim(partition_id, records[partition_id]) for partition_id in ours if partition_id in claimed)
        starts = map(
            self._write_start, sorted(partition_id for partition_id in free - claimed if leases[partition_id] is None)
        )
        try:
            await complete_all([*map(rewrite, kept), *map(self._write_release, self._releasing), *claims, *starts])
        finally:
            if lost := kept.keys() - self.owned:
                leave(lost)
            if taken:  # they count as owned only together with their positions, which `release` writes
                self.owned.update({partition_id: renewal for partition_id, (_, renewal) in taken.items()})
                take({partition_id: positions for partition_id, (positions, _) in taken.items()})

    async def _first_positions(self, partition_id: PartitionId, record: Record[bytes] | None) -> Positions:
        """Return where this consumer begins a partition whose row is `record`, and note a gap before that."""
        self.unreported.pop(partition_id, None)
        if record is None or record.value is None:
            return await self._start_position(partition_id)

        lease = _LEASE_DECODER.decode(record.value)
        was_recovered = lease.timeline not in (0, self._timeline)
        was_replaced = lease.follows_restore or (self._wants_snapshot and record.key.startswith(b"start/"))
        if was_recovered or (was_replaced and self._wants_snapshot):
            positions = await self._position_after_gap(partition_id)
        else:
            positions = _positions_in(partition_id, lease) or await self._start_position(partition_id)

        if was_recovered or was_replaced:
            self.restarted.add(partition_id)
            self.unreported[partition_id] = Gap(lease.timeline, was_replaced)
        return positions

    async def _write_start(self, partition_id: PartitionId) -> None:
        """Store where a new group begins in the partition of another consumer, which may claim it only later."""
        await self._write(partition_id, "", await self._start_position(partition_id), None)

    async def _inherited_rows(
        self, partition_ids: list[PartitionId], own_rows: dict[str, Record[bytes]]
    ) -> dict[PartitionId, Record[bytes]]:
        """Return for each of these partitions its start, or the row of its latest ancestor that has one."""
        ancestors = self._route.ancestors if partition_ids else ()
        generations = [*[await _read_rows(self._rows_of(each.id)) for each in ancestors], own_rows]

        inherited = {}
        for partition_id in partition_ids:
            lineage = [*self._route.former_partition_ids(partition_id), partition_id]
            for found, number in zip(generations, lineage, strict=True):
                for kind in ("start", "partition"):
                    if (record := found.get(f"{kind}/{number}")) is not None:
                        inherited[partition_id] = record
        return inherited

    def pop_overdue(self) -> set[PartitionId]:
        """Give up the partitions that could not be renewed for a lease: another consumer may own them by now."""
        now = self._clock()
        overdue = {partition_id for partition_id, renewal in self.owned.items() if now >= renewal.began + self._lease_s}
        for partition_id in overdue:
            del self.owned[partition_id]
        return overdue

    def seconds_until_overdue(self) -> float | None:
        """Return the time until `pop_overdue` may find a partition; None if none is owned."""
        began = min((renewal.began for renewal in self.owned.values()), default=None)
        return None if began is None else began + self._lease_s - self._clock()

    def give_up(self) -> None:
        """Stop owning the partitions, and keep their present positions for `release`."""
        handled = self._handled_positions()
        self._releasing |= {
            partition_id: (handled.get(partition_id, {}), each.version) for partition_id, each in self.owned.items()
        }
        self.owned.clear()

    async def release(self) -> None:
        """Release all partitions, so that others need not wait for the lease to expire. Raises KvError."""
        self.give_up()
        await complete_all(map(self._write_release, self._releasing))
        await self._rows.delete(f"member/{self._consumer}")

    async def _write_release(self, partition_id: PartitionId) -> None:
        await self._write(partition_id, "", *self._releasing[partition_id])
        del self._releasing[partition_id]

    def _own_version(self, record: Record[bytes] | None) -> Version | None:
        """Return the version of a row that names this consumer. Its last write may have had no response."""
        return record.version if record is not None and self._owner(record) == self._consumer else None

    def _is_free(self, partition_id: PartitionId, record: Record[bytes] | None) -> bool:
        """Return whether a partition may be claimed. Also note when this version of its row was first seen."""
        if record is None or self._owner(record) in ("", self._consumer):
            return True
        seen = self._observed.get(partition_id)
        now = self._clock()
        if seen is None or seen.version != record.version:
            self._observed[partition_id] = seen = ObservedLease(record.version, now)
        return now - seen.since >= self._lease_s

    @staticmethod
    def _owner(record: Record[bytes]) -> str:
        return _LEASE_DECODER.decode(record.value).owner if record.value is not None else ""

    async def _write(
        self, partition_id: PartitionId, owner: str, positions: Positions, before: Version | None
    ) -> Renewal | None:
        """Write a partition's row. Returns None if another consumer has changed it."""
        began = self._clock()
        gap = self.unreported.get(partition_id, Gap(self._timeline, follows_restore=False))
        claim = PartitionLease(
            owner,
            [(node, position) for (_, node), position in positions.items() if node not in (SCANNED, READ_UNTIL)],
            beat=int(began * 1_000),
            timeline=gap.timeline,
            scanned=positions.get((partition_id, SCANNED)),
            read_until_ms=int(positions.get((partition_id, READ_UNTIL), 0)),
            follows_restore=gap.follows_restore,
        )
        data = msgspec.msgpack.encode(claim)
        try:
            version = await self._rows.put(
                f"partition/{partition_id}", data, if_version=before, if_absent=before is None
            )
        except PreconditionFailed:
            return None
        return Renewal(version, began)


def _positions_in(partition_id: PartitionId, lease: PartitionLease) -> Positions:
    positions = {(partition_id, node): position for node, position in lease.positions}
    if lease.scanned is not None:
        positions[partition_id, SCANNED] = lease.scanned
    if positions:
        positions[partition_id, READ_UNTIL] = b"%d" % lease.read_until_ms
    return positions
