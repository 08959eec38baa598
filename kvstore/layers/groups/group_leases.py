"""`PartitionAssignment` distributes the partitions of a keyspace among the consumers of a group, with their positions.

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

from collections.abc import Awaitable, Callable, Iterable
from typing import Final, NamedTuple

import msgspec

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.foundation.feeds import Feed
from kvstore.client.foundation.partition_watch import Checkpoint, Checkpoints
from kvstore.client.foundation.renewal import complete_all
from kvstore.client.values.records import Record
from kvstore.clocks.versions import Version
from kvstore.core.errors import PreconditionFailed
from kvstore.core.ids import KeyspaceId, PartitionId
from kvstore.data_model.watch_groups import LeaseKey, MemberKey, PartitionLease, is_start_key, members_in, position_keys
from kvstore.layers.groups.group_state import read_rows

_NO_CHECKPOINT: Final = Checkpoint({})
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


class PartitionAssignment:
    """The partitions that one consumer, named `me`, owns.

    `handled` returns the checkpoints of the owned partitions. `here` returns where to begin a partition without a
    stored position, and `after_gap` one whose position is no longer valid. `rows_of` returns the group's rows under
    an id of the keyspace.
    """

    def __init__(
        self,
        rows_of: Callable[[KeyspaceId], AsyncDataSpace[bytes]],
        feed: Feed,
        clock: Callable[[], float],
        partition_ids: list[PartitionId],
        me: str,
        lease_s: float,
        handled: Callable[[], Checkpoints],
        here: Callable[[PartitionId], Awaitable[Checkpoint]],
        after_gap: Callable[[PartitionId], Awaitable[Checkpoint]],
        *,
        wants_snapshot: bool,
    ) -> None:
        self._wants_snapshot = wants_snapshot
        self._rows_of = rows_of
        self._rows = rows_of(feed.keyspace_ids[-1])
        self.feed = feed
        self._checkpoint_after_gap = after_gap
        self._restarted: set[PartitionId] = set()
        """Partitions that were begun anew, because of a recovery or a restore."""
        self.unreported: dict[PartitionId, Gap] = {}
        """Their gaps. The rows keep these until the gap's event is handled, or a successor would miss it."""
        self.cluster_ms = 0
        """A recent time by the clock of the cluster. That of a client may be wrong."""
        self._clock = clock
        self._partition_ids = partition_ids
        self._consumer = me
        self._lease_s = lease_s
        self._handled_checkpoints = handled
        self._start_checkpoint = here
        self.owned: dict[PartitionId, Renewal] = {}
        self._observed: dict[PartitionId, ObservedLease] = {}
        self._releasing: dict[PartitionId, tuple[Checkpoint, Version]] = {}
        """Partitions that were given up, with their positions and the version of the row, until the row is written."""

    async def renew(self, take: Callable[[Checkpoints], None], leave: Callable[[set[PartitionId]], None]) -> None:
        """Renew the owned partitions, release those assigned to others, and take those assigned to this consumer.

        All rows are written at the same time: thousands, one after the other, would take longer than a lease. `take` is
        called with the partitions that were gained, and `leave` with those that were lost. Raises KvError.
        """
        membership = await self._rows.put(MemberKey(self._consumer).encode(), b"", ttl=self._lease_s)
        self.cluster_ms = membership.wall
        found = await read_rows(self._rows)
        records = {partition_id: found.get(LeaseKey(partition_id).encode()) for partition_id in self._partition_ids}
        leases = records | await self._inherited_rows(
            [partition_id for partition_id in self._partition_ids if records[partition_id] is None], found
        )

        # Each consumer deals the partitions out among the sorted members, so all that see the same members agree.
        members = sorted({*members_in(found), self._consumer})
        ours = self._partition_ids[members.index(self._consumer) :: len(members)]

        handled = self._handled_checkpoints()
        kept = {partition_id: self.owned[partition_id] for partition_id in ours if partition_id in self.owned}
        taken: dict[PartitionId, tuple[Checkpoint, Renewal]] = {}

        async def claim(partition_id: PartitionId, record: Record[bytes] | None) -> None:
            checkpoint = await self._first_checkpoint(partition_id, leases[partition_id])
            before = None if record is None else record.version
            if renewal := await self._write(partition_id, self._consumer, checkpoint, before):
                taken[partition_id] = checkpoint, renewal

        async def rewrite(partition_id: PartitionId) -> None:
            before = self._own_version(records[partition_id]) or kept[partition_id].version
            renewal = await self._write(partition_id, self._consumer, handled.get(partition_id, _NO_CHECKPOINT), before)
            if renewal is None:
                self.owned.pop(partition_id, None)
            elif partition_id in self.owned:  # else it became overdue meanwhile
                self.owned[partition_id] = renewal

        given_up = {partition_id: checkpoint for partition_id, (checkpoint, _) in self._releasing.items()}
        if released := self.owned.keys() - kept:  # first: a successor may claim a row while other writes are open
            given_up |= {partition_id: handled.get(partition_id, _NO_CHECKPOINT) for partition_id in released}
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
            partition_id: (checkpoint, version)
            for partition_id, checkpoint in given_up.items()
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
                take({partition_id: checkpoint for partition_id, (checkpoint, _) in taken.items()})

    async def _first_checkpoint(self, partition_id: PartitionId, record: Record[bytes] | None) -> Checkpoint:
        """Return where this consumer begins a partition whose row is `record`, and note a gap before that."""
        self.unreported.pop(partition_id, None)
        if record is None or record.value is None:
            return await self._start_checkpoint(partition_id)

        lease = _LEASE_DECODER.decode(record.value)
        was_recovered = lease.timeline not in (0, self.feed.timeline)
        was_replaced = lease.follows_restore or (self._wants_snapshot and is_start_key(record.key))
        if was_recovered or (was_replaced and self._wants_snapshot):
            checkpoint = await self._checkpoint_after_gap(partition_id)
        elif lease.positions or lease.scanned is not None:
            checkpoint = Checkpoint(dict(lease.positions), lease.scanned, lease.read_until_ms)
        else:
            checkpoint = await self._start_checkpoint(partition_id)

        if was_recovered or was_replaced:
            self._restarted.add(partition_id)
            self.unreported[partition_id] = Gap(lease.timeline, was_replaced)
        return checkpoint

    async def _write_start(self, partition_id: PartitionId) -> None:
        """Store where a new group begins in the partition of another consumer, which may claim it only later."""
        await self._write(partition_id, "", await self._start_checkpoint(partition_id), None)

    async def _inherited_rows(
        self, partition_ids: list[PartitionId], own_rows: dict[bytes, Record[bytes]]
    ) -> dict[PartitionId, Record[bytes]]:
        """Return for each of these partitions its start, or the row of its latest ancestor that has one."""
        former_ids = self.feed.keyspace_ids[:-1] if partition_ids else ()
        generations = [*[await read_rows(self._rows_of(each)) for each in former_ids], own_rows]

        inherited = {}
        for partition_id in partition_ids:
            for found, number in zip(generations, self.feed.lineage(partition_id), strict=True):
                for key in position_keys(number):
                    if (record := found.get(key)) is not None:
                        inherited[partition_id] = record
        return inherited

    def pop_restarted(self) -> set[PartitionId]:
        """Return the partitions that were begun anew since the last call, because of a recovery or a restore."""
        restarted, self._restarted = self._restarted, set()
        return restarted

    def forget_gaps(self, partition_ids: Iterable[PartitionId]) -> None:
        """Handle that the application is done with the event about the gaps of these partitions."""
        for partition_id in partition_ids:
            self.unreported.pop(partition_id, None)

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
        handled = self._handled_checkpoints()
        self._releasing |= {
            partition_id: (handled.get(partition_id, _NO_CHECKPOINT), each.version)
            for partition_id, each in self.owned.items()
        }
        self.owned.clear()

    async def release(self) -> None:
        """Release all partitions, so that others need not wait for the lease to expire. Raises KvError."""
        self.give_up()
        await complete_all(map(self._write_release, self._releasing))
        await self._rows.delete(MemberKey(self._consumer).encode())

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
        self, partition_id: PartitionId, owner: str, checkpoint: Checkpoint, before: Version | None
    ) -> Renewal | None:
        """Write a partition's row. Returns None if another consumer has changed it."""
        began = self._clock()
        gap = self.unreported.get(partition_id, Gap(self.feed.timeline, follows_restore=False))
        claim = PartitionLease(
            owner,
            list(checkpoint.positions.items()),
            beat=int(began * 1_000),
            timeline=gap.timeline,
            scanned=checkpoint.scanned,
            read_until_ms=checkpoint.read_until_ms,
            follows_restore=gap.follows_restore,
        )
        data = msgspec.msgpack.encode(claim)
        try:
            version = await self._rows.put(
                LeaseKey(partition_id).encode(), data, if_version=before, if_absent=before is None
            )
        except PreconditionFailed:
            return None
        return Renewal(version, began)
