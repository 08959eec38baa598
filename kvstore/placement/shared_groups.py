"""Groups that carry partitions of many keyspaces: which there are, and which ones get a keyspace.

Each node leads one group of every replication factor in use, so a new keyspace needs no new group. The cost of a write
grows with the number of log entries, not with the number of partitions. So a keyspace with a replica on every node is
in one group. Any other is divided among the groups, so that all nodes store a part of it.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

import msgspec

from kvstore.core.ids import GroupId, NodeId
from kvstore.placement.keyspace_table import KeyspaceTable
from kvstore.placement.keyspaces import Keyspace, Partition
from kvstore.placement.nodes import NodeInfo
from kvstore.placement.ring_plan import plan_rows


class CarrierGroup(msgspec.Struct, frozen=True, array_like=True):
    """A Raft group, its nodes (the preferred leader first), and the number of partitions that it carries."""

    id: GroupId
    replicas: tuple[NodeId, ...]
    size: int = 0


def divide(total: int, parts: int) -> list[int]:
    """Divide a number as evenly as possible, the larger parts first.

    >>> divide(8, 3)
    [3, 3, 2]
    """
    share, rest = divmod(total, parts)
    return [share + (place < rest) for place in range(parts)]


def groups_on(groups: Iterable[CarrierGroup], nodes: Collection[NodeId]) -> list[CarrierGroup]:
    """Return the groups that have exactly these nodes. A partition can be handed over between them."""
    return [group for group in groups if set(group.replicas) == set(nodes)]


def choose_groups(groups: Sequence[CarrierGroup], partitions: int, nodes: int) -> list[tuple[CarrierGroup, int]]:
    """Return the groups for a new keyspace, out of those with its number of replicas, and how many partitions each
    gets. Groups with few partitions come first.
    """
    chosen = sorted(groups, key=lambda group: (group.size, group.id))
    del chosen[1 if len(chosen[0].replicas) == nodes else partitions :]
    return list(zip(chosen, divide(partitions, len(chosen)), strict=True))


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


def single_partitions(keyspaces: KeyspaceTable) -> Iterator[tuple[Keyspace, Partition]]:
    """Yield the partitions in leader mode that have a group of their own, as all had at format level 1."""
    for keyspace in keyspaces.with_own_replicas:
        if keyspace.settings.mode == "leader":
            yield from ((keyspace, each) for each in keyspace.partitions if not each.carrier)


def choose_target(groups: Sequence[CarrierGroup], keyspace: Keyspace, partition: Partition) -> CarrierGroup | None:
    """Return the group that is to take over a single partition: one on the same nodes, preferably with others of its
    keyspace, else with the fewest partitions. None if no group has these nodes.
    """
    used = {each.carrier for each in keyspace.partitions}
    fitting = groups_on(groups, partition.replicas)
    return min(fitting, key=lambda group: (group.id not in used, group.size, group.id), default=None)
