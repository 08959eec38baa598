"""`PartitionAssignment` distributes the partitions of a keyspace among the consumers of a group, with their positions.

The state is stored in the keyspace `watch-groups`, which is created on first use:

    NUMBER/GROUP/member/CONSUMER       exists while the consumer runs, and for a lease after that
    NUMBER/GROUP/partition/NUMBER      PartitionLease: the owner of the partition and its position

The partitions are assigned in turn to the consumers in the order of their names. So all consumers compute the same
assignment, and partitions are handed over when a consumer joins. An owner renews its rows regularly, with conditional
writes. If a row does not change for the duration of a lease, measured by the clock of the observer, its owner is
considered dead. An owner that could not renew a row for as long has given up the partition by then. Clocks of different
machines are never compared.

A split gives the keyspace a new number and new partitions. Until one of these has a row, the row of its parent counts
in its place. So it is claimed when the parent's owner has released it or is dead, and begins at the parent's position.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.options import Options
from kvstore.client.recipes.renewal import complete_all
from kvstore.client.records import Record
from kvstore.client.rpc.connection_pool import find_route
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.scan import Range, ScanCursor
from kvstore.core.change_feed import ByPartition, Positions
from kvstore.core.errors import PreconditionFailed
from kvstore.core.ids import GroupId
from kvstore.core.ranges import range_after
from kvstore.core.versions import Version
from kvstore.core.watch_groups import WATCH_GROUPS, parse_state_key

SCANNED: Final = "/scanned"
"""In place of a node among the positions of a partition: the last handled key of its unfinished snapshot."""


class PartitionLease(msgspec.Struct, array_like=True, frozen=True):
    """Owner and position of a partition. `owner` is empty if the partition is free. `beat` changes with every
    renewal. The positions are valid only on their `timeline`; 0: an older client has written them.
    """

    owner: str
    positions: list[tuple[str, bytes]]
    beat: int = 0
    timeline: int = 0
    scanned: bytes | None = None


_LEASE_DECODER = msgspec.msgpack.Decoder(PartitionLease)


class ObservedLease(NamedTuple):
    """The version of a partition's row, and when it was first observed."""

    version: Version | None
    since: float


class Renewal(NamedTuple):
    """The version that the last write of a partition's row has created, and when that write was started."""

    version: Version
    began: float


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
    for number in [*(ancestor.id for ancestor in route.ancestors), route.info.id]:
        prefix = b"%d/" % number
        keys = Range(prefix, range_after(prefix), keys_only=True)
        scan = ScanCursor(runtime, partial(find_route, runtime, WATCH_GROUPS), keys, Options(), lambda: deadline)
        while rows := await scan.chunk():
            names |= {state.group for key, _ in rows if (state := parse_state_key(key))}
    return sorted(name.decode(errors="replace") for name in names)


