"""Dependency graph of transactions, and the search for cycles in it.

Nodes are transactions, numbered as in `transactions.Records`, and junctions. A junction stands between all transactions
that read the last version of a chain and all that certainly wrote after it, so that m readers and n writers need m + n
edges. Moments of real time are nodes, too, until a cycle has to be explained.

The search has two forms of the graph. In a serial order a transaction is one point. Under snapshot isolation it has
two, its snapshot and its commit: a transaction that depends on another took its snapshot after the other's commit, and
one that read what another replaced took it before. So a cycle of points is a cycle of transactions without two adjacent
rw edges, which is exactly what snapshot isolation forbids (Cerone and Gotsman, "Analysing Snapshot Isolation", theorem
10).
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from chaos.history import Instant, Operation, Outcome

WW, WR, RW, PROCESS, REALTIME, INFERRED, _FROM_JUNCTION = range(7)
# INFERRED: a ww edge that follows from the guarantees of a level; _PASS: from a junction, the second half of an rw edge
NAMES = ("ww", "wr", "rw", "process", "realtime", "ww")
_SHIFT = 3
_KIND = (1 << _SHIFT) - 1

Points = list[list[int]]  # the successors of each point


@dataclass(slots=True)
class Graph:
    """Edges by source node, each a target and a kind in one number."""

    edges: list[list[int]] = field(default_factory=list)

    def add_node(self) -> int:
        self.edges.append([])
        return len(self.edges) - 1

    def link(self, before: int, kind: int, after: int) -> None:
        """Add an edge of this kind. An edge from a transaction to itself has no meaning and is left out."""
        if before != after:
            self.edges[before].append(after << _SHIFT | kind)

    def link_from_junction(self, junction: int, after: int) -> None:
        self.edges[junction].append(after << _SHIFT | _FROM_JUNCTION)

    def drop_edges(self, kind: int) -> None:
        """Drop all edges of a kind."""
        self.edges = [[edge for edge in edges if edge & _KIND != kind] for edges in self.edges]

    def points(self, kinds: Iterable[int], *, snapshots: bool) -> Points:
        """Return the graph with edges of some kinds only. With snapshots, node n has the points 2n and 2n + 1."""
        allowed = {*kinds, *((_FROM_JUNCTION,) if RW in kinds else ())}
        if not snapshots:
            return [[edge >> _SHIFT for edge in edges if edge & _KIND in allowed] for edges in self.edges]
        points: Points = []
        for node, edges in enumerate(self.edges):
            chosen = [edge for edge in edges if edge & _KIND in allowed]
            points.append([(edge >> _SHIFT) * 2 + 1 for edge in chosen if edge & _KIND == RW])
            points[-1].append(2 * node + 1)
            points.append(
                [(edge >> _SHIFT) * 2 + (edge & _KIND == _FROM_JUNCTION) for edge in chosen if edge & _KIND != RW]
            )
        return points

    def kind_between(self, before: int, after: int, kinds: Sequence[int]) -> int:
        """Return the first of these kinds that an edge between the two nodes has."""
        present = {edge & _KIND for edge in self.edges[before] if edge >> _SHIFT == after}
        return next(kind for kind in kinds if kind in present)


def link_processes(graph: Graph, operations: Sequence[Operation]) -> None:
    """Link the operations of each client in order. One that timed out may take effect later than the next one, so it
    is not linked to it.
    """
    latest: dict[object, int] = {}
    for number in sorted(range(len(operations)), key=lambda number: operations[number].invoked_at):
        operation = operations[number]
        if operation.process in latest:
            graph.link(latest[operation.process], PROCESS, number)
        if operation.known_outcome is Outcome.OK:
            latest[operation.process] = number


def link_timeline(graph: Graph, operations: Sequence[Operation]) -> None:
    """Add real time with few edges. Each moment comes after the previous one and the operations that had returned,
    and before those invoked later.
    """
    moment: int | None = None
    is_new = False
    for returns, number in _events(operations):
        if returns:
            if not is_new:
                earlier = moment
                moment = graph.add_node()
                is_new = True
                if earlier is not None:
                    graph.link(earlier, REALTIME, moment)
            assert moment is not None, "it was just made"
            graph.link(number, REALTIME, moment)
        elif moment is not None:
            graph.link(moment, REALTIME, number)
            is_new = False


def link_real_time(graph: Graph, operations: Sequence[Operation]) -> None:
    """Link each operation to those that had returned before it was invoked, without moments, as an explanation needs
    it.

    Edges that follow from others are left out (Elle, section 5.1). Only the latest returned operations are kept: when
    an operation returns, it replaces those that were linked to it. So there are at most as many as clients.
    """
    latest: dict[int, None] = {}
    before: dict[int, tuple[int, ...]] = {}
    for returns, number in _events(operations):
        if returns:
            for other in before.pop(number):
                latest.pop(other, None)
            latest[number] = None
        else:
            before[number] = tuple(latest)
            for other in latest:
                graph.link(other, REALTIME, number)


def _events(operations: Sequence[Operation]) -> Iterator[tuple[bool, int]]:
    """Yield invocations and returns in the order of time. Events at one instant are concurrent."""
    events: list[tuple[Instant, bool, int]] = []
    for number, operation in enumerate(operations):
        events.append((operation.invoked_at, False, number))
        if operation.returned_at is not None:
            events.append((operation.returned_at, True, number))
    events.sort()
    return ((returns, number) for _, returns, number in events)


def topological_order(points: Points) -> list[int]:
    """Return the points in topological order (Kahn, 1962). The result is shorter than the graph exactly if it has a
    cycle.
    """
    incoming = [0] * len(points)
    for successors in points:
        for successor in successors:
            incoming[successor] += 1
    order = [point for point, count in enumerate(incoming) if not count]
    for point in order:
        for successor in points[point]:
            incoming[successor] -= 1
            if not incoming[successor]:
                order.append(successor)
    return order


def strongly_connected_components(points: Points) -> list[list[int]]:
    """Return the strongly connected components of two or more points (Tarjan, 1972), without recursion."""
    found: list[list[int]] = []
    number_of = [0] * len(points)  # in order of discovery from 1; 0: not visited yet
    lowest = [0] * len(points)  # the smallest number of an open point that each is known to reach
    open_points: list[int] = []  # visited, and in no component yet
    is_open = bytearray(len(points))
    numbered = 0

    for root in range(len(points)):
        if number_of[root]:
            continue
        numbered += 1
        number_of[root] = lowest[root] = numbered
        open_points.append(root)
        is_open[root] = True

        # The path stands for the call stack. Each iterator remembers where its point continues.
        path = [(root, iter(points[root]))]
        while path:
            point, successors = path[-1]
            for successor in successors:
                if not number_of[successor]:
                    numbered += 1
                    number_of[successor] = lowest[successor] = numbered
                    open_points.append(successor)
                    is_open[successor] = True
                    path.append((successor, iter(points[successor])))
                    break
                if is_open[successor]:
                    lowest[point] = min(lowest[point], number_of[successor])
            else:
                # All successors are done. A point that reaches no earlier one is the first of its component.
                path.pop()
                if path:
                    lowest[path[-1][0]] = min(lowest[path[-1][0]], lowest[point])
                if lowest[point] == number_of[point]:
                    found.append(_pop_component(point, open_points, is_open))

    return [component for component in found if len(component) > 1]


def _pop_component(root: int, open_points: list[int], is_open: bytearray) -> list[int]:
    component: list[int] = []
    while not component or component[-1] != root:
        component.append(open_points.pop())
        is_open[component[-1]] = False
    return component


@dataclass(slots=True)
class CycleSearch:
    """Searches for the cycle with the fewest transactions. Junctions and the two points of one transaction do not
    count.
    """

    points: Points
    transactions: int
    snapshots: bool
    steps_max: int  # edges to examine for a smaller cycle, once one is known
    steps: int = 0

    def smallest(self, components: Iterable[list[int]]) -> list[int]:
        """Return the points of the smallest cycle in these components, or of the smallest found within `steps_max`."""
        best: list[int] = []
        length = len(self.points) + 1
        for component in sorted(components, key=len):
            members = set(component)
            for start in component:
                if best and (self.steps > self.steps_max or length <= 2):
                    return best
                found, shorter = self._smallest_through(start, members, length)
                if found:
                    best = found
                    length = shorter
        return best

    def _smallest_through(self, start: int, members: set[int], shorter_than: int) -> tuple[list[int], int]:
        """Return the smallest cycle through a point and its length, if below `shorter_than`: breadth first, edges
        without cost first.
        """
        came_from: dict[int, int] = {}
        depth = {start: 0}
        waiting = deque([start])
        end = start
        length = shorter_than

        while waiting and depth[waiting[0]] < length:
            point = waiting.popleft()
            for successor in self.points[point]:
                self.steps += 1
                further = depth[point] + self._cost(point, successor)
                if successor == start and further < length:
                    end = point
                    length = further
                elif successor in members and further < depth.get(successor, length):
                    came_from[successor] = point
                    depth[successor] = further
                    (waiting.append if further > depth[point] else waiting.appendleft)(successor)

        cycle = [end] if length < shorter_than else []
        while cycle and cycle[-1] != start:
            cycle.append(came_from[cycle[-1]])
        return cycle[::-1], length

    def _cost(self, before: int, after: int) -> int:
        node = after >> self.snapshots
        return int(node < self.transactions and node != before >> self.snapshots)
