"""Groups that carry partitions of many keyspaces: which there are, and which ones get a keyspace.

Each node leads one group of every replication factor in use, so a new keyspace needs no new group. The cost of a write
grows with the number of log entries, not with the number of partitions. So a keyspace with a replica on every node is
in one group. Any other is divided among the groups, so that all nodes store a part of it.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

import msgspec

from kvstore.core.ids import GroupId, NodeId
from kvstore.placement.keyspaces import Keyspace, Partition
from kvstore.placement.nodes import NodeInfo
from kvstore.placement.ring_plan import plan_rows


class CarrierGroup(msgspec.Struct, frozen=True, array_like=True):
    """A Raft group, its nodes (the preferred leader first), and the partitions that it carries."""

    id: GroupId
    replicas: tuple[NodeId, ...]
    partitions: tuple[tuple[int, int], ...] = ()
    """Ranges of partition numbers: the first one, and how many."""

    def numbers(self) -> Iterable[GroupId]:
        """Return the numbers of the partitions."""
        return (GroupId(first + offset) for first, count in self.partitions for offset in range(count))

    @property
    def size(self) -> int:
        return sum(count for _, count in self.partitions)

    def carries(self, partition: GroupId) -> bool:
        return any(first <= partition < first + count for first, count in self.partitions)

    def with_partitions(self, first: int, count: int) -> "CarrierGroup":
        """Return the group with one more range."""
        ranges: list[tuple[int, int]] = []
        for begin, length in sorted((*self.partitions, (first, count))):
            if ranges and sum(ranges[-1]) == begin:
                ranges[-1] = (ranges[-1][0], ranges[-1][1] + length)
            elif length:
                ranges.append((begin, length))
        return msgspec.structs.replace(self, partitions=tuple(ranges))

    def without(self, first: int, count: int) -> "CarrierGroup":
        """Return the group without the partitions of a range.

        >>> CarrierGroup(GroupId(9), (), ((1, 8),)).without(3, 2).partitions
        ((1, 2), (5, 4))
        """
        parts = (
            part
            for begin, length in self.partitions
            for part in ((begin, min(begin + length, first)), (max(begin, first + count), begin + length))
        )
        return msgspec.structs.replace(self, partitions=tuple((low, high - low) for low, high in parts if low < high))


def choose_groups(groups: Sequence[CarrierGroup], partitions: int, nodes: int) -> list[tuple[CarrierGroup, int]]:
    """Return the groups for a new keyspace, out of those with its number of replicas, and how many partitions each
    gets. Groups with few partitions come first.
    """
    chosen = sorted(groups, key=lambda group: (group.size, group.id))
    del chosen[1 if len(chosen[0].replicas) == nodes else partitions :]
    share, rest = divmod(partitions, len(chosen))
    return [(group, share + (place < rest)) for place, group in enumerate(chosen)]


def plan_groups(nodes: Collection[NodeInfo], replicas: int) -> tuple[tuple[NodeId, ...], ...]:
    """Return the nodes of new groups with this many replicas, one group for each node that can lead.

    Each group is the row of a larger plan, which respects zones, that adds to the nodes with the fewest replicas so
    far. Raises InvalidRequest if there are fewer nodes than replicas.
    """
    rows = plan_rows(nodes, partitions=8 << (len(nodes) - 1).bit_length(), replicas=replicas).rows
    load: Counter[NodeId] = Counter()
    chosen = []
    for leader in sorted({row[0] for row in rows}):
        chosen.append(
            min((row for row in rows if row[0] == leader), key=lambda row: sum(map(load.__getitem__, row[1:])))
        )
        load.update(chosen[-1][1:])
    return tuple(chosen)


def single_partitions(
    keyspaces: Iterable[Keyspace], groups: Iterable[CarrierGroup]
) -> Iterator[tuple[Keyspace, Partition]]:
    """Yield the partitions in leader mode that have a group of their own, as all had at format level 1."""
    carried = {partition for group in groups for partition in group.numbers()}
    for keyspace in keyspaces:
        if keyspace.settings.mode == "leader":
            yield from ((keyspace, each) for each in keyspace.partitions if each.group not in carried)


def choose_target(groups: Sequence[CarrierGroup], keyspace: Keyspace, partition: Partition) -> CarrierGroup | None:
    """Return the group that is to take over a single partition: one on the same nodes, preferably with others of its
    keyspace, else with the fewest partitions. None if no group has these nodes.
    """
    fitting = (group for group in groups if set(group.replicas) == set(partition.replicas))

    def cost(group: CarrierGroup) -> tuple[bool, int, int]:
        return not any(group.carries(each.group) for each in keyspace.partitions), group.size, group.id

    return min(fitting, key=cost, default=None)
