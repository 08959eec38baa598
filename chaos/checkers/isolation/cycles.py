"""Finds the smallest cycle of the worst class, and explains each of its edges by what the transactions read.

Classes are searched from the worst on, first without the order of sessions and real time, then with it:
"G-single-realtime" is a cycle that needs a real-time edge. Lesser classes, which contain the worse ones, are reported
only if they show a smaller cycle.
"""

from collections.abc import Hashable, Iterable, Iterator, Mapping
from itertools import pairwise

from chaos.checkers.isolation.graph import (
    INFERRED,
    NAMES,
    PROCESS,
    REALTIME,
    RW,
    WR,
    WW,
    CycleSearch,
    Graph,
    strongly_connected_components,
)
from chaos.checkers.isolation.levels import CLASSES, G_NONADJACENT, CycleClass, Level
from chaos.checkers.isolation.transactions import READ, Records
from chaos.checkers.isolation.versions import Anomaly, Chain, KeyVersion, last_writes

_STEPS_MAX = 2_000_000  # edges examined to find a smaller cycle: a second or two
_DESCRIBED_MAX = 12  # transactions of a cycle that are described

Step = tuple[int, int, int]  # before, kind, after


def anomalies(
    graph: Graph, records: Records, chains: Mapping[Hashable, list[Chain]], level: Level
) -> Iterator[Anomaly]:
    """Yield cycles, each worse or smaller than those before it."""
    classes = CLASSES[: CLASSES.index(level.largest_forbidden) + 1]
    worst = len(classes)
    shortest = 0
    for order in (level.order_edges[:length] for length in range(len(level.order_edges) + 1)):
        if not _smallest(graph, len(records), level.largest_forbidden, order, steps_max=0):
            continue
        for index, cycle_class in enumerate(classes):
            steps = _smallest(graph, len(records), cycle_class, order)
            if steps and (index < worst or len(steps) < shortest):
                yield _describe(steps, records, chains, cycle_class)
                worst = min(index, worst)
                shortest = len(steps)


def _smallest(
    graph: Graph, transactions: int, cycle_class: CycleClass, order: tuple[int, ...], steps_max: int = _STEPS_MAX
) -> list[Step]:
    kinds = cycle_class.kinds + order
    points = graph.points(kinds, snapshots=cycle_class.nonadjacent_rw)
    found = strongly_connected_components(points)
    if not found:
        return []
    search = CycleSearch(points, transactions, cycle_class.nonadjacent_rw, steps_max)
    cycle = [point >> cycle_class.nonadjacent_rw for point in search.smallest(found)]
    nodes = [node for index, node in enumerate(cycle) if node != cycle[index - 1]]
    steps: list[Step] = []
    for index, node in enumerate(nodes):
        after = nodes[(index + 1) % len(nodes)]
        if node < transactions and after < transactions:
            steps.append((node, graph.kind_between(node, after, kinds), after))
        elif node < transactions:  # a junction follows, the middle of an rw edge
            steps.append((node, RW, nodes[(index + 2) % len(nodes)]))
    return steps


def _describe(
    steps: list[Step], records: Records, chains: Mapping[Hashable, list[Chain]], cycle_class: CycleClass
) -> Anomaly:
    name = "lost-update" if _is_lost_update(steps, records) else _name_of(steps, cycle_class)
    number_of = {before: f"T{place}" for place, (before, _, _) in enumerate(steps, start=1)}
    lines = [f"{len(steps)} transactions, each before the next and the last before the first"]
    lines += (f"{name} is {records.describe(number)}" for number, name in list(number_of.items())[:_DESCRIBED_MAX])
    for before, kind, after in steps[:_DESCRIBED_MAX]:
        why = _explain_edge(before, kind, after, records, chains)
        lines.append(f"{number_of[before]} before {number_of[after]} ({NAMES[kind]}): {why}")
    if len(steps) > _DESCRIBED_MAX:
        lines.append(f"… and {len(steps) - _DESCRIBED_MAX} more")
    return Anomaly(name, tuple(lines))


def _name_of(steps: list[Step], cycle_class: CycleClass) -> str:
    kinds = [kind for _, kind, _ in steps]
    name = cycle_class.name
    if cycle_class is G_NONADJACENT and kinds.count(RW) == 1:
        name = "G-single"
    if REALTIME in kinds:
        return f"{name}-realtime"
    return f"{name}-process" if PROCESS in kinds else name


def _is_lost_update(steps: list[Step], records: Records) -> bool:
    """Return whether two transactions read the same version of a key and both replaced it."""
    first, second = ({part[1:] for part in records.parts[before] if part[0] == READ} for before, _, _ in steps[:2])
    if len(steps) != 2 or sorted(kind for _, kind, _ in steps) not in ([WW, RW], [RW, INFERRED]):
        return False
    written = [set(last_writes(records.parts[before])) for before, _, _ in steps]
    return any(key in written[0] & written[1] for key, _ in first & second)


def _explain_edge(before: int, kind: int, after: int, records: Records, chains: Mapping[Hashable, list[Chain]]) -> str:
    if kind == PROCESS:
        return f"process {records.operations[before].process} ran them one after the other"
    if kind == REALTIME:
        return "the first had returned when the second was invoked"
    keys = {key: None for _, key, _ in records.parts[before]}
    touched = {key for _, key, _ in records.parts[after]}
    if kind == WR:
        return next(_explain_read(before, after, keys, chains))
    reasons = (
        reason
        for key in keys
        if key in touched
        for chain in chains.get(key, ())
        for reason in _explain_by_chain(chain, chains[key], before, kind, after)
    )
    return next(reasons, "their order follows from the others")


def _explain_read(
    before: int, after: int, keys: Iterable[Hashable], chains: Mapping[Hashable, list[Chain]]
) -> Iterator[str]:
    for key in keys:
        for chain in chains.get(key, ()):
            for version in chain.versions:
                if version.writer == before and after in version.readers:
                    yield f"{key!r}: the first wrote {version.value!r}, the second read it"


def _explain_by_chain(chain: Chain, chains: list[Chain], before: int, kind: int, after: int) -> Iterator[str]:
    """Yield reasons why one transaction came before another, as far as one chain of a key shows them."""
    inferred = ", which follows from other reads"
    for version, following in pairwise(chain.versions):
        yield from _explain_by_versions(chain.key, version, following, "", before, kind, after)
    for other in chains:
        if chain in other.predecessors and other.first_writer == after:
            start = next(version for version in other.versions if version.writer == after)
            suffix = "" if chain is chains[0] else inferred
            yield from _explain_by_versions(chain.key, chain.last_version, start, suffix, before, kind, after)


def _explain_by_versions(
    key: Hashable, version: KeyVersion, following: KeyVersion, suffix: str, before: int, kind: int, after: int
) -> Iterator[str]:
    """Yield the reason, if it lies in one version and the next."""
    if following.writer != after:
        return
    if kind in (WW, INFERRED) and version.writer == before:
        yield f"{key!r}: {version.value!r} was written before {following.value!r}{suffix}"
    elif kind == RW and before in version.readers:
        yield f"{key!r} was read before {following.value!r} was written{suffix}"
