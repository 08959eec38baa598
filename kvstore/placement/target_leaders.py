"""The preferred leaders of the shared groups in a target layout (pure).

Groups on the same nodes have different leaders, because a hand-over names its target by the leader. If there are more
such groups than nodes, the surplus ones are merged into others. Leaders are balanced by the operations of their
partitions, and between equal nodes by those of their machines.

*Siblings* are bundles that get the same nodes. The *level* of a node is the operations per second that it leads,
divided by its weight.
"""

from collections import Counter
from collections.abc import Iterable
from statistics import fmean
from typing import Final

from kvstore.core.ids import NodeId
from kvstore.placement.failure_domains import machine_of
from kvstore.placement.ring import Ring
from kvstore.placement.target_layout import BUSY_OPERATIONS, GROUPS_PER_NODE_MAX, TOLERANCE, Bundle, Goal, Item

IDLE_OPERATIONS: Final = 10
"""Operations per second that are added for each partition, so that idle partitions count by their number."""


class LeaderChoice:
    """Reorders the replica lists of bundles in place, and may split bundles so that more nodes lead."""

    def __init__(self, ring: Ring, goal: Goal, bundles: list[Bundle]) -> None:
        self._ring = ring
        self._goal = goal
        self._all = bundles
        self._nodes = goal.receivers(ring)
        self._rates = goal.partition_rates(ring)
        self._load = {bundle: self._load_of(bundle.items) for bundle in bundles if bundle.is_shared}
        self._led: dict[NodeId, float] = dict.fromkeys(ring.nodes, 0.0)
        self._machines: dict[tuple[str, str], list[NodeId]] = {}
        for node in ring.nodes.values():
            if node.is_member:
                self._machines.setdefault(machine_of(node), []).append(node.id)
        self._siblings: dict[frozenset[NodeId], list[Bundle]] = {}
        self.merged: dict[Bundle, Bundle] = {}
        """Bundles that join the group of another one in the end."""

    def _load_of(self, items: Iterable[Item]) -> float:
        return sum(item.partitions * (IDLE_OPERATIONS + self._rates.get(item.keyspace, 0.0)) for item in items)

    def _level(self, node: NodeId, more: float = 0.0) -> float:
        return (self._led[node] + more) / self._ring.nodes[node].weight

    def _least_loaded(self, nodes: Iterable[NodeId], more: float = 0.0) -> NodeId:
        def order(node: NodeId) -> tuple[float, float]:
            machine = self._machines.get(machine_of(self._ring.nodes[node]), [node])
            return self._level(node, more), fmean(map(self._level, machine))

        return min(nodes, key=order)

    def _free(self, bundle: Bundle) -> list[NodeId]:
        """Return the nodes of a bundle that lead no group on the same nodes."""
        taken = {each.after[0] for each in self._siblings.get(frozenset(bundle.after), ())}
        return [node for node in bundle.after if node not in taken]

    def _lead(self, bundle: Bundle, node: NodeId) -> None:
        bundle.after.insert(0, bundle.after.pop(bundle.after.index(node)))
        self._led[node] += self._load[bundle]

    def _add(self, bundle: Bundle, leader: NodeId) -> None:
        self._lead(bundle, leader)
        self._siblings.setdefault(frozenset(bundle.after), []).append(bundle)

    def choose(self) -> None:
        """Keep the present leaders where that is possible, choose the others, then balance if the goal says so."""
        ordered = sorted(self._load, key=lambda bundle: (set(bundle.after) != set(bundle.before), -bundle.cost))
        rest = []
        kept = set()
        for bundle in ordered:
            leader = self._goal.successors.get(bundle.before[0], bundle.before[0])
            if leader in self._free(bundle) and bundle.origin not in kept:
                self._add(bundle, leader)
                kept.add(bundle.origin)
            else:
                rest.append(bundle)
        for bundle in rest:
            if free := self._free(bundle):
                self._add(bundle, self._least_loaded(free, self._load[bundle]))
            else:
                sibling = self.merged[bundle] = min(self._siblings[frozenset(bundle.after)], key=self._load.__getitem__)
                self._load[sibling] += self._load[bundle]
                self._led[sibling.after[0]] += self._load.pop(bundle)
        while self._goal.balance and (self._move_one() or self._split_one()):
            pass

    def _is_better(self, leader: NodeId, node: NodeId, load: float) -> bool:
        """Return whether a node that takes this load from a leader stays clearly below what that leader has now."""
        return node in self._nodes and self._level(node, load) < (1 - self._goal.tolerance) * self._level(leader)

    def _move_one(self) -> bool:
        for bundle in sorted(self._load, key=lambda each: (-self._level(each.after[0]), -self._load[each])):
            leader = bundle.after[0]
            load = self._load[bundle]
            if better := [node for node in self._free(bundle) if self._is_better(leader, node, load)]:
                self._led[leader] -= load
                self._lead(bundle, self._least_loaded(better))
                return True
        return False

    def _split_one(self) -> bool:
        """Give half of a bundle to a node that leads less than half of the average.

        A bundle on all nodes is not split: one leader needs the least work (`spreading.py` decides about those).
        """
        counts = Counter(len(bundle.after) for bundle in self._load)
        average = sum(self._led.values()) / sum(self._ring.nodes[node].weight for node in self._nodes)

        for bundle in sorted(self._load, key=lambda each: (-self._level(each.after[0]), -self._load[each])):
            leader = bundle.after[0]
            size = len(bundle.after)
            idle = [node for node in self._free(bundle) if self._level(node) < average / 2]
            if not idle or len(bundle.items) < 2 or size >= len(self._nodes) or bundle in self.merged.values():
                continue
            if counts[size] >= GROUPS_PER_NODE_MAX * len(self._nodes) or self._has_dead_node(bundle):
                continue

            node = self._least_loaded(idle)
            items = bundle.choose(bundle.cost / 2)
            load = self._load_of(items)
            if len(items) < len(bundle.items) and self._is_better(leader, node, load) and self._may_split(bundle):
                part = bundle.split_off(items)
                self._all.append(part)
                self._load[part] = load
                self._load[bundle] -= load
                self._led[leader] -= load
                self._add(part, node)
                return True
        return False

    def _may_split(self, bundle: Bundle) -> bool:
        """The check for automatic balancing has a wider tolerance. For that, only a busy group is a reason to begin."""
        measured = self._load[bundle] - IDLE_OPERATIONS * sum(item.partitions for item in bundle.items)
        return self._goal.tolerance <= TOLERANCE or measured >= BUSY_OPERATIONS

    def _has_dead_node(self, bundle: Bundle) -> bool:
        return not all(self._ring.nodes[node].is_member for node in bundle.before)
