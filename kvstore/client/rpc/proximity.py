"""Finds the nodes that are near a client, for the requests that any replica can serve.

The time of an answer includes disks and quorums, so slow answers only start a *survey*. It pings the nodes that gave
them, and the other replicas only if one of those is distant. In one data centre a client thus opens no more connections
than it uses. `routes/routing.py` then chooses among the nodes that the survey has ranked best.

The distance of a node is the shortest round trip since its connection was opened. Load cannot raise that minimum, so
clients do not move back and forth between busy nodes. But a busy node would seem distant to a client that has
connected during the load, so surveys wait until no node says that it is busy.

A node under moderate load also answers late, but by varying times. It gets more pings, so that one of them arrives
between two of its steps.
"""

from asyncio import gather
from collections.abc import Awaitable, Callable, Iterable, Mapping
from math import inf
from typing import Final

from kvstore.client.routes.routing import ClusterMap
from kvstore.core.ids import PartitionId

NEAR_S: Final = 0.010
"""A node with a round trip of at most this many seconds is near, and a smaller difference does not count."""
FARTHER_FACTOR: Final = 1.2
"""A node of the next rank also has a round trip that is longer by this factor."""
SLOW_ANSWERS_MIN: Final = 4
SURVEY_INTERVAL_S: Final = 30.0
"""A survey needs this many slow answers, and this many seconds since the last one."""
AFTER_BUSY_S: Final = 3.0
PINGS_MIN: Final = 4
PINGS_MAX: Final = 16
"""Pings of a node that seems distant, in each round of a survey: if their times are steady, and if they vary."""
STEADY_FACTOR: Final = 1.5
"""Pings are steady if none takes more than this many times the shortest round trip."""
STEP_S_MAX: Final = 0.04
"""The steps of a node that is not busy do not explain a longer round trip, so further pings would only delay a move."""

Ping = Callable[[str], Awaitable[float | None]]
"""Pings a node, and returns its shortest round trip in seconds; None if it does not answer."""


def ranks_of(round_trips_s: Mapping[str, float]) -> dict[str, int]:
    """Number the nodes by distance. Those at about the same distance have the same rank.

    >>> ranks_of({"n1": 0.300, "n2": 0.001, "n3": 0.220, "n4": 0.004, "n5": 0.230})
    {'n2': 0, 'n4': 0, 'n3': 1, 'n5': 1, 'n1': 2}
    """
    ranks = {}
    rank = -1
    limit_s = -inf
    for node in sorted(round_trips_s, key=round_trips_s.__getitem__):
        if round_trips_s[node] > limit_s:
            rank += 1
            limit_s = FARTHER_FACTOR * round_trips_s[node] + NEAR_S
        ranks[node] = rank
    return ranks


class Proximity:
    """Connections report slow answers. The pool begins a survey with the next request, if one `is_due`."""

    def __init__(self, cluster_map: ClusterMap, clock: Callable[[], float]) -> None:
        self._cluster_map = cluster_map
        self._clock = clock
        self.is_due = False
        self._next_survey_at = -inf
        self._busy_until = -inf
        self._slow_answers = 0
        self._slow_nodes: set[str] = set()
        self._replicas: set[str] = set()
        """The nodes that could have given the slow answers."""
        self._round_trips_s: dict[str, float] = {}

    def on_slow_answer(self, now: float, node: str, partition_id: PartitionId) -> None:
        """Handle an answer that any replica could have given and that took longer than `NEAR_S`, on any thread."""
        cluster_map = self._cluster_map
        if cluster_map.only_node or cluster_map.is_in_own_zone(node) or now < self._busy_until:
            return
        self._slow_answers += 1
        self._slow_nodes.add(node)
        self._replicas.update(cluster_map.replicas_of(partition_id))
        if self._slow_answers >= SLOW_ANSWERS_MIN and now >= self._next_survey_at and len(self._replicas) > 1:
            self._next_survey_at = inf
            self.is_due = True

    def on_busy(self, now: float) -> None:
        self._busy_until = now + AFTER_BUSY_S

    def on_hedged(self, node: str) -> None:
        """Include a node in the next survey. If a nearer one always answers first, it has no slow answers itself."""
        self._slow_nodes.add(node)

    async def survey(self, ping: Ping) -> None:
        """Measure round trips, and give the ranks to the cluster map."""
        earlier_round_trips_s = dict(self._round_trips_s)
        slow_nodes = sorted(self._slow_nodes)
        self._slow_nodes.clear()
        await self._measure(slow_nodes, ping)
        if self._cluster_map.ranks or any(self._round_trips_s.get(node, 0.0) > NEAR_S for node in slow_nodes):
            await self._measure(sorted(self._replicas), ping)
            ranks = ranks_of(self._round_trips_s)
            # A node that was busy meanwhile would seem distant, so the measurements are discarded.
            if self._clock() < self._busy_until:
                self._round_trips_s = earlier_round_trips_s
            elif ranks != self._cluster_map.ranks:
                self._cluster_map.set_ranks(ranks)
        self._slow_answers = 0
        self._next_survey_at = self._clock() + SURVEY_INTERVAL_S

    async def _measure(self, nodes: Iterable[str], ping: Ping) -> None:
        await gather(*(self._measure_node(node, ping) for node in nodes))

    async def _measure_node(self, node: str, ping: Ping) -> None:
        """A node that does not answer keeps its distance, so that the client returns to it after an outage."""
        longest_s = 0.0
        for number in range(1, PINGS_MAX + 1):
            began_at = self._clock()
            round_trip_s = await ping(node)
            if round_trip_s is None:
                return
            self._round_trips_s[node] = round_trip_s
            if round_trip_s <= NEAR_S:
                return

            if number > 1:  # the first ping may have waited for a connection
                longest_s = max(longest_s, self._clock() - began_at)
            may_be_load = round_trip_s <= STEP_S_MAX and longest_s > STEADY_FACTOR * round_trip_s
            if number >= PINGS_MIN and not may_be_load:
                return
