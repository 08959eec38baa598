"""`bench scale`: how throughput and the cost of a call change with the number of nodes.

Whole nodes in three zones and real clients run in the simulator. For the throughput, each node is busy in virtual time
for the CPU time of its steps, as if it had one core (`node_meter.py`). Clients cost nothing.

A *founded* cluster has all its nodes when the keyspaces are created. A *grown* one gets its keyspaces and their load on
three nodes. Then the other nodes join, and its leaderless and multi-leader keyspaces are split, as the status advises.
"""

import asyncio
import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from importlib.util import find_spec
from math import ceil
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

import click

from bench.harness.report import print_table
from bench.harness.store import StoreAbsent
from bench.load import MODES, exit_on_failure, output_option
from bench.simulated import scale_loads
from bench.simulated.node_meter import idle_rate
from bench.simulated.scale_loads import Call, Space
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.node.config.sections import MEMBERS_MAX
from kvstore.testing import SimCluster
lazy from bench.simulated.scale_picture import draw  # it imports matplotlib

BASE_NODES: Final = 3
CLIENTS_PER_NODE: Final = 4
CALLERS_PER_CLIENT: Final = 4
SCANNING_CALLERS: Final = 24
"""A scan gives work to all nodes, so more nodes need no more callers."""
ROUND_NODES: Final = 9
"""Smaller clusters are measured in several rounds, because every ratio depends on the rate of the smallest."""
COUNTED_CALLS: Final = 250
COUNTED_CALLS_PER_S: Final = 1_000
SETTINGS: Final = {"raft": {"quiesce_after_ms": 1_000}}
"""Idle Raft groups stop their heartbeats sooner than by default, which only shortens the run."""
REST_S: Final = 1.3
"""Time for flushes to end and groups to quiesce."""
GROWTH_TIMEOUT_S: Final = 600


class Load(NamedTuple):
    """One kind of call on a keyspace of one mode."""

    call: str
    mode: ReplicationMode

    @property
    def keyspace(self) -> str:
        """Transactions have their own, because the planner places a keyspace by its load."""
        return self.call if self.call in TRANSACTIONS else self.mode


CALLS: Final[dict[str, Call]] = {
    "single": scale_loads.put_or_get,
    "transaction": scale_loads.transaction,
    "tagged": scale_loads.tagged_transaction,
    "scan": scale_loads.scan,
}
TRANSACTIONS: Final = ("transaction", "tagged")


@dataclass(frozen=True, slots=True)
class Peak:
    """The most calls per second that a cluster has served."""

    history: str
    nodes: int
    call: str
    mode: str
    partitions: int
    nodes_used: int
    calls_per_s: float
    ratio: float = 0.0
    """The rate divided by that of three nodes."""


@dataclass(frozen=True, slots=True)
class Cost:
    """The work of all nodes for one put or get at a moderate rate, and that of one idle node each second."""

    nodes: int
    mode: str
    frames: float
    fsyncs: float
    idle_frames: float
    idle_cores: float


@dataclass(frozen=True, slots=True)
class Results:
    peaks: list[Peak]
    costs: list[Cost]


