"""Keeps leader keyspaces in one Raft group, and gathers their partitions there (pure).

A commit across groups costs several times as much as one within a group, and a batch becomes one call for each group.
So a keyspace stays *whole* if an operator has pinned it, or if it is whole now and most of its calls span partitions.

The planner sees a whole keyspace as one large partition, which it can move but not divide. The partitions of a pinned
keyspace that are in other groups are *strays*: they move to the nodes of that large partition, and then change to its
group (a hand-over, `partitioning/hand_over.py`).

`fuse` puts that large partition into one placement unit (`target_layout.py`), the keyspace's *home*.
"""

from collections.abc import Iterable, Iterator, Mapping
from math import inf
from typing import Final

from kvstore.core.ids import KeyspaceId, NodeId, ReplicaSetId
from kvstore.core.staged_names import is_intents, owner_name
from kvstore.core.text_format import format_names
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.partitioning.ring import Ring
from kvstore.planning.cluster_plan import Advice, Grouping
from kvstore.planning.disk_room import DiskRoom
from kvstore.planning.spreading import CallMix
from kvstore.planning.target_layout import BUSY_OPERATIONS, Goal, Item, PlacementUnit, bytes_of

SPANNING_CALLS_MIN: Final = 50
"""Fewer calls, such as those that fill a new keyspace, say nothing about its load."""
RELEASE_RATIO: Final = 4
"""A keyspace that was kept for its load may be divided once it has this many single calls for each spanning one."""
NAMES_MAX: Final = 5


def groupings_of(ring: Ring, goal: Goal) -> dict[KeyspaceId, Grouping]:
    """Return the choices of operators, and the keyspaces that stay whole because of their present load."""
    groupings: dict[KeyspaceId, Grouping] = {}
    for number in sorted({*goal.groupings, *goal.calls}):
        keyspace = ring.keyspace_by_id(number)
        if keyspace is None:
            continue
        recorded = goal.groupings.get(number)
        if recorded is Grouping.PINNED or recorded is Grouping.DIVIDED:
            groupings[number] = recorded
        elif _stays_whole_for_load(keyspace, goal):
            groupings[number] = Grouping.KEPT_FOR_LOAD
    return groupings


def _stays_whole_for_load(keyspace: Keyspace, goal: Goal) -> bool:
    if not keyspace.is_in_one_group or len(keyspace.partitions) == 1 or _needs_room(keyspace, goal):
        return False

    calls = goal.calls.get(keyspace.id, CallMix())
    if keyspace.id not in goal.groupings:
        return calls.spanning >= max(SPANNING_CALLS_MIN, calls.single)

    # Nodes forget their counts at a restart. So a quiet time does not end the decision; only another load does.
    is_busy = goal.load.get(keyspace.id, 0.0) >= BUSY_OPERATIONS
    return not (is_busy and calls.single > RELEASE_RATIO * calls.spanning)


def _needs_room(keyspace: Keyspace, goal: Goal) -> bool:
    """Return whether one of its nodes has less room left than the keyspace takes."""
    size_bytes = sum(goal.size_of(keyspace.id, each.id) for each in keyspace.partitions)
    return any(goal.room.get(node, inf) < size_bytes for node in keyspace.partitions[0].replicas)


