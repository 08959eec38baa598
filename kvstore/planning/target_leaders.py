"""The preferred leaders of the shared groups in a target layout (pure).

Groups on the same nodes have different leaders, because a partition that changes between them names its new group by
the leader (`partitioning/hand_over.py`). If there are more such groups than nodes, the surplus ones are merged into
others. Leaders are balanced by the operations of their partitions, and between equal nodes by those of their machines.

`LeaderChoice.choose` is the entry point. It works on placement units, which are partitions that move together
(`target_layout.py`), and puts the leader first in `unit.after`. Nodes are compared by the operations per second that
they lead, divided by their weight (`_level`).
"""

from collections import Counter
from collections.abc import Iterable
from statistics import fmean
from typing import Final

from kvstore.core.ids import NodeId
from kvstore.partitioning.ring import Ring
from kvstore.planning.failure_domains import machine_of
from kvstore.planning.target_layout import BUSY_OPERATIONS, GROUPS_PER_NODE_MAX, TOLERANCE, Goal, Item, PlacementUnit

IDLE_OPERATIONS: Final = 10
"""Operations per second that are added for each partition, so that idle partitions count by their number."""


class LeaderChoice:
    """Reorders the replica lists of placement units in place, and may split units so that more nodes lead."""

    def __init__(self, ring: Ring, goal: Goal, units: list[PlacementUnit]) -> None:
        self._ring = ring
        self._goal = goal
        self._all = units
        self._nodes = goal.receivers(ring)
        self._rates = goal.partition_rates(ring)
        self._load = {unit: self._load_of(unit.items) for unit in units if unit.is_shared}
        self._led: dict[NodeId, float] = dict.fromkeys(ring.nodes, 0.0)
        self._machines: dict[tuple[str, str], list[NodeId]] = {}
        for node in ring.nodes.values():
            if node.is_member:
                self._machines.setdefault(machine_of(node), []).append(node.id)
        # The units that have a leader already, by their set of nodes.
        self._siblings: dict[frozenset[NodeId], list[PlacementUnit]] = {}
        self.merged: dict[PlacementUnit, PlacementUnit] = {}
        """Units that join the group of another one in the end."""

    def _load_of(self, items: Iterable[Item]) -> float:
        return sum(item.partitions * (IDLE_OPERATIONS + self._rates.get(item.keyspace, 0.0)) for item in items)

    def _level(self, node: NodeId, more: float = 0.0) -> float:
        return (self._led[node] + more) / self._ring.nodes[node].weight

    def _least_loaded(self, nodes: Iterable[NodeId], more: float = 0.0) -> NodeId:
        def order(node: NodeId) -> tuple[float, float]:
            machine = self._machines.get(machine_of(self._ring.nodes[node]), [node])
            return self._level(node, more), fmean(map(self._level, machine))

        return min(nodes, key=order)

    def _free(self, unit: PlacementUnit) -> list[NodeId]:
        """Return the nodes of a unit that lead no group on the same nodes."""
        taken = {each.after[0] for each in self._siblings.get(frozenset(unit.after), ())}
        return [node for node in unit.after if node not in taken]

    def _lead(self, unit: PlacementUnit, node: NodeId) -> None:
        unit.after.insert(0, unit.after.pop(unit.after.index(node)))
        self._led[node] += self._load[unit]

    def _add(self, unit: PlacementUnit, leader: NodeId) -> None:
        self._lead(unit, leader)
        self._siblings.setdefault(frozenset(unit.after), []).append(unit)

    def choose(self) -> None:
        """Keep the present leaders where that is possible, choose the others, then balance if the goal says so."""
        ordered = sorted(self._load, key=lambda unit: (set(unit.after) != set(unit.before), -unit.cost))
        rest = []
        kept = set()
        for unit in ordered:
            leader = self._goal.successors.get(unit.before[0], unit.before[0])
            if leader in self._free(unit) and unit.origin not in kept:
                self._add(unit, leader)
                kept.add(unit.origin)
            else:
                rest.append(unit)
        for unit in rest:
            if free := self._free(unit):
                self._add(unit, self._least_loaded(free, self._load[unit]))
            else:
                sibling = self.merged[unit] = min(self._siblings[frozenset(unit.after)], key=self._load.__getitem__)
                self._load[sibling] += self._load[unit]
                self._led[sibling.after[0]] += self._load.pop(unit)
        while self._goal.balance and (self._move_one() or self._split_one()):
            pass

    def _is_better(self, leader: NodeId, node: NodeId, load: float) -> bool:
        """Return whether a node that takes this load from a leader stays clearly below what that leader has now."""
        return node in self._nodes and self._level(node, load) < (1 - self._goal.tolerance) * self._level(leader)

    def _move_one(self) -> bool:
        """Give one unit to a clearly less loaded leader. Return False if there is no such move."""
        for unit in sorted(self._load, key=lambda each: (-self._level(each.after[0]), -self._load[each])):
            leader = unit.after[0]
            load = self._load[unit]
            if better := [node for node in self._free(unit) if self._is_better(leader, node, load)]:
                self._led[leader] -= load
                self._lead(unit, self._least_loaded(better))
                return True
        return False

    def _split_one(self) -> bool:
        """Give half of a unit to a node that leads less than half of the average.

        A unit on all nodes is not split: one leader needs the least work (`spreading.py` decides about those).
        """
        counts = Counter(len(unit.after) for unit in self._load)
        average = sum(self._led.values()) / sum(self._ring.nodes[node].weight for node in self._nodes)

        for unit in sorted(self._load, key=lambda each: (-self._level(each.after[0]), -self._load[each])):
            leader = unit.after[0]
            size = len(unit.after)
            idle = [node for node in self._free(unit) if self._level(node) < average / 2]
            if not idle or len(unit.items) < 2 or size >= len(self._nodes) or unit in self.merged.values():
                continue
            if counts[size] >= GROUPS_PER_NODE_MAX * len(self._nodes) or self._has_dead_node(unit):
                continue

            node = self._least_loaded(idle)
            items = unit.choose(unit.cost / 2)
            load = self._load_of(items)
            if len(items) < len(unit.items) and self._is_better(leader, node, load) and self._may_split(unit):
                part = unit.split_off(items)
                self._all.append(part)
                self._load[part] = load
                self._load[unit] -= load
                self._led[leader] -= load
                self._add(part, node)
                return True
        return False

    def _may_split(self, unit: PlacementUnit) -> bool:
        """The check that starts automatic balancing, which has a wider tolerance, splits only busy groups."""
        measured = self._load[unit] - IDLE_OPERATIONS * sum(item.partitions for item in unit.items)
        return self._goal.tolerance <= TOLERANCE or measured >= BUSY_OPERATIONS

    def _has_dead_node(self, unit: PlacementUnit) -> bool:
        return not all(self._ring.nodes[node].is_member for node in unit.before)
