"""Catalog of faults: maps names on the command line to the faults of `kvstore/faults`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from random import Random
from typing import Final, NamedTuple

from kvstore.core.ids import METADATA_GROUP, NodeId, ReplicaSetId
from kvstore.faults import (
    ClientWeather,
    ClockDrift,
    ClockJump,
    Crash,
    CrashAt,
    DamageFile,
    FailingDisk,
    Fault,
    FullDisk,
    LeaderTransfer,
    Link,
    NetworkFaults,
    Partition,
    Pause,
    SlowDisk,
    StallAt,
    Stop,
    Weather,
    WipeDisk,
    between,
    bridge,
    halves,
    isolated,
    majority_ring,
    one_way,
)
from kvstore.faults.conditions import HEALTHY, Conditions, counterpart
from kvstore.faults.units import MILLI, TRUE_RATE
from kvstore.node.failpoints import POINTS


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The state of the cluster when a fault is drawn."""

    nodes: Sequence[NodeId]
    leaders: Mapping[ReplicaSetId, NodeId]
    """Leaders of the groups that the clients use; groups without a leader are missing."""
    rng: Random
    usual: Conditions = HEALTHY
    drift_rates: tuple[int, int] = (TRUE_RATE * 96 // 100, TRUE_RATE * 104 // 100)
    """The slowest and the fastest clock that may occur together."""
    hold_share: float = 0.0
    """How often a cut link delivers its messages later, instead of losing them."""

    def any_node(self) -> NodeId:
        return self.rng.choice(self.nodes)

    def any_leader(self) -> NodeId:
        """Return the leader of a random group, or any node if there is no leader."""
        return self.rng.choice(list(self.leaders.values()) or self.nodes)

    def victim(self) -> NodeId:
        """Return a leader in half of the cases, otherwise any node."""
        return self.any_leader() if self.rng.random() < 0.5 else self.any_node()

    def holds(self) -> bool:
        """Draw whether a cut link delivers its messages later, instead of losing them."""
        return self.hold_share > 0 and self.rng.random() < self.hold_share


class FaultAction(NamedTuple):
    """Faults to inject together, and the faults that undo them."""

    faults: tuple[Fault, ...]
    undo: tuple[Fault, ...] = ()


Draw = Callable[[ClusterState], Fault | tuple[Fault, ...]]


class FaultKind(NamedTuple):
    """An entry of the catalog."""

    about: str
    draw: Draw

    def draw_action(self, state: ClusterState) -> FaultAction:
        """Draw the faults of this kind, with those that undo them."""
        drawn = self.draw(state)
        faults = drawn if isinstance(drawn, tuple) else (drawn,)
        undo = (counterpart(fault, state.usual) for fault in faults)
        return FaultAction(faults, tuple(fault for fault in undo if fault is not None))


def _several(state: ClusterState) -> Fault:
    count = state.rng.randint(min(2, len(state.nodes)), len(state.nodes))
    return _crash(state, *state.rng.sample(state.nodes, count))


def _crash(state: ClusterState, *nodes: NodeId) -> Fault:
    """Cut the power of these nodes. In the simulator a part of the unsynced writes survives, or nothing."""
    return Crash(nodes, torn=state.rng.random() < 0.7)


def _transfer(state: ClusterState) -> Fault:
    replica_set_ids = list(state.leaders) or [METADATA_GROUP]
    return LeaderTransfer(state.rng.choice(replica_set_ids), state.rng.choice(("", *state.nodes)))


def _partition(shape: Callable[[list[NodeId], Random, bool], Partition]) -> Draw:
    return lambda state: shape(list(state.nodes), state.rng, state.holds())


def _isolated(node: Callable[[ClusterState], NodeId]) -> Draw:
    return lambda state: isolated(node(state), list(state.nodes), state.holds())


def draw_storm(rng: Random) -> NetworkFaults:
    """Draw network faults of several kinds at once."""
    return NetworkFaults(
        delay_us_min=rng.choice((100, 5_000)),
        delay_us_max=rng.choice((10_000, 100_000, 400_000)),
        slow_per_mille=rng.choice((0, 100)),
        slow_us_max=3_000_000,
        loss_per_mille=rng.choice((0, 100, 300, 500)),
        repeat_per_mille=rng.choice((0, 200)),
        repeat_us_max=3_000_000,
        corrupt_per_mille=rng.choice((0, 100)),
        in_order=rng.random() < 0.3,
    )


def _some_links(state: ClusterState) -> tuple[Link, ...]:
    """Return one link of a node, or all of its links; in one direction or both."""
    rng = state.rng
    node = state.victim()
    others = [name for name in state.nodes if name != node]
    if rng.random() < 0.6:
        others = [rng.choice(others)]
    directions = rng.choice(((0,), (1,), (0, 1)))
    return tuple(((node, other), (other, node))[direction] for other in others for direction in directions)


def _narrow_link(state: ClusterState) -> Fault:
    narrow = replace(state.usual.network, bytes_per_s=state.rng.choice((1_000, 20_000, 500_000)))
    return Weather(narrow, _some_links(state))


def _slow_disk(state: ClusterState) -> Fault:
    low, high = state.rng.choice(((10_000, 50_000), (50_000, 500_000), (1_000_000, 4_000_000)))
    return SlowDisk(state.victim(), low, high)


def _delayed(ms: int) -> NetworkFaults:
    return NetworkFaults(delay_us_min=ms * MILLI, delay_us_max=(ms + 1) * MILLI)


def _slow_node(state: ClusterState) -> tuple[Fault, ...]:
    node = state.victim()
    network = _delayed(state.rng.randint(100, 1_000))
    others = [name for name in state.nodes if name != node]
    return Weather(network, between([node], others)), ClientWeather(network, (node,))


def _slow_link(state: ClusterState) -> Fault:
    ends = state.rng.sample(state.nodes, min(2, len(state.nodes)))
    return Weather(_delayed(state.rng.randint(100, 1_000)), between(ends[:1], ends[1:]))


def _wide_area(state: ClusterState) -> tuple[Fault, ...]:
    """Put the nodes into three regions in turn, with another distance between each two."""
    regions = [list(state.nodes[first::3]) for first in range(3)]
    links = (between(one, other) for one, other in combinations(regions, 2))
    return tuple(Weather(_delayed(ms), some) for ms, some in zip((80, 150, 110), links, strict=True) if some)


def _between_nodes(network: NetworkFaults) -> Draw:
    return lambda state: Weather(network)


def _between_clients(network: NetworkFaults) -> Draw:
    return lambda state: ClientWeather(network)


PROCESSES: Final[dict[str, FaultKind]] = {
    "kill": FaultKind("kill -9 one node, and restart it", lambda state: _crash(state, state.victim())),
    "kill-several": FaultKind("kill -9 several nodes at once, perhaps all", _several),
    "power-cut": FaultKind("kill -9 all nodes at once", lambda state: _crash(state, *state.nodes)),
    "stop": FaultKind("SIGTERM: a node transfers its leaderships and ends", lambda state: Stop(state.victim())),
    "pause": FaultKind(
        "SIGSTOP: a node keeps its connections but does not respond", lambda state: Pause(state.victim())
    ),
    "crash-at": FaultKind(
        "a node crashes at a failpoint, such as before an fsync",
        lambda state: CrashAt(state.victim(), state.rng.choice(POINTS), state.rng.randint(1, 50)),
    ),
    "stall-at": FaultKind(
        "a node sleeps for 500 ms at a failpoint",
        lambda state: StallAt(state.victim(), state.rng.choice(POINTS), 500, state.rng.randint(1, 50)),
    ),
    "transfer": FaultKind("a leader transfers its leadership", _transfer),
}
PARTITIONS: Final[dict[str, FaultKind]] = {
    "halves": FaultKind("two sides without connection", _partition(halves)),
    "isolate": FaultKind("one node without connection to the others", _isolated(ClusterState.any_node)),
    "isolate-leader": FaultKind("a leader without connection to the others", _isolated(ClusterState.any_leader)),
    "one-way": FaultKind("one node can send but not receive, or the reverse", _partition(one_way)),
    "bridge": FaultKind("two sides, and one node connected to both", _partition(bridge)),
    "majorities-ring": FaultKind(
        "each node is connected to a majority, no two to the same one", _partition(majority_ring)
    ),
}
NETWORK_FAULTS: Final[dict[str, FaultKind]] = {
    "delay": FaultKind(
        "messages between nodes take 20 to 100 ms",
        _between_nodes(NetworkFaults(delay_us_min=20_000, delay_us_max=100_000)),
    ),
    "slow-node": FaultKind("all messages of one node take 0.1 to 1 s, also those of its clients", _slow_node),
    "slow-link": FaultKind("messages between two nodes take 0.1 to 1 s", _slow_link),
    "wide-area": FaultKind("three regions, 80 to 150 ms apart", _wide_area),
    "loss": FaultKind("one of five messages between nodes is lost", _between_nodes(NetworkFaults(loss_per_mille=200))),
    "reorder": FaultKind(
        "messages between nodes overtake each other",
        _between_nodes(NetworkFaults(delay_us_max=30_000, in_order=False)),
    ),
    "duplicate": FaultKind(
        "one of five messages is repeated, up to 0.5 s later", _between_nodes(NetworkFaults(repeat_per_mille=200))
    ),
    "corrupt": FaultKind("one of twenty messages arrives damaged", _between_nodes(NetworkFaults(corrupt_per_mille=50))),
    "reset": FaultKind("connections between nodes break repeatedly", _between_nodes(NetworkFaults(reset_per_mille=20))),
    "storm": FaultKind("several of these at once", lambda state: Weather(draw_storm(state.rng))),
    "bad-link": FaultKind(
        "several of these on some links", lambda state: Weather(draw_storm(state.rng), _some_links(state))
    ),
    "narrow-link": FaultKind("1 to 500 kB/s on some links", _narrow_link),
    "bandwidth": FaultKind("1 Mbit/s between nodes", _between_nodes(NetworkFaults(bytes_per_s=125_000))),
}
CLIENT_NETWORK_FAULTS: Final[dict[str, FaultKind]] = {
    "client-delay": FaultKind(
        "messages between clients and nodes take 20 to 100 ms",
        _between_clients(NetworkFaults(delay_us_min=20_000, delay_us_max=100_000)),
    ),
    "client-loss": FaultKind(
        "one of twenty messages between clients and nodes is lost", _between_clients(NetworkFaults(loss_per_mille=50))
    ),
    "client-duplicate": FaultKind(
        "one of five messages between clients and nodes is repeated",
        _between_clients(NetworkFaults(repeat_per_mille=200)),
    ),
    "client-storm": FaultKind(
        "several of these at once",
        lambda state: ClientWeather(draw_storm(state.rng), state.rng.choice(((), (state.victim(),)))),
    ),
    "client-reset": FaultKind("clients lose their connections", _between_clients(NetworkFaults(reset_per_mille=20))),
}
DISKS: Final[dict[str, FaultKind]] = {
    "slow-disk": FaultKind("fsync takes 10 ms to 4 s", _slow_disk),
    "lagging-disk": FaultKind("fsync takes 0.1 to 1 s", lambda state: SlowDisk(state.victim(), 100_000, 1_000_000)),
    "full-disk": FaultKind("a disk is full", lambda state: FullDisk(state.victim())),
    "failing-disk": FaultKind(
        "an fsync fails; the node ends and is restarted", lambda state: FailingDisk(state.victim())
    ),
    "wipe": FaultKind(
        "a node loses its disk, once the others have all its data", lambda state: WipeDisk(state.victim())
    ),
}
CLOCKS: Final[dict[str, FaultKind]] = {
    "clock-jump": FaultKind(
        "a wall clock jumps, by up to a minute",
        lambda state: ClockJump(state.victim(), state.rng.choice((-60_000, -5_000, -200, 200, 5_000, 60_000))),
    ),
    "clock-drift": FaultKind(
        "a clock runs too fast or too slowly, as far as nodes tolerate it",
        lambda state: ClockDrift(state.victim(), state.rng.choice(state.drift_rates)),
    ),
}

Choice = tuple[str, ...]
"""Names of faults, one of which is drawn."""

_COMBINABLE: Final = PROCESSES | PARTITIONS | NETWORK_FAULTS | CLIENT_NETWORK_FAULTS | DISKS | CLOCKS
FAULTS: Final = _COMBINABLE | {
    # The node may give up its disk at any time. Beside other faults, that could be the only one with a write.
    "damage": FaultKind(
        "a sector of a node's files is damaged, and later its disk is replaced; in no set",
        lambda state: DamageFile(state.victim(), state.rng.getrandbits(32)),
    ),
}
FAULT_SETS: Final[dict[str, tuple[str, Choice]]] = {
    "partition": ("any partition of the network", tuple(PARTITIONS)),
    "weather": ("any fault of the network between nodes", tuple(NETWORK_FAULTS)),
    "clients": ("any fault of the network between clients and nodes", tuple(CLIENT_NETWORK_FAULTS)),
    "disk": ("any disk fault", tuple(DISKS)),
    "clock": ("any clock fault", tuple(CLOCKS)),
    "all": ("all faults of this list except damage", tuple(_COMBINABLE)),
}
"""Names that stand for several faults."""


def parse_choices(names: Sequence[str]) -> tuple[Choice, ...]:
    """Return a choice for each name. `partition` is drawn as often as `kill`, although it stands for six faults.

    Raises ValueError for a name that is not in the catalog.
    """
    for name in names:
        if name not in FAULTS and name not in FAULT_SETS:
            raise ValueError(f"there is no fault {name}; there are: {', '.join([*FAULTS, *FAULT_SETS])}")
    return tuple(FAULT_SETS[name][1] if name in FAULT_SETS else (name,) for name in dict.fromkeys(names))
