"""The active faults of a cluster's network, disks and clocks. They are stored in its folder and outlive processes.

Any process can change them, and a restarted node gets them again. This module only holds the faults and derives those
of each node; `fault_store.py` stores and sends them.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from typing import assert_never

import msgspec

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import NodeId
from kvstore.faults import (
    ClientWeather,
    ClockDrift,
    ClockJump,
    CrashAt,
    FailingDisk,
    FullDisk,
    Link,
    Mend,
    NetworkFaults,
    Partition,
    RoomyDisk,
    SlowDisk,
    StallAt,
    Weather,
    between,
)
from kvstore.faults.distances import Distance, Distances
from kvstore.faults.units import TRUE_RATE
from kvstore.v1 import testing_pb2 as pb

NODE_FILE = "faults"
"""File in a node's folder that it reads before its first step (see `kvstore/server/fault_injection/injector.py`)."""
REAL_DELAY_US = 1_000
"""Typical delay of real connections, in microseconds. Injected delays that are not longer are left out."""
_REAL_FSYNC_US = 3_000
"""Typical duration of a real fsync, in microseconds. Injected durations that are not longer are left out."""

_Condition = (
    Weather
    | ClientWeather
    | Partition
    | Mend
    | SlowDisk
    | FullDisk
    | RoomyDisk
    | FailingDisk
    | ClockJump
    | ClockDrift
    | CrashAt
    | StallAt
)
"""Faults that a node applies to itself."""


class Failpoint(msgspec.Struct):
    """A point at which a process is killed or sleeps."""

    number: int
    point: str
    visits: int
    stall_ms: int = 0


class NodeFaults(msgspec.Struct):
    """The faults of one node."""

    clients: NetworkFaults = NetworkFaults()
    fsync_us: tuple[int, int] = (0, 0)
    is_full: bool = False
    failing_fsync: int = 0
    """The number of the one-time fault that lets an fsync fail; 0: none."""
    wall_offset_ms: int = 0
    clock_rate: int = TRUE_RATE
    failpoints: list[Failpoint] = []


