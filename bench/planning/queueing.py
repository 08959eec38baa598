"""A layered queueing network, simulated by Ciw: servers that take their work in batches, and share processors.

Ciw has no batch service. So each server is one customer of a closed network of three stations. It stays at IDLE until
it has work, and then visits its own station, for the time that all its waiting work takes.

    IDLE ──▶ CORES    processor sharing: with more busy servers than cores, all of them slow down
         └─▶ DEVICES  no sharing

Times are microseconds.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from math import inf
from random import Random
from typing import Any, NamedTuple

import ciw

from bench.planning.plan_costs import Cost

IDLE, CORES, DEVICES = 1, 2, 3


class Job(NamedTuple):
    kind: str
    """Jobs of one kind in a batch pay their fixed cost once."""
    cost: Cost
    ops: int
    then: Callable[[], None]


class Server:
    """An event loop, a thread or a disk. It serves all waiting jobs as one batch, and completes them together."""

    def __init__(self, station: int, variation: float = 0.0) -> None:
        """Fixed costs have a gamma distribution with this coefficient of `variation`; 1 is exponential."""
        self.station, self._variation = station, variation
        self.waiting: list[Job] = []
        self._batch: list[Job] = []
        self.customer: Any = None

    @property
    def now(self) -> float:
        return float(self.customer.simulation.current_time)

    def submit(self, kind: str, cost: Cost, ops: int, then: Callable[[], None] = lambda: None) -> None:
        """Add a job; `then` is called when it is complete."""
        self.waiting.append(Job(kind, cost, ops, then))
        if self.customer.node == IDLE:
            self.customer.service_end_date = self.now

    def idle_time(self) -> float:
        """Return the time until there is work, unless a job is submitted."""
        return 0.0 if self.waiting else inf

    def take(self) -> list[Job]:
        """Remove and return the jobs of the next batch."""
        batch, self.waiting = self.waiting, []
        return batch

    def begin(self, random: Random) -> float:
        """Begin a batch, and return its service time."""
        self._batch = batch = self.take()
        fixed = sum({job.kind: job.cost.fixed_us for job in batch}.values())
        if self._variation:
            fixed *= random.gammavariate(self._variation**-2, self._variation**2)
        return fixed + sum(job.cost.per_op_us * job.ops for job in batch)

    def end(self) -> None:
        for job in self._batch:
            job.then()


class Source(Server):
    """A server that also wakes up for arrivals, which are one job for all that are due."""

    def __init__(self, times: Sequence[float], cost: Cost, then: Callable[[Sequence[float]], None]) -> None:
        super().__init__(CORES)
        self._times, self._cost, self._then, self._taken = times, cost, then, 0

    def idle_time(self) -> float:
        if self.waiting or self._taken == len(self._times):
            return super().idle_time()
        return max(0.0, self._times[self._taken] - self.now)

    def take(self) -> list[Job]:
        if due := self._times[self._taken : bisect_right(self._times, self.now + 1e-3, self._taken)]:  # for rounding
            self._taken += len(due)
            self.waiting.append(Job("arrivals", self._cost, len(due), lambda: self._then(due)))
        return super().take()


class _Station(ciw.Node):  # type: ignore[misc]
    """Takes service times and routes from the servers, and keeps no records."""

    def get_service_time(self, customer: Any) -> float:
        server: Server = customer.layer
        return server.idle_time() if self.id_number == IDLE else server.begin(self.simulation.random)

    def next_node(self, customer: Any) -> Any:
        server: Server = customer.layer
        if self.id_number != IDLE:
            server.end()
        is_busy = self.id_number == IDLE or server.idle_time() == 0
        return self.simulation.nodes[server.station if is_busy else IDLE]

    def write_individual_record(self, customer: Any) -> None:
        pass


class _SharedStation(_Station, ciw.PSNode):  # type: ignore[misc]
    def update_all_service_end_dates(self) -> None:
        """Rounding can put the end of a service just before the present, where Ciw would never reach it."""
        super().update_all_service_end_dates()
        for customer in self.all_individuals:
            customer.service_end_date = max(customer.service_end_date, self.now)


class _OnlyAtTheStart(ciw.dists.Distribution):  # type: ignore[misc]
    """The gaps between arrivals. Ciw copies its distributions, and Python cannot copy the iterator of `Sequential`."""

    _next_gap = 0.0

    def sample(self, t: float | None = None, ind: Any = None) -> float:
        gap, self._next_gap = self._next_gap, inf
        return gap


def simulate(servers: Sequence[Server], cores: int) -> None:
    """Run the servers until none has work. The same servers give the same result."""

    def customer_of(number: int, *arguments: Any, **named: Any) -> Any:
        customer = ciw.Individual(number, *arguments, **named)
        customer.layer = servers[number - 1]
        customer.layer.customer = customer
        return customer

    network = ciw.create_network(
        arrival_distributions=[_OnlyAtTheStart(), None, None],
        batching_distributions=[ciw.dists.Deterministic(len(servers))] * 3,
        service_distributions=[ciw.dists.Deterministic(0.0)] * 3,
        routing=[[0.0] * 3] * 3,
        number_of_servers=[inf] * 3,
        ps_thresholds=[1, cores, 1],
    )
    ciw.seed(0)
    simulation = ciw.Simulation(network, node_class=[_Station, _SharedStation, _Station], individual_class=customer_of)
    simulation.random = Random(0)
    simulation.simulate_until_max_time(inf)
