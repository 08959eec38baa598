"""Vector clocks over lanes: which transactions certainly came before which.

A lane is a sequence of transactions that certainly came one after the other: a client's session, or, if the level does
not keep the order of sessions, transactions that directly follow each other in the graph. A clock holds the position
reached in each lane. The time taken is in proportion to the graph times the number of lanes.
"""

from bisect import bisect_right
from collections.abc import Hashable, Iterable, Mapping, Sequence
from operator import itemgetter

from chaos.checkers.isolation.graph import Points
from chaos.checkers.isolation.versions import UNKNOWN_WRITER, Chain

_LANES_MAX = 64  # limits lanes without a session; transactions beyond have none, so fewer orders are inferred

_Head = tuple[int, int, int, Chain]  # of a chain's first writer: rank in the order, lane, twice its position there
_Clock = list[int]  # a lane stands at 2n - 1 when its n-th transaction has begun, and at 2n when it has committed


class Lanes:
    """The lane of each transaction, and its position there.

    points and order are those of `graph`. sessions: the session of each transaction, whose transactions certainly came
    one after the other, or None.
    """

    def __init__(self, points: Points, order: Sequence[int], sessions: Sequence[Hashable], *, snapshots: bool) -> None:
        self.position_of: dict[int, tuple[int, int]] = {}  # transaction -> its lane, and its position there, from 1
        ends: dict[int, int] = {}  # the last transaction of each lane -> the lane
        length: list[int] = []
        lane_of: dict[Hashable, int] = {}  # by session
        followed: dict[int, list[int]] = {}  # transaction without a session -> its direct predecessors

        for point in order:
            node, is_last = divmod(point, 2) if snapshots else (point, 1)
            if node >= len(sessions) or not is_last:
                continue

            if sessions[node] is not None:
                lane = lane_of.setdefault(sessions[node], len(length))
            else:
                # A transaction without a session continues a lane that ends with a direct predecessor, or begins one.
                before = next((before for before in followed.pop(node, ()) if before in ends), None)
                lane = len(length) if before is None else ends.pop(before)
                if lane >= _LANES_MAX:
                    continue
                ends[node] = lane
                for successor in points[point]:
                    followed.setdefault(successor // 2 if snapshots else successor, []).append(node)

            if lane == len(length):
                length.append(0)
            length[lane] += 1
            self.position_of[node] = lane, length[lane]

        self.count = len(length)


class VectorClocks:
    """The clock of every point of a graph without cycles."""

    def __init__(self, points: Points, order: Sequence[int], lanes: Lanes, *, snapshots: bool) -> None:
        self._snapshots = snapshots
        self._lanes = lanes
        self._rank = [0] * len(points)
        for rank, point in enumerate(order):
            self._rank[point] = rank
        self._zero = [0] * lanes.count
        self._clocks = [self._zero] * len(points)
        self._compute(points, order)

    def of_key(self, chains: Iterable[Chain], junctions: Mapping[Chain, int]) -> "KeyClocks":
        """Return the clocks of some chains of one key. Every chain must have a junction."""
        heads: list[_Head] = []
        ends: dict[Chain, tuple[int, _Clock]] = {}
        rank = self._rank.__getitem__
        for chain in chains:
            junction = self._last_point(junctions[chain])
            last = max(
                (
                    self._last_point(node)
                    for node in (junctions[chain], chain.last_version.writer)
                    if node != UNKNOWN_WRITER
                ),
                key=rank,
            )
            ends[chain] = rank(last), self._clock_at_end(chain, junction)
            if chain.first_writer in self._lanes.position_of:
                lane, position = self._lanes.position_of[chain.first_writer]
                heads.append((self._rank[self._last_point(chain.first_writer)], lane, 2 * position, chain))
        return KeyClocks(heads, ends)

    def _clock_at_end(self, chain: Chain, junction: int) -> _Clock:
        """Return for each lane twice the number of transactions that cannot come after a chain.

        They had begun when its last version was committed, or had committed when a transaction that read it began.
        """
        at_reading = self._clocks[junction]
        if chain.last_version.writer == UNKNOWN_WRITER:
            return at_reading
        at_commit = self._clocks[self._last_point(chain.last_version.writer)]
        if not self._snapshots:
            return at_reading if chain.last_version.readers else at_commit
        return [max(begun + 1, committed) for begun, committed in zip(at_commit, at_reading, strict=True)]

    def _last_point(self, node: int) -> int:
        """Return the last point of a node: the commit, if it is a transaction."""
        return 2 * node + 1 if self._snapshots else node

    def _compute(self, points: Points, order: Sequence[int]) -> None:
        for point in order:
            clock = self._clocks[point]
            node = point // 2 if self._snapshots else point
            if node in self._lanes.position_of:
                lane, position = self._lanes.position_of[node]
                clock = clock.copy()
                clock[lane] = 2 * position if point == self._last_point(node) else 2 * position - 1
                self._clocks[point] = clock
            for successor in points[point]:
                other_clock = self._clocks[successor]
                if other_clock is self._zero:
                    self._clocks[successor] = clock
                elif other_clock is not clock:
                    self._clocks[successor] = list(map(max, other_clock, clock))


class KeyClocks:
    """Some chains of one key: the positions of their first writers, and the clocks at their ends."""

    def __init__(self, heads: list[_Head], ends: dict[Chain, tuple[int, _Clock]]) -> None:
        self._heads = sorted(heads, key=itemgetter(0))
        self._ranks = [head[0] for head in self._heads]
        self._ends = ends
        self._by_lane: dict[int, tuple[list[int], list[_Head]]] = {}
        for head in self._heads:
            positions, lane_heads = self._by_lane.setdefault(head[1], ([], []))
            positions.append(head[2])
            lane_heads.append(head)

    def clock_at_end(self, chain: Chain) -> _Clock:
        """Return the position of each lane at the end of a chain."""
        return self._ends[chain][1]

    def latest_predecessors(self, chain: Chain) -> list[Chain]:
        """Return the chains that began before this one ended, without those that began before the end of another of
        them.

        Had one of them come after this one, it would have replaced the version that the last readers of this one read.
        """
        rank, reached = self._ends[chain]
        latest = bisect_right(self._ranks, rank) - 1
        while latest >= 0 and not self._is_before(self._heads[latest], chain):
            latest -= 1
        if latest < 0:
            return []

        # Each lane may add the last predecessor there that the one found first does not cover.
        found = [self._heads[latest][3]]
        covered = self.clock_at_end(found[0])
        further: list[_Head] = []
        for lane, (reached_there, already) in enumerate(zip(reached, covered, strict=True)):
            if reached_there > already and lane in self._by_lane:
                positions, heads = self._by_lane[lane]
                position = bisect_right(positions, reached_there) - 1
                if position >= 0 and heads[position][3] is chain:
                    position -= 1
                if position >= 0 and positions[position] > already:
                    further.append(heads[position])

        for _, lane, doubled, before in sorted(further, key=itemgetter(0), reverse=True):
            if all(self.clock_at_end(other)[lane] < doubled for other in found):
                found.append(before)
        return found

    def _is_before(self, head: _Head, chain: Chain) -> bool:
        _, lane, doubled, before = head
        return before is not chain and doubled <= self.clock_at_end(chain)[lane]
