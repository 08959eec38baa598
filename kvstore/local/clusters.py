"""Named clusters: implements `kvstore local up`, `ls` and `status`, and finds the cluster if a command names none."""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Any

from kvstore.core.errors import InvalidRequest, KvError, NotConnected
from kvstore.local import cluster_files
from kvstore.local.cluster import NODE_COMMAND, ProcessCluster, check_ports, state_of
from kvstore.local.cluster_files import NodeRecord, write_node_files
from kvstore.local.fault_store import FaultsInForce, faults_in_force
from kvstore.local.ports import HOST, is_free
from kvstore.local.process import PROBE_S_MAX, is_ready, status_of
from kvstore.local.topology import BasePorts, Topology, read_topology


@dataclass(frozen=True, slots=True)
class ClusterInfo:
    """One line of `kvstore local ls`."""

    name: str
    url: str
    folder: str
    nodes: tuple[tuple[str, str], ...]
    """Id and state (up, paused, killed, stopped, ended) of each node."""
    keep: bool
    created: float
    """Seconds since 1970."""

    @property
    def running(self) -> int:
        """Number of nodes that have a process, including paused ones."""
        return sum(state in ("up", "paused") for _, state in self.nodes)


def up(
    n: int = 3,
    name: str | None = None,
    file: str | Path | None = None,
    dir: str | Path | None = None,
    keep: bool = False,
    port: int | None = None,
    settings: Mapping[str, Mapping[str, Any]] | None = None,
    command: Sequence[str] = NODE_COMMAND,
    tls: bool = False,
) -> ProcessCluster:
    """Start a cluster that outlives this process, and return it when every node is ready.

    `file` is a cluster file and replaces `n`; `name` replaces the name in the file. With `dir`, or with `keep`, the
    data is kept after `down`, in that folder or in one in the user's state folder; the same `name` or `dir` starts the
    cluster again. Otherwise `down` removes the data. `port` is the first node's port for clients; the other ports
    follow from it. Without it, other ports are used if the usual ones are taken. With `tls` the cluster gets a CA.

    Raises ConfigError, InvalidRequest if the name is taken (also by a cluster whose nodes have all ended) or a port is,
    and NotReady if a node does not start.
    """
    topology = read_topology(file) if file is not None else Topology.plain(n, settings=settings)
    if name is not None:
        topology = replace(topology, name=name)

    kept = _kept_folder(topology.name, dir)
    _check_name(topology.name, kept)
    if kept is not None:
        # A kept cluster starts as it was, so options that contradict it are refused.
        if port is not None and not ProcessCluster(kept).record.nodes[0].client.endswith(f":{port}"):
            raise InvalidRequest(f"the data in {kept} belongs to a cluster that has its ports: start it without --port")
        if tls and not ProcessCluster(kept).record.nodes[0].ca:
            raise InvalidRequest(f"the data in {kept} belongs to a cluster without TLS: choose another name")
        return _restart(kept, topology if file is not None else None)

    if port is not None:
        topology = replace(topology, ports=BasePorts.from_first(port, len(topology.nodes)))
        _check_free(topology)

    folder = None
    if dir is not None:
        folder = Path(dir)
    elif keep:
        folder = cluster_files.state_folder() / topology.name
    return ProcessCluster.create(
        replace(topology, tls=tls),
        folder=folder,
        keep=folder is not None,
        ports="free" if _has_port_conflict(topology) else "base",
        register=True,
        bound=False,
        command=command,
    )


def kept_nodes(name: str | None = None, dir: str | Path | None = None) -> list[str]:
    """Return the nodes that `up` would start again, whatever its `n` is; none if it would create a cluster."""
    topology = Topology.plain(1) if name is None else Topology.plain(1, name)
    folder = _kept_folder(topology.name, dir)
    nodes = ProcessCluster(folder).record.nodes if folder is not None else []
    return [node.id for node in nodes if not node.is_removed]


def kept_leader_zone(name: str | None, dir: str | Path | None) -> str:
    """Return the leader zone of the existing cluster that `up` starts again; empty if there is none."""
    folder = _kept_folder(name or Topology.plain(1).name, dir)
    if folder is None:
        return ""
    settings = cluster_files.settings_of(folder, kept_nodes(name, dir)[0])
    return str(settings.get("raft", {}).get("leader_zone", ""))


def zones_for(n: int, name: str | None, file: str | Path | None, dir: str | Path | None) -> set[str]:
    """Return the zones of the cluster that `up` starts for these arguments. Raises ConfigError."""
    topology = read_topology(file) if file is not None else Topology.plain(n)
    folder = _kept_folder(name or topology.name, dir)
    if folder is not None:
        return {node.zone for node in ProcessCluster(folder).record.nodes}
    return {node.zone for node in topology.nodes}


