"""Machines and zones: how much a partition's replicas depend on each other, and each node's fair share of replicas.

If the replicas do not divide evenly among the zones, a zone gets an additional one, preferably the home zone
(`zones.py`).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from kvstore.core.ids import NodeId
from kvstore.partitioning.nodes import NodeInfo
from kvstore.planning.balancing import ZoneQuota, counts_with_home, spread_over

_BISECTIONS: Final = 60


class Overlap(NamedTuple):
    """Pairs of replicas that fail together. Less is better, and machines count before zones."""

    machines: int
    zones: int
    away: int = 0
    """Zones besides the home zone that have several replicas, and at least half of them (`zones.py`)."""


class _Bounds(NamedTuple):
    weight: int
    least: int
    most: int


def machine_of(node: NodeInfo) -> tuple[str, str]:
    """Return a key that the nodes on one server have in common."""
    return (node.machine, "") if node.machine else ("", node.id)


class FailureDomains:
    """The machines and zones of the nodes of a cluster. Without a `home`, any zone may have a surplus replica."""

    def __init__(self, nodes: Iterable[NodeInfo], home: str | None = None) -> None:
        self._home = home
        self._nodes = {node.id: node for node in nodes}
        self._overlaps: dict[frozenset[NodeId], Overlap] = {}

    def overlap(self, replicas: Iterable[NodeId]) -> Overlap:
        key = frozenset(replicas)
        if key not in self._overlaps:
            nodes = [self._nodes[name] for name in key]
            zones = [node.zone for node in nodes]
            self._overlaps[key] = Overlap(_pairs(map(machine_of, nodes)), _pairs(zones), self._away(zones))
        return self._overlaps[key]

    def _away(self, zones: list[str]) -> int:
        if self._home is None:
            return 0
        counts = [count for zone, count in Counter(zones).items() if zone != self._home]
        return sum(count > 1 and 2 * count >= len(zones) for count in counts)

    def shares(self, names: Collection[NodeId], replicas: int) -> dict[NodeId, float]:
        """Return the fraction of all replica lists that each of these nodes should be in. The sum is `replicas`.

        Shares follow the weights, as far as replica lists with the least overlap allow.
        """
        machines: dict[tuple[str, str], list[NodeInfo]] = {}
        for name in sorted(names):
            machines.setdefault(machine_of(self._nodes[name]), []).append(self._nodes[name])

        # A partition's replicas are spread over machines first, which bounds what each zone can have.
        spread = spread_over([len(nodes) for nodes in machines.values()], replicas)
        zones: dict[str, list[tuple[list[NodeInfo], _Bounds]]] = {}
        for nodes, least, most in zip(machines.values(), spread.least, spread.most, strict=True):
            zones.setdefault(nodes[0].zone, []).append((nodes, _Bounds(sum(n.weight for n in nodes), least, most)))
        sums = [_Bounds(*map(sum, zip(*(bounds for _, bounds in zone), strict=True))) for zone in zones.values()]

        spread = spread_over([bounds.most for bounds in sums], replicas)
        if self._home in zones and (counts := counts_with_home(spread, list(zones).index(self._home))):
            spread = ZoneQuota(counts, counts, extras=0)
        of_zones = [
            _Bounds(bounds.weight, max(bounds.least, least), max(bounds.least, most))
            for bounds, least, most in zip(sums, spread.least, spread.most, strict=True)
        ]

        # Divide the replicas among the zones, each zone's part among its machines, and each machine's among its nodes.
        shares: dict[NodeId, float] = {}
        for zone, of_zone in zip(zones.values(), _divide(replicas, of_zones), strict=True):
            for (nodes, _), of_machine in zip(zone, _divide(of_zone, [bounds for _, bounds in zone]), strict=True):
                parts = _divide(of_machine, [_Bounds(node.weight, 0, 1) for node in nodes])
                shares.update(zip((node.id for node in nodes), parts, strict=True))
        return shares


def _pairs(keys: Iterable[object]) -> int:
    return sum(count * (count - 1) // 2 for count in Counter(keys).values())


def _divide(total: float, parts: Sequence[_Bounds]) -> list[float]:
    """Divide a total in proportion to the weights, within the bounds.

    >>> _divide(2, [_Bounds(8, 0, 1), _Bounds(1, 0, 1), _Bounds(1, 0, 1)])
    [1, 0.5, 0.5]
    """

    def at(level: float) -> list[float]:
        return [min(part.most, max(part.least, level * part.weight)) for part in parts]

    low = 0.0
    high = float(total)
    for _ in range(_BISECTIONS):
        middle = (low + high) / 2
        low, high = (middle, high) if sum(at(middle)) < total else (low, middle)
    return [round(share, 12) for share in at(high)]