class Testbed:
    """A cluster with a keyspace for each load, and its clients."""

    def __init__(self, cluster: SimCluster, loads: Sequence[Load]) -> None:
        self._cluster = cluster
        self._loads = loads
        self._admin = cluster.client(timeout=GROWTH_TIMEOUT_S)
        self._admin.drop_keyspace("default")
        self._modes = {load.keyspace: load.mode for load in loads}
        for keyspace, mode in self._modes.items():
            self._admin.create_keyspace(
                keyspace, mode=mode, conflicts="siblings" if mode == "leader" else "lww", hash_tags=keyspace == "tagged"
            )
        for keyspace in {load.keyspace: None for load in loads if load.call == "scan"}:
            self._admin.keyspace(keyspace).put_many(scale_loads.STORED_ROWS)
        self._admin.cluster.wait()

    def grow_to(self, nodes: int) -> None:
        cluster = self._cluster
        while len(cluster.nodes) < nodes:
            cluster.add_node(wait=False)
        while sum(member.state == "up" for member in self._admin.cluster.plan().members) < nodes:
            cluster.sleep(0.5)
        self._admin.cluster.wait()

        advised = 1 << (nodes - 1).bit_length()
        for keyspace, mode in self._modes.items():
            if mode != "leader" and len(self._admin.keyspace(keyspace).partitions()) < advised:
                self._admin.alter_keyspace(keyspace, partitions=advised)
                self._admin.cluster.wait()

    def peaks(self, history: str, seconds: float) -> Iterator[Peak]:
        cluster = self._cluster
        nodes = len(cluster.nodes)
        clients = self._connected_clients(CLIENTS_PER_NODE * nodes)
        for load in self._loads:
            partitions = self._admin.keyspace(load.keyspace).partitions()
            nodes_used = len({node for partition in partitions for node in partition.replicas})

            spaces: list[Space] = [client.keyspace(load.keyspace) for client in clients]
            callers = CALLERS_PER_CLIENT * spaces[: CLIENTS_PER_NODE * nodes_used]
            if load.call == "scan":
                callers = callers[:SCANNING_CALLERS]

            rates = []
            for _ in range(ceil(ROUND_NODES / nodes)):
                cluster.sleep(REST_S if nodes < ROUND_NODES else 0.1)
                rates.append(cluster.run(scale_loads.peak_rate(cluster, callers, CALLS[load.call], seconds)))
            _report(f"  {load.call}, {load.mode}: {median(rates):,.0f} calls/s on {nodes_used} of {nodes} nodes")
            yield Peak(history, nodes, load.call, load.mode, len(partitions), nodes_used, median(rates))
        self._close(clients)

    def costs(self) -> Iterator[Cost]:
        cluster = self._cluster
        nodes = len(cluster.nodes)
        clients = self._connected_clients(CLIENTS_PER_NODE)
        cluster.sleep(REST_S)
        idle = idle_rate(cluster, 0.5)
        idle_node = idle.divided_by(nodes)
        idle_frames = idle_node.frames + idle_node.heartbeats

        for load in self._loads:
            spaces: list[Space] = [client.keyspace(load.keyspace) for client in clients]
            meter = cluster.run(scale_loads.at_fixed_rate(cluster, spaces, COUNTED_CALLS, COUNTED_CALLS_PER_S))
            work = meter.work.without(idle, meter.seconds).divided_by(COUNTED_CALLS)
            yield Cost(nodes, load.mode, work.frames, work.fsyncs, idle_frames, idle_node.cpu_s)

    def _connected_clients(self, count: int) -> list[AsyncClient]:
        clients = [self._cluster.async_client(timeout=60) for _ in range(count)]
        keys = [f"key{number}" for number in range(4 * len(self._cluster.nodes))]

        async def connect() -> None:
            keyspace = self._loads[0].keyspace
            await asyncio.gather(*(client.keyspace(keyspace).get_many(keys) for client in clients))

        self._cluster.run(connect())
        return clients

    def _close(self, clients: Sequence[AsyncClient]) -> None:
        """Open sessions would get every ring of a later change, which takes long to simulate."""
        for client in clients:
            self._cluster.run(client.close())


def measure_grown(sizes: Sequence[int], loads: Sequence[Load], seconds: float) -> list[Peak]:
    with SimCluster(BASE_NODES, seed=1, settings=SETTINGS) as cluster:
        testbed = Testbed(cluster, loads)
        peaks = list(testbed.peaks("grown", seconds))
        for nodes in sorted(set(sizes) - {BASE_NODES}):
            _report(f"growing to {nodes} nodes")
            testbed.grow_to(nodes)
            peaks += testbed.peaks("grown", seconds)
    return peaks


def measure_founded(nodes: int, loads: Sequence[Load], seconds: float) -> list[Peak]:
    _report(f"founding {nodes} nodes")
    with SimCluster(nodes, seed=1, settings=SETTINGS) as cluster:
        return list(Testbed(cluster, loads).peaks("founded", seconds))


def measure_peaks(founded: Sequence[int], grown: Sequence[int], loads: Sequence[Load], seconds: float) -> list[Peak]:
    """Measure three nodes, with which both curves begin, and then the larger of these sizes."""
    # A join may move each of two leader keyspaces whole instead of dividing them, so they grow in separate clusters.
    clusters: dict[str, list[Load]] = {}
    for load in loads:
        clusters.setdefault(load.keyspace if load.mode == "leader" else "other modes", []).append(load)
    peaks = [peak for some in clusters.values() for peak in measure_grown(grown, some, seconds)]

    base = [peak for peak in peaks if peak.nodes == BASE_NODES]
    peaks += [replace(peak, history="founded") for peak in base]
    for nodes in sorted(set(founded) - {BASE_NODES}):
        peaks += measure_founded(nodes, loads, seconds)

    base_rates = {(peak.call, peak.mode): peak.calls_per_s for peak in base}
    peaks.sort(key=lambda peak: (list(CALLS).index(peak.call), peak.mode, peak.history, peak.nodes))
    return [replace(peak, ratio=peak.calls_per_s / base_rates[peak.call, peak.mode]) for peak in peaks]