def _has_port_conflict(topology: Topology) -> bool:
    """Return whether another cluster has base ports of this one. Even one that is down needs them to restart."""
    from kvstore.client.config import parse_url  # loads protobuf, which `local ls` does not need

    taken = {address for cluster in list_clusters() for address in parse_url(cluster.url).endpoints}
    return any(f"{HOST}:{topology.ports.client + i}" in taken for i in range(1, len(topology.nodes) + 1))


def _check_free(topology: Topology) -> None:
    """Raise InvalidRequest if a port of the new cluster is in use, or belongs to a cluster that is down."""
    taken = next((port for port in topology.port_numbers if not is_free(port)), None)
    if taken is not None or _has_port_conflict(topology):
        what = f"port {taken} is in use" if taken is not None else "another local cluster has some of these ports"
        raise InvalidRequest(f"{what}: choose another --port, or omit it to use any free ports")


def attach(name: str | None = None) -> ProcessCluster:
    """Return the cluster of that name.

    Without a name, return the only one that is running, or else the only one whose nodes ended without `down`.

    Raises NotConnected, or InvalidRequest if there are several.
    """
    clusters = list_clusters()
    if name is not None:
        clusters = [cluster for cluster in clusters if cluster.name == name]
        if not clusters:
            raise NotConnected(f"no local cluster is called {name}: `kvstore local ls` shows them")
        return ProcessCluster(clusters[0].folder)

    # A cluster stays registered until `down`, even if its nodes have ended.
    registered = {entry.name for entry in cluster_files.registrations(cluster_files.runtime_folder())}
    running = [cluster for cluster in clusters if cluster.running]
    candidates = running or [cluster for cluster in clusters if cluster.name in registered]

    if not candidates:
        kept = f", `kvstore local up --name {clusters[0].name}` the one with kept data" if clusters else ""
        raise NotConnected(f"no local cluster is running: `kvstore local up` starts a new one{kept}")
    if len(candidates) > 1:
        names = ", ".join(cluster.name for cluster in candidates)
        state = "running" if candidates[0].running else "down"
        raise InvalidRequest(f"several local clusters are {state} ({names}): choose one, as in -c {candidates[0].name}")
    return ProcessCluster(candidates[0].folder)


def unused_name(topology: Topology) -> Topology:
    """Rename the topology to a name that no registered cluster has: `demo`, else `demo-2`, `demo-3` …"""
    taken = {cluster.name for cluster in list_clusters()}
    names = (f"{topology.name}-{i}" if i > 1 else topology.name for i in count(1))
    return replace(topology, name=next(name for name in names if name not in taken))


def list_clusters() -> list[ClusterInfo]:
    """Return every registered cluster of this user, by name: running ones, and those whose data is kept."""
    registries = (cluster_files.runtime_folder(), cluster_files.state_folder())
    # The runtime folder is read last, so its registration wins if both folders have the name.
    entries = {
        entry.name: entry for registry in reversed(registries) for entry in cluster_files.registrations(registry)
    }
    found = ((name, _info(Path(entries[name].dir))) for name in sorted(entries))
    return [info for name, info in found if info is not None and info.name == name]


def _info(folder: Path) -> ClusterInfo | None:
    """Return None if the registration has outlived its folder or cluster, as when temporary files are removed."""
    try:
        record = cluster_files.load(folder)
    except (FileNotFoundError, KvError):
        return None
    nodes = tuple((node.id, state_of(node)) for node in record.nodes if not node.is_removed)
    return ClusterInfo(record.name, record.url, str(folder), nodes, record.keep, record.created)


def _kept_folder(name: str, dir: str | Path | None) -> Path | None:
    """Return the folder with kept data of this cluster, if there is one."""
    if dir is not None:
        folder = Path(dir).absolute()
        return folder if (folder / cluster_files.STATE).exists() else None
    entry = cluster_files.registration(cluster_files.state_folder() / f"{name}.json")
    return Path(entry.dir) if entry is not None and (Path(entry.dir) / cluster_files.STATE).exists() else None


def _check_name(name: str, kept: Path | None) -> None:
    """Raise InvalidRequest if another cluster of that name is running or has data."""
    for cluster in list_clusters():
        if cluster.name != name or kept == Path(cluster.folder):
            continue
        advice = f"choose another name with --name, or remove that one and its data with `kvstore local rm {name}`"
        if cluster.running:
            raise InvalidRequest(f"a local cluster {name} is running: {advice}")
        state = f"{'kept' if cluster.keep else 'down, and its data is'} in {cluster.folder}"
        again = f"`kvstore local start -c {name}` starts it again"
        raise InvalidRequest(f"a local cluster {name} is {state}: {again}. Else {advice}")


def _restart(folder: Path, topology: Topology | None) -> ProcessCluster:
    """Start a cluster that is down, on its existing data. A cluster file may change its settings, but not its nodes."""
    cluster = ProcessCluster(folder)
    record = cluster.record
    if record.alive:
        raise InvalidRequest(f"the local cluster {record.name} in {folder} is running already")
    if topology is not None:
        ids = [node.id for node in topology.nodes]
        founders = [node.id for node in record.nodes if not node.join]
        if ids != founders:
            raise InvalidRequest(
                f"the data in {folder} belongs to a cluster with the nodes {', '.join(founders)}, the file has "
                f"{', '.join(ids)}: choose another name, or remove it and its data: `kvstore local rm {record.name}`"
            )
        write_node_files(folder, record, topology.settings)
    check_ports(record)
    cluster.keep()
    cluster.launch()
    return cluster