class PartitionAssignment:
    """The partitions of one consumer. `handled` returns the positions of the owned partitions, `here` the start of a
    new one, and `present` its end. `rows_of` returns the group's rows under a number that the keyspace has or had.
    """

    def __init__(
        self,
        rows_of: Callable[[int], AsyncDataSpace[bytes]],
        route: Route,
        clock: Callable[[], float],
        groups: list[GroupId],
        me: str,
        lease_s: float,
        handled: Callable[[], ByPartition],
        here: Callable[[GroupId], Awaitable[Positions]],
        present: Callable[[GroupId], Awaitable[Positions]],
    ) -> None:
        self._rows_of = rows_of
        self._rows = rows_of(route.info.id)
        self._route = route
        self._timeline: int = route.timeline
        self._present_position = present
        self.restarted: set[GroupId] = set()
        """Partitions that were taken at their end, because their positions were from before a recovery."""
        self.unreported: dict[GroupId, int] = {}
        """Their rows keep the old timeline until the event about that is handled, so that a successor gets it again."""
        self._clock = clock
        self._groups = groups
        self._consumer = me
        self._lease_s = lease_s
        self._handled_positions = handled
        self._start_position = here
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
        found = await _read_rows(self._rows)
        records = {group: found.get(f"partition/{group}") for group in self._groups}
        leases = records | await self._inherited_rows([group for group in self._groups if records[group] is None])

        # Each consumer deals the partitions out among the sorted members, so all that see the same members agree.
        members = sorted({key.removeprefix("member/") for key in found if key.startswith("member/")} | {self._consumer})
        ours = self._groups[members.index(self._consumer) :: len(members)]

        handled = self._handled_positions()
        kept = {group: self.owned[group] for group in ours if group in self.owned}
        taken: dict[GroupId, tuple[Positions, Renewal]] = {}

        async def claim(group: GroupId, record: Record[bytes] | None) -> None:
            self.unreported.pop(group, None)
            if timeline := self._other_timeline(leases[group]):
                positions = await self._present_position(group)
                self.restarted.add(group)
                self.unreported[group] = timeline
            else:
                positions = self._positions_in(group, leases[group]) or await self._start_position(group)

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
        free = {group for group in self._groups if group not in kept and self._is_free(group, leases[group])}
        claimed = free.intersection(ours)
        self._releasing = {
            group: (positions, version)
            for group, positions in given_up.items()
            if group not in claimed and (version := self._own_version(records[group]))
        }

        claims = (claim(group, records[group]) for group in ours if group in claimed)
        starts = map(self._write_start, sorted(group for group in free - claimed if leases[group] is None))
        try:
            await complete_all([*map(rewrite, kept), *map(self._write_release, self._releasing), *claims, *starts])
        finally:
            if lost := kept.keys() - self.owned:
                leave(lost)
            if taken:  # they count as owned only together with their positions, which `release` writes
                self.owned.update({group: renewal for group, (_, renewal) in taken.items()})
                take({group: positions for group, (positions, _) in taken.items()})

    async def _write_start(self, group: GroupId) -> None:
        """Store where a new group begins in the partition of another consumer, which may claim it only later."""
        await self._write(group, "", await self._start_position(group), None)

    async def _inherited_rows(self, groups: list[GroupId]) -> dict[GroupId, Record[bytes]]:
        """Return for each of these partitions the row of its latest ancestor that has one."""
        inherited = {}
        for generation, ancestor in enumerate(self._route.ancestors if groups else ()):
            found = await _read_rows(self._rows_of(ancestor.id))
            for group in groups:
                parent = self._route.former_groups(group)[generation]
                if (record := found.get(f"partition/{parent}")) is not None:
                    inherited[group] = record
        return inherited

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

    def give_up(self) -> None:
        """Stop owning the partitions, and keep their present positions for `release`."""
        handled = self._handled_positions()
        self._releasing |= {group: (handled.get(group, {}), each.version) for group, each in self.owned.items()}
        self.owned.clear()

    async def release(self) -> None:
        """Release all partitions, so that others need not wait for the lease to expire. Raises KvError."""
        self.give_up()
        await complete_all(map(self._write_release, self._releasing))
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
        seen = self._observed.get(group)
        now = self._clock()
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
        scanned = [] if claim.scanned is None else [(SCANNED, claim.scanned)]
        return {(group, node): position for node, position in claim.positions + scanned}

    async def _write(self, group: GroupId, owner: str, positions: Positions, before: Version | None) -> Renewal | None:
        """Write a partition's row. Returns None if another consumer has changed it."""
        began = self._clock()
        timeline = self.unreported.get(group, self._timeline)
        in_logs = [(node, position) for (_, node), position in positions.items() if node != SCANNED]
        claim = PartitionLease(owner, in_logs, int(began * 1_000), timeline, positions.get((group, SCANNED)))
        data = msgspec.msgpack.encode(claim)
        try:
            version = await self._rows.put(f"partition/{group}", data, if_version=before, if_absent=before is None)
        except PreconditionFailed:
            return None
        return Renewal(version, began)