class InjectedFaults(msgspec.Struct):
    """The faults of a cluster."""

    nodes: dict[NodeId, NodeFaults]
    partitions: list[Partition] = []
    weather: NetworkFaults = NetworkFaults()
    """The delays, losses and other conditions of all links between nodes that are not in `links`."""
    links: list[tuple[Link, NetworkFaults]] = []
    """Links with their own network conditions."""
    number: int = 0
    """Number of the last one-time fault, by which a node recognises repeated ones."""
    is_repair_paused: bool = False
    """Whether hinted handoff and anti-entropy are paused."""
    distances: Distances = msgspec.field(default_factory=Distances)

    @classmethod
    def none(cls, nodes: Iterable[str]) -> "InjectedFaults":
        return cls({NodeId(node): NodeFaults() for node in nodes})

    def change(self, fault: _Condition) -> None:
        """Add, replace or remove a fault. Raises KeyError for a node that does not exist."""
        match fault:
            case Weather(network=network, links=()):
                self.weather = network
                self.links = []
            case Weather(network=network, links=links):
                others = [(link, weather) for link, weather in self.links if link not in links]
                self.links = others + [(link, network) for link in links]
            case ClientWeather(network=network, nodes=nodes):
                for node in nodes or self.nodes:
                    self.nodes[node].clients = network
            case Partition():
                self.partitions.append(fault)
            case Mend(partition=partition):
                if partition in self.partitions:
                    self.partitions.remove(partition)
            case _:
                self._change_node(fault, self.nodes[fault.node])

    def _change_node(
        self,
        fault: SlowDisk | FullDisk | RoomyDisk | FailingDisk | ClockJump | ClockDrift | CrashAt | StallAt,
        node: NodeFaults,
    ) -> None:
        # The number identifies a fault that happens once, so that a node can tell it from one that it has had.
        self.number += 1
        match fault:
            case SlowDisk(fsync_us_min=low, fsync_us_max=high):
                node.fsync_us = (low, high) if high > _REAL_FSYNC_US else (0, 0)
            case FullDisk():
                node.is_full = True
            case RoomyDisk():
                node.is_full = False
            case FailingDisk():
                node.failing_fsync = self.number

            case ClockJump(by_ms=by_ms):
                node.wall_offset_ms += by_ms
            case ClockDrift(rate=rate):
                node.clock_rate = rate

            case CrashAt(point=point, visits=visits):
                node.failpoints.append(Failpoint(self.number, point, visits))
            case StallAt(point=point, visits=visits, ms=ms):
                node.failpoints.append(Failpoint(self.number, point, visits, max(1, ms)))
            case _:
                assert_never(fault)

    def set_partition(self, sides: list[set[str]]) -> None:
        """Replace all partitions by one into these sides; unnamed nodes form one more side. Raises InvalidRequest."""
        named = [node for side in sides for node in side]
        if len(set(named)) < len(named):
            raise InvalidRequest("a node cannot be on two sides of a partition")
        side_of = {node: number for number, side in enumerate(sides) for node in side}
        links = tuple((a, b) for a in self.nodes for b in self.nodes if side_of.get(a) != side_of.get(b))
        self.partitions = [Partition("sides", links)] if links else []

    def set_link(self, one: str, other: str, *, is_cut: bool) -> None:
        """Cut or heal the link between two nodes, in both directions. Raises InvalidRequest."""
        if one == other or not {one, other} <= self.nodes.keys():
            raise InvalidRequest(f"a link connects two of {', '.join(self.nodes)}, not {one!r} and {other!r}")
        directions = between([NodeId(one)], [NodeId(other)])
        remaining = [
            replace(partition, links=tuple(link for link in partition.links if link not in directions))
            for partition in self.partitions
        ]
        self.partitions = [partition for partition in remaining if partition.links]
        if is_cut:
            self.partitions.append(Partition("link", directions))

    def conditions_of(self, link: Link) -> NetworkFaults:
        return dict(self.links).get(link, self.weather)

    def change_links(self, nodes: Collection[str], change: Callable[[NetworkFaults], NetworkFaults]) -> None:
        """Change the conditions of the links from and to these nodes, or of all links if no node is named."""
        if not nodes:
            self.weather = change(self.weather)
            self.links = [(link, change(conditions)) for link, conditions in self.links]
        for link in permutations(self.nodes, 2):
            if any(end in nodes for end in link):
                self.change(Weather(change(self.conditions_of(link)), (link,)))

    def add_distance(self, distance: Distance, zone_of: dict[str, str]) -> None:
        """Set a simulated round trip between zones. Raises InvalidRequest."""
        self.distances.zone_of = zone_of
        self.distances.add(distance)

    def set_repair_paused(self, is_paused: bool) -> None:
        self.is_repair_paused = is_paused

    def heal_network(self) -> None:
        """Remove all partitions and network conditions, also between clients and nodes."""
        self.partitions = []
        self.links = []
        self.weather = NetworkFaults()
        self.change(ClientWeather(NetworkFaults()))

    def heal(self) -> None:
        """Remove all faults."""
        self.heal_network()
        self.is_repair_paused = False
        self.nodes = {node: NodeFaults() for node in self.nodes}

    def on_process_start(self, node: NodeId) -> None:
        """Remove the failpoints and pending disk errors of a node whose process starts."""
        self.nodes[node].failpoints = []
        self.nodes[node].failing_fsync = 0

    def on_node_added(self, node: NodeId, zone: str) -> None:
        self.distances.zone_of[node] = zone
        self.nodes[node] = NodeFaults()

    def on_node_deleted(self, node: NodeId) -> None:
        del self.nodes[node]

    def on_disk_removed(self, node: NodeId) -> None:
        """Mark a node's disk as not full, because it is new."""
        self.nodes[node].is_full = False

    # ── faults of one node ──

    def message_for(self, node: NodeId) -> pb.Faults:
        """Return the message for a node with its faults."""
        own = self.nodes[node]
        links = [link for peer in self.nodes if peer != node and (link := self._link(node, peer)).ByteSize()]
        failpoints = [
            pb.Failpoint(number=each.number, point=each.point, visits=each.visits, stall_ms=each.stall_ms)
            for each in own.failpoints
        ]

        faults = pb.Faults(
            links=links,
            distances_ms=self.distances.round_trips_ms(node),
            fsync_us_min=own.fsync_us[0],
            fsync_us_max=own.fsync_us[1],
            pauses_repair=self.is_repair_paused,
            disk_full=own.is_full,
            failing_fsync=own.failing_fsync,
            wall_offset_ms=own.wall_offset_ms,
            clock_rate=own.clock_rate if own.clock_rate != TRUE_RATE else 0,
            failpoints=failpoints,
        )

        conditions = _encode_conditions(own.clients)
        if conditions.ByteSize():
            faults.clients.CopyFrom(conditions)
        return faults

    def _link(self, here: NodeId, peer: NodeId) -> pb.LinkFaults:
        """Return the faults of a link; empty if there are none.

        If a partition holds frames back at the sender, the receiver must not ignore the sender, because the frames are
        delivered when the partition ends.
        """
        out = [partition for partition in self.partitions if (here, peer) in partition.links]
        back = [partition for partition in self.partitions if (peer, here) in partition.links]
        faults = pb.LinkFaults(
            is_cut=bool(out),
            holds=bool(out) and all(partition.holds for partition in out),
            is_deaf=any(not partition.holds for partition in back),
        )

        network = self.conditions_of((here, peer))
        delay_us = network.delay_us_min + self.distances.one_way_us(here, peer)
        conditions = _encode_conditions(network.with_delay(delay_us))
        if conditions.ByteSize():
            faults.weather.CopyFrom(conditions)

        if faults.ByteSize():
            faults.peer = peer
        return faults


def _encode_conditions(network: NetworkFaults) -> pb.Weather:
    """Convert network conditions; empty for a good network."""
    is_slow = network.delay_us_max > REAL_DELAY_US
    return pb.Weather(
        delay_us_min=network.delay_us_min if is_slow else 0,
        delay_us_max=network.delay_us_max if is_slow else 0,
        slow_per_mille=network.slow_per_mille,
        slow_us_max=network.slow_us_max if network.slow_per_mille else 0,
        loss_per_mille=network.loss_per_mille,
        repeat_per_mille=network.repeat_per_mille,
        repeat_us_max=network.repeat_us_max if network.repeat_per_mille else 0,
        corrupt_per_mille=network.corrupt_per_mille,
        reset_per_mille=network.reset_per_mille,
        overtakes=not network.in_order,
        bytes_per_s=network.bytes_per_s,
    )


def load(file: Path, nodes: Iterable[str]) -> InjectedFaults:
    """Load the faults of a cluster with these nodes; none if the file does not exist."""
    return msgspec.json.decode(file.read_bytes(), type=InjectedFaults) if file.exists() else InjectedFaults.none(nodes)


def save(file: Path, conditions: InjectedFaults) -> None:
    """Store the faults for other processes, and for each node's next start. Must be called under the cluster's lock."""
    draft = file.with_suffix(".new")
    draft.write_bytes(msgspec.json.format(msgspec.json.encode(conditions), indent=2))
    draft.replace(file)  # nodes read it without the lock
    for node in conditions.nodes:
        (file.parent / node / NODE_FILE).write_bytes(conditions.message_for(node).SerializeToString())
