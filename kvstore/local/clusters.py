"""Named clusters: implements `kvstore local up`, `ls` and `status`, and finds the cluster if a command names none."""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass, replace
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Any

from kvstore.core.errors import InvalidRequest, KvError, NotConnected
from kvstore.local import cluster_files
from kvstore.local.cluster import NODE_COMMAND, ProcessCluster, check_ports, state_of
from kvstore.local.cluster_files import ClusterRecord, NodeRecord, write_node_files
from kvstore.local.fault_store import FaultsInForce, faults_in_force
from kvstore.local.ports import HOST, is_free
from kvstore.local.process import PROBE_S_MAX, is_ready, status_of
from kvstore.local.topology import BasePorts, Topology, read_topology
lazy from kvstore.client.arguments.config import parse_url  # loads protobuf, which `local ls` does not need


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

    Of an existing cluster it starts the nodes that do not run. `ignored_changes` says what of `file` does not apply.

    Raises ConfigError, NotReady, and InvalidRequest if a port is taken, or the name has another folder or other nodes.
    """
    topology = read_topology(file) if file is not None else Topology.plain(n, settings=settings)
    if name is not None:
        topology = replace(topology, name=name)

    cluster = existing(topology.name, dir)
    _check_name(topology.name, cluster)
    if cluster is not None:
        _check_options(cluster, port, tls)
        if file is not None:
            check_nodes(cluster, topology)
        record = cluster.record
        if file is not None and not record.alive and _has_nodes_of(record, topology):
            write_node_files(cluster.folder, record, topology.settings)
        if keep or dir is not None:
            cluster.keep()
        _start_missing_nodes(cluster)
        return cluster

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


def existing(name: str, dir: str | Path | None) -> ProcessCluster | None:
    """Return the cluster that `up` starts again; None if it creates one."""
    if dir is not None:
        return ProcessCluster(dir) if (Path(dir) / cluster_files.STATE).exists() else None
    return next((ProcessCluster(each.folder) for each in list_clusters() if each.name == name), None)


def check_nodes(cluster: ProcessCluster, topology: Topology, *, by_number: bool = False) -> None:
    """Raise InvalidRequest if another cluster was requested. A script would use this one, and its `down` end it."""
    record = cluster.record
    wanted = [node.id for node in topology.nodes]
    founders = [node.id for node in record.nodes if not node.join]
    members = [node.id for node in record.nodes if not node.is_removed]
    if not any(len(ids) == len(wanted) if by_number else set(ids) == set(wanted) for ids in (founders, members)):
        raise InvalidRequest(
            f"the local cluster {record.name} was created with the nodes {', '.join(founders)}, not "
            f"{', '.join(wanted)}: choose another --name, or remove it and its data: `kvstore local rm {record.name}`"
        )


def ignored_changes(cluster: ProcessCluster, topology: Topology) -> list[str]:
    """Return sentences on the differences between a cluster and its file that `up` does not apply."""
    record = cluster.record
    remedy = "--name NAME starts another cluster from it"
    if not _has_nodes_of(record, topology):
        return [f"the file has other nodes than the existing cluster {record.name}, so it is not used; {remedy}"]

    changes = []
    if any(cluster.node(node.id).zone != node.zone for node in topology.nodes):
        changes.append(f"the file has other zones, but the nodes keep theirs; {remedy}")
    if record.requested_ports not in ([], list(astuple(topology.ports))):
        changes.append(f"the file has other ports, but the nodes keep theirs; {remedy}")
    if record.alive and not cluster_files.has_settings(cluster.folder, record.nodes[0].id, topology.settings):
        changes.append("the file has other settings, which apply at the next up after `kvstore local down --keep`")
    return changes


def _has_nodes_of(record: ClusterRecord, topology: Topology) -> bool:
    return [node.id for node in record.nodes if not node.join] == [node.id for node in topology.nodes]


def _has_port_conflict(topology: Topology) -> bool:
    """Return whether another cluster has base ports of this one. Even one that is down needs them to restart."""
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
    except FileNotFoundError, KvError:
        return None
    nodes = tuple((node.id, state_of(node)) for node in record.nodes if not node.is_removed)
    return ClusterInfo(record.name, record.url, str(folder), nodes, record.keep, record.created)


def _check_name(name: str, own: ProcessCluster | None) -> None:
    """Raise InvalidRequest if a cluster in another folder has that name."""
    other = existing(name, None)
    if other is not None and (own is None or not own.folder.samefile(other.folder)):
        raise InvalidRequest(
            f"a local cluster {name} has its data in {other.folder}: omit --dir to start it, or choose another --name"
        )


def _check_options(cluster: ProcessCluster, port: int | None, tls: bool) -> None:
    """Raise InvalidRequest if an existing cluster would not have the addresses that were asked for."""
    first = cluster.record.nodes[0]
    owner = f"the data in {cluster.folder} belongs to a cluster"
    if port is not None and not first.client.endswith(f":{port}"):
        raise InvalidRequest(f"{owner} that has its ports: start it without --port")
    if tls and not first.ca:
        raise InvalidRequest(f"{owner} without TLS: choose another name")


def _start_missing_nodes(cluster: ProcessCluster) -> None:
    """Start or resume the nodes that do not run. If one fails, the others continue."""
    check_ports(cluster.record)
    missing = [node for node in cluster.nodes if cluster.state(node) not in ("up", "removed")]
    for node in missing:
        if cluster.state(node) == "paused":
            cluster.resume(node)
        else:
            cluster.start(node, wait=False)

    cut_off = faults_in_force(cluster.folder).cut_off  # these cannot become ready
    cluster.wait_ready([node for node in missing if node not in cut_off])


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
