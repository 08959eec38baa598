"""Refuses the writes that could not be stored. Each write of a client or a restore is checked before it is logged.

A write needs room in four places: in the quota of its keyspace, on this node's disk, on the disks of a quorum, and in
the memory where applied writes wait for a flush. A write that frees space, such as a delete, is accepted on a full disk
too. It is stored in the disk's reserve (`disk_space.py`).
"""

from collections.abc import Collection

from kvstore.core.errors import Overloaded, StorageFull
from kvstore.core.ids import NodeId
from kvstore.data_model.watch_groups import quota_of
from kvstore.node.upkeep.disk_health import DiskHealth
from kvstore.node.upkeep.disk_space import WRITES_PER_BYTE, DiskSpace
from kvstore.node.upkeep.quota_meter import QuotaMeter
from kvstore.partitioning.keyspace_table import Place
from kvstore.partitioning.keyspaces import Keyspace


class WriteAdmission:
    """The storage checks of one node."""

    def __init__(self, me: NodeId, space: DiskSpace, health: DiskHealth, quotas: QuotaMeter) -> None:
        self._me = me
        self._space = space
        self._health = health
        self._quotas = quotas

    def check_write(self, size_bytes: int, frees_space: bool, place: Place, exempt: Collection[str] = ()) -> None:
        """Count a write to the partition at `place` as accepted, or raise StorageFull or Overloaded.

        `exempt` names the keyspaces whose quotas it passes (`requests/quota_exemptions.py`).
        """
        space = self._space
        if frees_space:
            if space.is_reserve_low:  # each delete needs a log entry: it waits until earlier ones were compacted
                space.on_shortage()
                raise Overloaded(
                    "the disk is full: deletes wait until space was reclaimed; if that lasts, give the node more room",
                    retry_after_ms=100,
                )
            return
        if self._quotas.used_bytes:
            self.check_quota(place.keyspace, exempt)

        space.allocate_for(size_bytes)
        fits = not space.is_full and WRITES_PER_BYTE * size_bytes <= space.free_bytes
        if not fits:
            space.on_shortage()
        # This check comes first: if another node can take over as the leader, the client is to retry.
        self._health.check_write(place.partition.id, fits)
        if not fits:
            raise StorageFull(
                f"nothing was written: on {self._me} the disk is full or the storage limit "
                "(storage.map_bytes_max) is reached; delete something or free disk space"
            )

        is_at_limit = space.exceeds_unflushed_limit or size_bytes > space.unflushed_bytes_left
        if is_at_limit and not space.is_light(place.partition.shared_group or place.partition.id, size_bytes):
            raise Overloaded("applied writes wait for the disk", retry_after_ms=50)

        # The figures are not measured for every write, so each admitted one is counted until the next measurement.
        space.unflushed_bytes_left -= size_bytes
        space.light_bytes_left -= size_bytes

    def check_quota(self, keyspace: Keyspace, exempt: Collection[str] = ()) -> None:
        used_bytes = self._quotas.size_of(keyspace)
        if used_bytes and keyspace.name not in exempt:
            _check_quota(keyspace, used_bytes)


def _check_quota(keyspace: Keyspace, used_bytes: int) -> None:
    quota = quota_of(keyspace.name, keyspace.settings.quota_bytes)
    if 0 < quota <= used_bytes:
        raise StorageFull(
            f"nothing was written: keyspace {keyspace.name} has {used_bytes:,} bytes, and "
            f"a quota of {quota:,}; delete keys, or raise it with `kvstore keyspace alter`",
            limit=quota,
            keyspace=keyspace.name,
        )