# ── status ────────────────────────────────────────────────────────────────────────────────────────────────────────────


@dataclass(frozen=True, slots=True)
class LocalNodeStatus:
    """The status of one node."""

    id: str
    zone: str
    state: str
    """up, starting, cut off (from the majority), not ready (under other network faults), mute (running, but not
    answering), paused, killed, stopped, ended (by itself), removed.
    """
    since: float
    """When it was last started, ended, paused or resumed; seconds since 1970."""
    client: str
    http: str
    pid: int
    """Process id, or 0 if the node is not running."""
    document: dict[str, Any] | None
    """The node's /api/v1/status."""
    redis: str = ""

    @property
    def is_up(self) -> bool:
        return self.state == "up"

    @property
    def problems(self) -> tuple[str, ...]:
        """The problems that the node reports; empty if it does not answer."""
        found = (self.document or {}).get("problems", ())
        return tuple(map(str, found))

    @property
    def state_text(self) -> str:
        """The state as text: `up since 12:03:11`, or `DOWN (killed) since 12:03:11`."""
        moment = datetime.fromtimestamp(self.since).strftime("%H:%M:%S")
        return f"up since {moment}" if self.is_up else f"DOWN ({self.state}) since {moment}"

    def as_json(self) -> dict[str, Any]:
        """Return the status as a dictionary for JSON output."""
        return {name: getattr(self, name) for name in self.__slots__}


@dataclass(frozen=True, slots=True)
class LocalClusterStatus:
    """The status of all nodes of a local cluster."""

    name: str
    url: str
    folder: str
    nodes: tuple[LocalNodeStatus, ...]
    faults: tuple[str, ...] = ()
    """The injected network faults that are in force."""
    is_repair_paused: bool = False
    """Whether hinted handoff and anti-entropy are paused."""
    distances: tuple[str, ...] = ()
    """The simulated round trips between zones."""

    @property
    def is_healthy(self) -> bool:
        """Whether every member is up and ready, and reports no problem."""
        return all(node.is_up and not node.problems for node in self.members)

    @property
    def members(self) -> list[LocalNodeStatus]:
        return [node for node in self.nodes if node.state != "removed"]

    def as_json(self) -> dict[str, Any]:
        """Return the status for `kvstore local status -o json`."""
        nodes = [node.as_json() for node in self.nodes]
        return {
            "name": self.name,
            "url": self.url,
            "dir": self.folder,
            "healthy": self.is_healthy,
            "nodes": nodes,
            "faults": list(self.faults),
            "repair_paused": self.is_repair_paused,
            "distances": list(self.distances),
        }

    def table(self) -> tuple[tuple[str, ...], list[tuple[str, ...]]]:
        """Return the status as a table: the header, and one row per node."""
        head = ("node", "zone", "state", "leads", "pid", "clients", "http", "problems")
        lines: list[tuple[str, ...]] = [
            (
                n.id,
                n.zone,
                n.state_text,
                _leaderships(n),
                str(n.pid or "-"),
                n.client,
                n.http,
                "; ".join(n.problems) or "-",
            )
            for n in self.nodes
        ]
        return head, lines


def _leaderships(node: LocalNodeStatus) -> str:
    document = node.document or {}
    return f"{document['leads']} of {document['replicas']}" if "leads" in document and "replicas" in document else "-"


def status(cluster: ProcessCluster, timeout_s: float = PROBE_S_MAX) -> LocalClusterStatus:
    """Query every node at once. Nodes that do not answer within the timeout are included."""
    record = cluster.record
    faults = faults_in_force(cluster.folder)
    with ThreadPoolExecutor(max_workers=len(record.nodes)) as pool:
        nodes = tuple(pool.map(lambda node: _status_of_node(node, faults, timeout_s), record.nodes))
    return LocalClusterStatus(
        record.name, record.url, str(cluster.folder), nodes, faults.lines, faults.is_repair_paused, faults.distances
    )


def _status_of_node(node: NodeRecord, faults: FaultsInForce, timeout_s: float) -> LocalNodeStatus:
    state = state_of(node)
    document = status_of(node.http, timeout_s, node.ca, node.login()) if state == "up" else None
    if state == "up" and document is None:
        state = "mute"
    elif state == "up" and node.id in faults.cut_off:
        state = "cut off"
    elif state == "up" and not is_ready(node.http, timeout_s, node.ca):
        state = "not ready" if faults.lines else "starting"
    pid = node.process.pid if node.process is not None and node.process.is_alive else 0
    return LocalNodeStatus(node.id, node.zone, state, node.since, node.client, node.http, pid, document, node.redis)
