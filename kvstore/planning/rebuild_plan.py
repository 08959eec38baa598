"""The moves that rebuild the replicas of nodes that are away, and why some replicas stay (pure).

Unlike `move_plan.py`, this never divides a Raft group, which would need all its replicas, and never lowers the number
of replicas of a keyspace. A replica that has no other place stays on its node, which may return. The new node is the
one that shares the fewest machines and zones with the others, and among those the emptiest.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import NamedTuple

from kvstore.core.ids import METADATA_GROUP, NodeId, ReplicaSetId
from kvstore.core.limits import REPLICAS_DEFAULT
from kvstore.core.text_format import format_names
from kvstore.partitioning.keyspaces import majority_of
from kvstore.partitioning.ring import Ring
from kvstore.planning.disk_room import DiskRoom
from kvstore.planning.failure_domains import FailureDomains
from kvstore.planning.move_plan import ChangeMembers, ReplicaList
from kvstore.planning.plan_review import MORE_ROOM, describe_replica_set
from kvstore.planning.target_layout import Goal, Item, bytes_of, final_replicas, present_units


class RebuildPlan(NamedTuple):
    """What can be done for the nodes that are away."""

    tasks: list[ChangeMembers]
    obstacles: dict[NodeId, str]
    """For each node that keeps replicas: the first of these, and why it stays."""


def plan_rebuild(
    ring: Ring, goal: Goal, away: Collection[NodeId], absent: Collection[NodeId], down: Collection[NodeId]
) -> RebuildPlan:
    """Plan the moves that follow the changes in progress.

    The replicas of the nodes in `away` move, and no move waits for those in `absent`. Each of the three collections
    includes the one before it.
    """
    replica_sets = list(_replica_sets(ring, goal))
    targets = _Targets(ring, goal, down)
    for _, replicas, items in replica_sets:
        for node in replicas:
            targets.load[node] += sum(item.cost for item in items)

    plan = RebuildPlan([], {})
    for replica_set_id, replicas, items in replica_sets:
        for node in [each for each in replicas if each in away]:
            obstacle = lacks_quorum(ring, replica_set_id, replicas, down)
            after = None if obstacle else targets.replace(replica_set_id, replicas, node, items)
            if after is not None:
                # A Raft group needs no confirmation of a single replica.
                is_raft = ring.place_of(replica_set_id) is None
                without = () if is_raft else tuple(each for each in replicas if each in absent)
                plan.tasks.append(ChangeMembers(replica_set_id, replicas, after, tuple(items), without))
                replicas = after
            elif node not in plan.obstacles:
                what = describe_replica_set(ring, replica_set_id, [item.partition for item in items])
                plan.obstacles[node] = f"{what}: {obstacle or targets.describe_lack(replicas)}"
    return plan


def lacks_quorum(ring: Ring, replica_set_id: ReplicaSetId, replicas: ReplicaList, down: Collection[NodeId]) -> str:
    """Return why the replicas that are up cannot continue without the others; empty if they can."""
    missing = [node for node in replicas if node in down or not ring.nodes[node].is_member]
    place = ring.place_of(replica_set_id)
    settings = None if place is None else place.keyspace.settings

    # Multileader replicas need no majority to serve, so one of two is enough.
    is_multileader = settings is not None and settings.mode == "multileader"
    needed = (len(replicas) + 1) // 2 if is_multileader else majority_of(len(replicas))
    if len(replicas) - len(missing) < needed:
        return f"no majority is up without {format_names(missing)}"

    # One of the two quorums is out of reach now. New replicas would form it, and the old ones the other quorum.
    if settings is not None and settings.mode == "leaderless" and settings.r + settings.w > settings.replicas:
        if len(missing) >= settings.w:
            return f"reads would miss the writes that only {format_names(missing)} acknowledged"
        if len(missing) >= settings.r:
            return f"reads that only {format_names(missing)} answered would miss later writes"
    return ""


def _replica_sets(ring: Ring, goal: Goal) -> Iterator[tuple[ReplicaSetId, ReplicaList, list[Item]]]:
    """Yield each replica set with its nodes and partitions. The metadata group is first: all other moves need it."""
    replicas: dict[ReplicaSetId, ReplicaList] = {METADATA_GROUP: ring.voters}
    items: dict[ReplicaSetId, list[Item]] = {}
    for units in present_units(ring, goal).values():
        for unit in units:
            replicas[unit.origin] = unit.before
            items.setdefault(unit.origin, []).extend(unit.items)
    for group in ring.groups:
        replicas.setdefault(group.id, group.replicas)

    for replica_set_id, nodes in (replicas | final_replicas(ring)).items():
        yield replica_set_id, nodes, items.get(replica_set_id, [])


class _Targets:
    """The nodes that may get replicas, with their load and room while a plan is made."""

    def __init__(self, ring: Ring, goal: Goal, down: Collection[NodeId]) -> None:
        self._ring = ring
        self._nodes = [name for name in goal.receivers(ring) if name not in down and ring.nodes[name].may_hold_replicas]
        self._overlap = FailureDomains(ring.nodes.values()).overlap
        self._room = DiskRoom(ring, goal.room, goal.size_of)
        self.load: Counter[NodeId] = Counter()

    def replace(
        self, replica_set_id: ReplicaSetId, replicas: ReplicaList, leaving: NodeId, items: list[Item]
    ) -> ReplicaList | None:
        """Return the replicas with another node in the place of one; None if no node can take it."""
        staying = tuple(node for node in replicas if node != leaving)
        size_bytes = bytes_of(items)
        candidates = [node for node in self._nodes if node not in replicas and self._room.admits(node, size_bytes)]
        if not candidates:
            # A voter that is away counts against the majority, so the metadata group is safer without it.
            return staying if replica_set_id == METADATA_GROUP and len(staying) >= REPLICAS_DEFAULT else None

        nodes = self._ring.nodes
        arriving = min(
            candidates,
            key=lambda node: (
                self._overlap([*staying, node]),
                nodes[node].drained,
                self.load[node] / nodes[node].weight,
            ),
        )
        self._room.take(arriving, size_bytes)
        self.load[arriving] += sum(item.cost for item in items)
        return tuple(arriving if node == leaving else node for node in replicas)

    def describe_lack(self, replicas: ReplicaList) -> str:
        if others := [node for node in self._nodes if node not in replicas]:
            return f"there is no room on {format_names(others)}; {MORE_ROOM}"
        return "no other node is up that could take a replica; add one"
