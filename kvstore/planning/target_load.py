"""Balances the operations of a target layout whose bytes are balanced already (pure).

A node bears the operations of every partition of which it has a replica. A busy node gives busy partitions to a quiet
one, and takes idle ones in return if the bytes require that. So the bytes stay balanced, and nothing moves back when
the load ends. In a plan that copies anyway, as after a join, the exchanges choose which partitions the new nodes get,
and add no copy to another node.

`balance_load` is the entry point. It exchanges placement units, which are partitions that move together
(`target_layout.py`). The `cost` of a unit stands for its bytes, and is balanced within its pool. Nodes are compared by
their load, divided by their fair share of it (`_level`).
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import filterfalse, product
from typing import Final, NamedTuple

from kvstore.core.ids import NodeId
from kvstore.partitioning.ring import Ring
from kvstore.planning.disk_room import DiskRoom
from kvstore.planning.failure_domains import FailureDomains
from kvstore.planning.target_layout import (
    BUSY_OPERATIONS,
    GROUPS_PER_NODE_MAX,
    NEGLIGIBLE,
    TOLERANCE,
    Goal,
    Item,
    PlacementUnit,
    PoolId,
    join_equal_units,
    pool_of,
)

LOAD_TOLERANCE: Final = 0.1
"""A node within this fraction of its share gives nothing away: rates vary more than sizes."""
EXCHANGES_PER_NODE_MAX: Final = 8
"""Limits the time for one plan. The next plan continues."""


class _Part(NamedTuple):
    """Partitions of a placement unit that could move together."""

    unit: PlacementUnit
    items: list[Item]
    cost: int
    rate: float


class _Pool:
    """The placement units of one kind and number of replicas, and how far the cost on each node exceeds its share."""

    def __init__(self, units: list[PlacementUnit], fractions: dict[NodeId, float]) -> None:
        self.units = units
        cost = sum(unit.cost for unit in units)
        self.excess = {node: -fraction * cost for node, fraction in fractions.items()}
        for unit in units:
            for node in unit.after:
                self.excess[node] += unit.cost

        # Large partitions can leave every node beyond the tolerance. That must not keep small, busy ones together.
        self._slack = {
            node: max(TOLERANCE * fraction * cost, abs(self.excess[node]) + NEGLIGIBLE * fraction * cost)
            for node, fraction in fractions.items()
        }

    def stays_balanced(self, node: NodeId, gained: int) -> bool:
        """Return whether a node that gains this cost is within the tolerance, or hardly further from it than before."""
        return abs(self.excess[node] + gained) <= self._slack[node]


def balance_load(
    ring: Ring, goal: Goal, domains: FailureDomains, units: list[PlacementUnit], room: DiskRoom
) -> list[PlacementUnit]:
    """Return the units after the exchanges. There are none while a node that leaves or is dead has replicas."""
    if not goal.balance or sum(goal.load.values()) < BUSY_OPERATIONS or ring.changes:
        return units
    nodes = set(goal.receivers(ring))
    if not all({*unit.before, *unit.after} <= nodes for unit in units):
        return units
    return _Exchanges(ring, goal, domains, units, room).run()


class _Exchanges:
    """Changes placement units in place, and splits those of shared groups."""

    def __init__(
        self, ring: Ring, goal: Goal, domains: FailureDomains, units: list[PlacementUnit], room: DiskRoom
    ) -> None:
        self._room = room
        self._nodes = goal.receivers(ring)
        arriving = {node for unit in units for node in unit.after if node not in unit.before}
        self._may_copy_to = arriving or set(self._nodes)
        self._rates = goal.partition_rates(ring)
        self._overlap = domains.overlap
        self._level_max = 1 + max(LOAD_TOLERANCE, goal.tolerance)
        self._load: defaultdict[NodeId, float] = defaultdict(float)
        self._share: defaultdict[NodeId, float] = defaultdict(float)
        self._pools: list[_Pool] = []
        by_pool: defaultdict[PoolId, list[PlacementUnit]] = defaultdict(list)
        for unit in units:
            by_pool[pool_of(ring, goal, unit, len(unit.after))].append(unit)
        for pool_id, members in by_pool.items():
            self._add_pool(members, domains.shares(self._nodes, pool_id.replicas))

    def _add_pool(self, units: list[PlacementUnit], fractions: dict[NodeId, float]) -> None:
        self._pools.append(_Pool(units, fractions))
        for unit in units:
            if rate := self._part(unit, unit.items).rate:
                for node in self._nodes:
                    self._load[node] += rate * (node in unit.after)
                    self._share[node] += rate * fractions[node]

    def run(self) -> list[PlacementUnit]:
        failed: set[tuple[NodeId, NodeId]] = set()
        for _ in range(EXCHANGES_PER_NODE_MAX * len(self._nodes)):
            for pair in filterfalse(failed.__contains__, self._uneven_pairs()):
                if any(self._exchange(pool, *pair) for pool in self._pools):
                    failed = {each for each in failed if set(pair).isdisjoint(each)}
                    break
                failed.add(pair)
            else:
                break
        return [unit for pool in self._pools for unit in pool.units]

    def _level(self, node: NodeId, more: float = 0.0) -> float:
        return (self._load[node] + more) / max(1.0, self._share[node])

    def _uneven_pairs(self) -> Iterable[tuple[NodeId, NodeId]]:
        """Return each busy node above the tolerance with each node below its share, the most uneven first."""
        nodes = sorted(self._nodes, key=self._level)
        busy = [node for node in nodes if self._load[node] >= BUSY_OPERATIONS and self._level(node) > self._level_max]
        return product(reversed(busy), [node for node in nodes if self._level(node) < 1])

    def _exchange(self, pool: _Pool, giver: NodeId, taker: NodeId) -> bool:
        """Move load between two nodes, with the fewest bytes for each operation. Return False if that is impossible."""
        amount = min(self._load[giver] - self._share[giver], self._share[taker] - self._load[taker])
        units = (each for each in self._movable(pool, giver, taker) if any(map(self._rate, each.items)))
        parts = _distinct(self._busy_part(pool, each, amount) for each in units)
        useful = (part for part in parts if self._level(giver, -part.rate) < self._level(giver) - TOLERANCE)

        for busy in sorted(useful, key=lambda part: part.cost / part.rate):
            for idle in self._returns(pool, busy, giver, taker):
                cost, rate = (busy.cost - idle.cost, busy.rate - idle.rate) if idle else (busy.cost, busy.rate)
                is_balanced = pool.stays_balanced(giver, -cost) and pool.stays_balanced(taker, cost)
                if (
                    is_balanced
                    and self._is_better(giver, taker, rate)
                    and self._fits(busy, taker)
                    and self._fits(idle, giver)
                ):
                    self._move(pool, busy, giver, taker)
                    if idle:
                        self._move(pool, idle, taker, giver)
                    join_equal_units(pool.units)
                    return True
        return False

    def _fits(self, part: _Part | None, node: NodeId) -> bool:
        return part is None or self._room.admits(node, part.unit.copied_to(node, part.items))

    def _returns(self, pool: _Pool, busy: _Part, giver: NodeId, taker: NodeId) -> Iterator[_Part | None]:
        """Yield what the giver could get for a part: nothing first, then parts with ever more operations."""
        yield None
        parts = _distinct(self._idle_part(pool, each, busy) for each in self._movable(pool, taker, giver))
        yield from sorted(parts, key=lambda part: (part.rate, part.cost))

    def _is_better(self, giver: NodeId, taker: NodeId, rate: float) -> bool:
        """Return whether both nodes end clearly below the present level of the giver."""
        return max(self._level(giver, -rate), self._level(taker, rate)) < self._level(giver) - TOLERANCE

    def _movable(self, pool: _Pool, giver: NodeId, taker: NodeId) -> Iterator[PlacementUnit]:
        for unit in [each for each in pool.units if giver in each.after and taker not in each.after]:
            may_take = taker in unit.before or taker in self._may_copy_to
            if may_take and self._overlap({*unit.after, taker} - {giver}) <= self._overlap(unit.after):
                yield unit

    def _part(self, unit: PlacementUnit, items: list[Item]) -> _Part:
        return _Part(unit, items, sum(item.cost for item in items), sum(map(self._rate, items)))

    def _rate(self, item: Item) -> float:
        return item.partitions * self._rates.get(item.keyspace, 0.0)

    def _can_split(self, pool: _Pool, unit: PlacementUnit) -> bool:
        # An exchange may split two units: the busy one, and the one that is given in return.
        return len(unit.items) > 1 and len(pool.units) + 2 <= GROUPS_PER_NODE_MAX * len(self._nodes)

    def _busy_part(self, pool: _Pool, unit: PlacementUnit, amount: float) -> _Part:
        """Return the busiest partitions of a unit, with about this many operations together."""
        if not self._can_split(pool, unit):
            return self._part(unit, unit.items)
        chosen: list[Item] = []
        for item in sorted(filter(self._rate, unit.items), key=self._rate, reverse=True):
            if chosen and self._rate(item) / 2 > amount:
                break
            chosen.append(item)
            amount -= self._rate(item)
        return self._part(unit, chosen)

    def _idle_part(self, pool: _Pool, unit: PlacementUnit, busy: _Part) -> _Part:
        """Return partitions of a unit that cost about as much as a busy part, and have far fewer operations."""
        idle = [item for item in unit.items if 2 * self._rate(item) / item.cost < busy.rate / busy.cost]
        if not idle or not self._can_split(pool, unit):
            return self._part(unit, unit.items)
        return self._part(unit, PlacementUnit(unit.origin, True, unit.before, [], idle).choose(busy.cost))

    def _move(self, pool: _Pool, part: _Part, giver: NodeId, taker: NodeId) -> None:
        unit = part.unit
        if len(part.items) < len(unit.items):
            pool.units.append(unit := unit.split_off(part.items))
        unit.after[unit.after.index(giver)] = taker
        for node, sign in ((giver, -1), (taker, 1)):
            pool.excess[node] += sign * part.cost
            self._load[node] += sign * part.rate
            self._room.take(node, sign * unit.copied_to(node))


def _distinct(parts: Iterable[_Part]) -> Iterable[_Part]:
    """Return one part for each cost and rate. The others would have the same effect."""
    return {(part.cost, part.rate): part for part in parts}.values()