class WholeKeyspaces:
    """Changes the units of one plan: `fuse` before the layout is planned, `unfuse` after the leaders are chosen."""

    def __init__(self, ring: Ring, groupings: Mapping[KeyspaceId, Grouping], room: DiskRoom) -> None:
        self._ring = ring
        self._room = room
        self._whole = {number for number, grouping in groupings.items() if grouping is not Grouping.DIVIDED}
        self._items: dict[Item, list[Item]] = {}
        """For each fused item: the partitions that are on its nodes already."""
        self._strays: dict[Item, list[PlacementUnit]] = {}
        self.hand_overs: list[tuple[PlacementUnit, ReplicaSetId]] = []
        """Partitions that are on the right nodes in another group, and their target. They are handed over first."""

    def fuse(self, units: list[PlacementUnit]) -> None:
        """Replace the partitions of each whole keyspace in a pool by one item."""
        parts: dict[KeyspaceId, dict[PlacementUnit, list[Item]]] = {}
        for unit in units if self._whole else ():
            for item in unit.items:
                if unit.is_shared and item.keyspace in self._whole:
                    parts.setdefault(item.keyspace, {}).setdefault(unit, []).append(item)

        for found in parts.values():
            # A hand-over needs all replicas. So the keyspace is gathered only after its dead nodes are replaced.
            has_dead_node = not all(self._ring.nodes[node].is_member for unit in found for node in unit.before)
            for together in [{unit: items} for unit, items in found.items()] if has_dead_node else [found]:
                self._fuse_keyspace(together)
        units[:] = [unit for unit in units if unit.items]

    def _fuse_keyspace(self, found: Mapping[PlacementUnit, list[Item]]) -> None:
        home = self._choose_home(found)
        parts = [unit.split_off(items) for unit, items in found.items()]
        on_same_nodes = [part for part in parts if set(part.before) == set(home.before)]

        items = [item for part in parts for item in part.items]
        # The fused item borrows the id of one partition, and has the cost and the size of all, strays included.
        fused = found[home][0]._replace(
            cost=sum(part.cost for part in parts), size_bytes=bytes_of(items), partitions=len(items)
        )
        home.items.append(fused)
        home.cost += fused.cost

        self._items[fused] = [item for part in on_same_nodes for item in part.items]
        self._strays[fused] = [part for part in parts if part not in on_same_nodes]
        self.hand_overs += [(part, home.origin) for part in on_same_nodes if part.origin != home.origin]

    def _choose_home(self, found: Mapping[PlacementUnit, list[Item]]) -> PlacementUnit:
        """Return the unit whose nodes have room for the keyspace, and need the fewest copies."""

        def lacked_by(node: NodeId) -> list[Item]:
            return [item for unit, items in found.items() if node not in unit.before for item in items]

        lacking = {node: lacked_by(node) for unit in found for node in unit.before}

        def order(unit: PlacementUnit) -> tuple[bool, int, int, ReplicaSetId]:
            lacks_room = any(bytes_of(lacking[node]) > self._room.left(node) for node in unit.before)
            copies = sum(len(lacking[node]) for node in unit.before)
            return lacks_room, copies, -len(found[unit]), unit.origin

        return min(found, key=order)

    def unfuse(self, units: list[PlacementUnit], merged: dict[PlacementUnit, PlacementUnit]) -> None:
        """Restore the partitions. Add the strays to the units, and to those that are `merged` into others."""
        for unit in list(units) if self._items else ():
            for stray in [stray for item in unit.items for stray in self._strays.get(item, ())]:
                stray.after = list(unit.after)
                units.append(stray)
                # The stray ends in the group of its home, or in the group into which the home itself is merged.
                merged[stray] = merged.get(unit, unit)
                # A node that is new to the unit has reserved room for the whole keyspace already.
                for node in set(unit.after).intersection(unit.before):
                    self._room.take(node, stray.copied_to(node))
            unit.items = [each for item in unit.items for each in self._items.get(item, [item])]


def whole_keyspace_advice(ring: Ring, goal: Goal) -> Iterator[Advice]:
    """Say which keyspaces do not use all nodes, why that is so, and how to divide them."""
    nodes = len(goal.receivers(ring))
    groupings = groupings_of(ring, goal)
    reasons = {
        Grouping.KEPT_FOR_LOAD: "the load is mainly transactions or batches across partitions",
        Grouping.PINNED: "of `keyspace spread --leaders 1`",
    }

    for grouping, reason in reasons.items():
        found = filter(None, (ring.keyspace_by_id(number) for number, each in groupings.items() if each is grouping))
        if keyspaces := [each for each in found if each.settings.replicas < nodes]:
            first, *others = keyspaces
            name = owner_name(first.name)
            subject = (
                f"the transactions of keyspace {name} stay" if is_intents(first.name) else f"keyspace {name} stays"
            )
            yield Advice(
                f"{subject} in one Raft group, on {first.settings.replicas} of {nodes} nodes, because {reason}"
                + _likewise(others),
                "Calls on several keys cost several times as much across groups. To use all nodes anyway:",
                f"kvstore keyspace spread {name}",
            )


def _likewise(others: Iterable[Keyspace]) -> str:
    names = [owner_name(each.name) for each in others]
    return f" (likewise {format_names(names, NAMES_MAX)})" if names else ""