def measure_costs(sizes: Sequence[int], modes: Sequence[ReplicationMode]) -> list[Cost]:
    costs: list[Cost] = []
    for nodes in sizes:
        _report(f"counting on {nodes} nodes")
        with SimCluster(nodes, seed=1, settings=SETTINGS) as cluster:
            costs += Testbed(cluster, [Load("single", mode) for mode in modes]).costs()
    return costs


def _report(line: str) -> None:
    click.echo(line, err=True)


def _peak_cells(peak: Peak) -> list[str]:
    counts = map(str, (peak.nodes, peak.nodes_used, peak.partitions))
    return [peak.call, peak.mode, peak.history, *counts, f"{peak.calls_per_s:,.0f}", f"{peak.ratio:.1f}"]


def _cost_cells(cost: Cost) -> list[str]:
    per_call = (f"{amount:.1f}" for amount in (cost.frames, cost.fsyncs))
    return [cost.mode, str(cost.nodes), *per_call, f"{cost.idle_frames:.0f}", f"{cost.idle_cores:.1%}"]


def print_results(results: Results) -> None:
    peak_head = ["call", "mode", "cluster", "nodes", "nodes used", "partitions", "calls/s", "÷ 3 nodes"]
    print_table(peak_head, [_peak_cells(peak) for peak in results.peaks])
    click.echo()

    cost_head = ["mode", "nodes", "frames/call", "fsyncs/call", "idle frames/s", "idle CPU"]
    print_table(cost_head, [_cost_cells(cost) for cost in results.costs])
    click.echo("This is a model: counts are exact for the seed, but rates and CPU only compare with each other.")


def _sizes_option(flag: str, default: tuple[int, ...], about: str) -> Callable[[Any], Any]:
    sizes = click.IntRange(BASE_NODES, MEMBERS_MAX)
    return click.option(flag, type=sizes, multiple=True, default=default, show_default=True, help=about)


@click.command("scale")
@_sizes_option("--founded", (9, 27, 48), "Nodes of a founded cluster, whose throughput is compared with that of three.")
@_sizes_option("--grown", (4, 9, 27), "The same for a grown cluster.")
@_sizes_option("--counted", (3, 100), "Nodes of a cluster on which the work for a call is counted.")
@click.option("--mode", "modes", type=click.Choice(MODES), multiple=True, help="Replication mode; default: all.")
@click.option("--call", "calls", type=click.Choice(list(CALLS)), multiple=True, help="Kind of call; default: all.")
@click.option("--seconds", type=click.FloatRange(0.01), default=0.06, show_default=True, help="Virtual time of a peak.")
@click.option("--picture", type=click.Path(dir_okay=False, path_type=Path), help="Draw the curves into this PNG file.")
@output_option
def command(
    founded: tuple[int, ...],
    grown: tuple[int, ...],
    counted: tuple[int, ...],
    modes: tuple[ReplicationMode, ...],
    calls: tuple[str, ...],
    seconds: float,
    picture: Path | None,
    output: str,
) -> None:
    """Measure throughput and the cost of a call over the number of nodes, in the simulator. It takes some minutes.

    The calls are single puts and gets, scans of 20 rows, and in leader mode transactions on two keys, which are
    random or have one hash tag.
    """
    all_modes: tuple[ReplicationMode, ...] = ("leader", "leaderless", "multileader")
    modes = modes or all_modes
    loads = [Load(call, mode) for call in calls or CALLS for mode in modes]
    loads = [load for load in loads if load.mode == "leader" or load.call not in TRANSACTIONS]
    if not loads:
        raise click.UsageError("transactions are measured only with --mode leader")
    if picture is not None and (picture.suffix != ".png" or not picture.parent.is_dir()):
        raise click.BadParameter("expected a .png file in a folder that exists", param_hint="--picture")

    with exit_on_failure("scale"):
        if picture is not None and find_spec("matplotlib") is None:
            raise StoreAbsent("--picture needs matplotlib: pip install -e '.[examples]'")
        peaks = measure_peaks(founded, grown, loads, seconds)
        results = Results(peaks, measure_costs(counted, modes))

    if output == "json":
        click.echo(json.dumps(asdict(results)))
    else:
        print_results(results)
    if picture is not None:
        draw(results.peaks, picture)
