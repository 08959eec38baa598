"""A cluster of real nodes on this machine, which are started, killed, paused, resumed and restarted one by one.

    with ProcessCluster.create(Topology.plain(3)) as cluster:  # ends with the block, or with this process
        cluster.kill(2)
        cluster.start(2)

The state of a cluster is stored in its folder (see cluster_files.py), so any process can control it with
`ProcessCluster(folder)`.
"""

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import astuple
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM
from types import TracebackType
from typing import Literal, NamedTuple, Self

from kvstore.core.errors import ConfigError, InvalidRequest, NotConnected, NotReady
from kvstore.local import cluster_files, fault_store
from kvstore.local.cluster_files import (
    ClusterRecord,
    NodeRecord,
    config_file,
    created_files,
    data_folder,
    log_file,
    write_node_files,
)
from kvstore.local.ports import HOST, free_ports, is_free
from kvstore.local.process import (
    AwakeTimeout,
    Process,
    is_ready,
    readiness_problem,
    start,
    start_watching,
    status_of,
    wait_until,
)
from kvstore.local.topology import Topology
from kvstore.node.config.schema import split_address
from kvstore.node.config.variables import PREFIX
from kvstore.server import PERMIT_FILE
from kvstore.server.monitoring.logs import BYTES_MAX
lazy from kvstore.faults import Fault
lazy from kvstore.faults.distances import Distance
lazy from kvstore.local.fault_injector import inject
lazy from kvstore.local.injected_faults import InjectedFaults

READY_S_MAX = 60.0
"""Seconds for a node to become ready. The limit is generous, so that a slow machine does not cause errors."""
READY_POLL_S = 0.02
STOP_S_MAX = 20.0
"""Seconds for a node to transfer its leaderships and close; then it is killed."""
EXIT_S_MAX = 30.0
"""Seconds for a killed process to disappear. The disk may delay it."""
LOG_TAIL_BYTES = 4_000
LOG_BYTES_MAX = 16 << 20
"""Size at which a node's log is rotated. One older file is kept."""

NODE_COMMAND = (sys.executable, "-P", "-m", "kvstore", "node", "run", "--config")
WATCHDOG_COMMAND = (sys.executable, "-P", "-m", "kvstore.local.parent_watchdog")

Node = int | str
"""A node's number in the cluster file, from 1, or its id."""


class NodeLocation(NamedTuple):
    """Where a node runs if it is separate from the others, for example in a network namespace."""

    host: str = HOST
    enter: Sequence[str] = ()
    """Command prefix that runs a command there."""


class ProcessCluster:
    """A cluster in a folder. Every method reads the stored state again, under its lock.

    Raises NotConnected if the cluster does not exist (any more), InvalidRequest for a node that does not exist or an
    action that its state forbids, and NotReady if a node does not start.
    """

    def __init__(self, folder: str | Path) -> None:
        self.folder = Path(folder).absolute()
        self._watchdog: tuple[Process, int] | None = None
        self.name = self.record.name

    @classmethod
    def create(
        cls,
        topology: Topology,
        *,
        folder: str | Path | None = None,
        keep: bool = False,
        ports: Literal["base", "free"] = "free",
        register: bool = False,
        bound: bool = True,
        command: Sequence[str] = NODE_COMMAND,
        homes: Mapping[str, NodeLocation] | None = None,
    ) -> Self:
        """Create a cluster and start every node. Returns when all are ready.

        `folder` must be new or empty; the default is a temporary folder. `keep`: `down()` leaves the data. `ports`: the
        base ports of the topology if they are all free, or any free ones. `register`: clients and other processes find
        the cluster by its name. `bound`: the cluster ends with this process, even if that is killed.
        `homes`: see NodeLocation.
        """
        home = _new_folder(folder, topology.name)
        nodes = _assign_addresses(topology, ports, homes or {})
        if tuple(command) == NODE_COMMAND:  # older versions refuse the setting
            _assign_redis_addresses(nodes, topology.ports.redis if ports == "base" else 0)
        record = ClusterRecord(topology.name, time.time(), keep, register, list(command), nodes)
        record.requested_ports = list(astuple(topology.ports))
        try:
            if topology.tls:
                cluster_files.write_certificates(home, record)
            write_node_files(home, record, topology.settings)
        except ConfigError:
            _remove(home, record)
            raise
        cluster_files.save(home, record)
        cluster = cls(home)
        cluster.bootstrap()
        cluster.launch(bound=bound)
        return cluster

    def bootstrap(self) -> None:
        """Let the first nodes begin a new cluster if none of them has data. No start does that by itself."""
        for node in self.record.nodes:
            if not node.join and not node.is_removed:
                data = data_folder(self.folder, node.id)
                data.mkdir(mode=0o700, exist_ok=True)
                (data / PERMIT_FILE).touch(0o600)

    def launch(self, *, bound: bool = False) -> None:
        """Start every node that is not running, and wait until all are ready.

        If a node fails, the cluster is shut down. Data of an earlier run is then kept, even without `keep`.
        """
        had_run = any(node.since for node in self.record.nodes)
        if bound and self._watchdog is None:
            command = [*WATCHDOG_COMMAND, str(self.folder)]
            self._watchdog = start_watching(command, self.folder / cluster_files.WATCHDOG_LOG, environment())

        try:
            with self._locked_record() as record:
                for node in record.nodes:
                    if not _is_alive(node) and not node.is_removed:
                        self._start_process(record, node)
            self.wait_ready()
        except BaseException:
            if had_run and not self.record.keep:
                self._kill_all()
            else:
                self.down()
            raise

    def _kill_all(self) -> None:
        """Kill every node. The cluster stays registered and can be started again."""
        with self._locked_record() as record:
            for node in record.nodes:
                if node.process is not None and node.process.is_alive:
                    _kill(node.process)
                    node.put_down = "killed"
                    node.since = time.time()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.down()

    def __repr__(self) -> str:
        return f"ProcessCluster({str(self.folder)!r})"

    # ── state ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def record(self) -> ClusterRecord:
        """The stored state of the cluster."""
        try:
            return cluster_files.load(self.folder)
        except FileNotFoundError as error:
            raise NotConnected(f"there is no local cluster in {self.folder}") from error

    @property
    def url(self) -> str:
        """The URL for clients: kv://HOST:PORT,…"""
        return self.record.url

    @property
    def nodes(self) -> list[str]:
        """The ids of the nodes, in the order of the cluster file."""
        return [node.id for node in self.record.nodes]

    def node(self, n: Node) -> NodeRecord:
        """Return the addresses and the process of a node."""
        return _find(self.record, n)

    def state(self, n: Node) -> str:
        """Return a node's state: up, paused, killed, stopped, ended (by itself), or removed (from the cluster)."""
        return state_of(self.node(n))

    def log_path(self, n: Node) -> Path:
        """Return the file with a node's stdout and stderr."""
        return log_file(self.folder, self.node(n).id)

    def logs(self, n: Node, bytes_max: int = LOG_TAIL_BYTES) -> str:
        """Return the end of a node's log, or all of it for 0."""
        return _read_tail(self.log_path(n), bytes_max)

    def data_path(self, n: Node) -> Path:
        return data_folder(self.folder, self.node(n).id)

    def wait_ready(self, nodes: Iterable[Node] | None = None, seconds: float = READY_S_MAX) -> None:
        """Wait until these nodes (default: all that run) can serve, or were removed.

        Raises NotReady with the end of the log.
        """
        record = self.record
        if nodes is None:
            waiting = [node for node in record.nodes if not node.put_down]
        else:
            waiting = [_find(record, node) for node in nodes]

        allowance = AwakeTimeout(seconds)
        while waiting := [node for node in waiting if not (_is_alive(node) and is_ready(node.http, ca=node.ca))]:
            for node in waiting:
                if not _is_alive(node) and self.node(node.id).is_removed:
                    return self.wait_ready([other.id for other in waiting if other is not node], seconds)
                if not _is_alive(node):
                    raise NotReady(self._error_text(node, "ended before it was ready"), node=node.id)
            if allowance.is_exceeded:
                node = waiting[0]
                problem = f"was not ready after {seconds:g} s ({readiness_problem(node.http, ca=node.ca)})"
                raise NotReady(self._error_text(node, problem), node=node.id)
            time.sleep(READY_POLL_S)

        if record.registered:
            self._register_timeline()

    def _register_timeline(self) -> None:
        """Store the random id of the cluster's history, so that clients detect another one with its name and ports."""
        for node in self.record.nodes:
            if (
                node.listens
                and (status := status_of(node.http, ca=node.ca, login=node.login()))
                and status.get("timeline")
            ):
                with self._locked_record() as record:
                    record.timeline = status["timeline"]
                return

    def _error_text(self, node: NodeRecord, problem: str) -> str:
        log = log_file(self.folder, node.id)
        return f"node {node.id} {problem}; the end of {log}:\n{_read_tail(log, LOG_TAIL_BYTES)}"

    # ── actions ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def start(self, n: Node, *, wait: bool = True, command: Sequence[str] | None = None) -> None:
        """Start a node that is not running, on its existing data.

        `command` replaces the node's command from now on, for example to run another version; an empty one restores
        that of the cluster.
        """
        with self._locked_record() as record:
            node = _find(record, n)
            if _is_alive(node):
                raise InvalidRequest(f"node {node.id} is running already")
            if command is not None:
                node.command = list(command)
            self._start_process(record, node)
        if wait:
            self.wait_ready([n])

    def add_node(
        self, name: str | None = None, zone: str | None = None, *, wait: bool = True, home: NodeLocation | None = None
    ) -> str:
        """Start a new node that joins the cluster, by default in the zone with the fewest nodes. Return its name.

        With `wait`, a node that the cluster refuses is deleted again.
        """
        host, enter = home or NodeLocation()
        with self._locked_record() as record:
            node = cluster_files.add_node(self.folder, record, name, zone, host)
            node.enter = list(enter)
            fault_store.on_node_added(self.folder, node.id, node.zone)
            self._start_process(record, node)
        try:
            self.wait_ready([node.id] if wait else [])
        except NotReady:
            if not _is_alive(node) and not (self.data_path(node.id) / "manifest.json").exists():
                with self._locked_record() as record:
                    record.nodes.remove(_find(record, node.id))
                    fault_store.on_node_deleted(self.folder, node.id)
                    shutil.rmtree(self.folder / node.id)
            raise
        return node.id

    def retire(self, n: Node) -> None:
        """Remove the data of a node that is not running, for good: its name is left out of the URL, and of starts."""
        self.wipe(n)
        with self._locked_record() as record:
            _find(record, n).is_removed = True

    def kill(self, *nodes: Node) -> None:
        """Send SIGKILL to all these nodes at once. Their processes are gone on return."""
        with self._locked_record() as record:
            found = [_find(record, n) for n in nodes]
            processes = [_running_process(node) for node in found]
            for process in processes:
                process.signal(SIGKILL)
            for process in processes:
                _kill(process)
            for node in found:
                node.put_down = "killed"
                node.since = time.time()

    def stop(self, n: Node, seconds: float = STOP_S_MAX) -> bool:
        """Send SIGTERM: the node transfers its leaderships and ends. Return False if it was killed after `seconds`."""
        with self._changing(n, put_down="stopped") as process:
            process.signal(SIGCONT)
            process.signal(SIGTERM)
            ended_by_itself = process.wait(seconds)
            _kill(process)
        return ended_by_itself

    def restart(self, n: Node, *, wait: bool = True) -> None:
        """Stop the node if it is running, and start it."""
        if _is_alive(self.node(n)):
            self.stop(n)
        self.start(n, wait=wait)

    def begin_stop(self, n: Node) -> None:
        """Send SIGTERM without waiting for the end of the process."""
        with self._changing(n, put_down="stopped") as process:
            process.signal(SIGCONT)
            process.signal(SIGTERM)

    def pause(self, n: Node) -> None:
        """Send SIGSTOP: the node keeps its connections but does nothing until `resume`."""
        with self._changing(n) as process:
            process.signal(SIGSTOP)
            wait_until(
                lambda: process.is_stopped or not process.is_alive, EXIT_S_MAX
            )  # takes a while on a busy machine

    def resume(self, n: Node) -> None:
        """Send SIGCONT."""
        with self._changing(n) as process:
            process.signal(SIGCONT)
            wait_until(lambda: not process.is_stopped, EXIT_S_MAX)
        with self._locked_record() as record:
            fault_store.on_resume(self.folder, record, _find(record, n).id)

    def partition(self, *sides: Iterable[Node]) -> None:
        """Partition the network: nodes receive messages only from their side. Unnamed nodes form one more side.

            cluster.partition([1], [2, 3])

        Clients still reach every node. Lasts until the next partition or `heal`.
        """
        record = self.record
        parts = [{_find(record, n).id for n in side} for side in sides]
        self.change_faults(lambda conditions: conditions.set_partition(parts))

    def heal(self) -> None:
        """Remove all partitions and other network faults."""
        self.change_faults(lambda conditions: conditions.heal_network())

    def set_repair_paused(self, is_paused: bool) -> None:
        """Pause or resume hinted handoff and anti-entropy on all nodes. `heal` does not change it."""
        self.change_faults(lambda conditions: conditions.set_repair_paused(is_paused))

    def inject(self, fault: Fault) -> None:
        """Inject a fault as `fault_injector.py` describes. Does not wait for nodes to start or stop.

        Raises InvalidRequest for a fault that is not possible.
        """
        inject(self, fault)

    def add_distance(self, distance: Distance) -> None:
        """Delay the messages between the nodes of different zones. Raises InvalidRequest or NotConnected."""
        zone_of = {node.id: node.zone for node in self.record.nodes}
        self.change_faults(lambda faults: faults.add_distance(distance, zone_of))

    def change_faults(self, change: Callable[[InjectedFaults], None]) -> None:
        """Change the faults of network, disks and clocks. Raises InvalidRequest or NotConnected."""
        with self._locked_record() as record:
            fault_store.change_faults(self.folder, record, change)

    def wipe(self, n: Node) -> None:
        """Remove the data of a node that is not running. It will start empty, and wait for its cluster."""
        with self._locked_record() as record:
            node = _find(record, n)
            if _is_alive(node):
                raise InvalidRequest(f"node {node.id} is running: stop or kill it first")
            shutil.rmtree(data_folder(self.folder, node.id), ignore_errors=True)
            fault_store.on_disk_removed(self.folder, node.id)

    def down(self) -> None:
        """End all nodes, also paused ones. Unless their data is kept, kill them at once and remove it."""
        self._shut_down(remove=False)

    def _shut_down(self, *, remove: bool) -> None:
        try:
            with self._locked_record() as record:
                record.keep = record.keep and not remove
                # Only nodes whose data is kept get the time for an orderly stop.
                if record.keep:
                    _stop_all(record.alive, STOP_S_MAX)
                for process in record.alive:
                    _kill(process)
                for node in record.nodes:
                    node.put_down = node.put_down or "stopped"
                    node.process = None
                    if not record.keep:  # before the state is saved, which needs room on a full disk
                        shutil.rmtree(data_folder(self.folder, node.id), ignore_errors=True)

            cluster_files.unregister(self.folder, record, forget=not record.keep)
            if not record.keep:
                _remove(self.folder, record)
        except NotConnected:
            pass  # another process has removed it meanwhile
        finally:
            self._stop_watchdog()

    def keep(self) -> None:
        """Keep the data after `down`."""
        with self._locked_record() as record:
            record.keep = True

    def remove(self) -> None:
        """End every node and remove the data, even if it was to be kept."""
        self._shut_down(remove=True)

    def _stop_watchdog(self) -> None:
        if self._watchdog is not None:
            process, pipe_end = self._watchdog
            self._watchdog = None
            os.close(pipe_end)
            process.wait(EXIT_S_MAX)

    # ── internals ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @contextmanager
    def _locked_record(self) -> Iterator[ClusterRecord]:
        """Lock and load the stored state. It is saved after the block, unless the block raises."""
        with ExitStack() as stack:
            try:
                stack.enter_context(cluster_files.locked(self.folder))
                record = cluster_files.load(self.folder)
            except FileNotFoundError as error:
                raise NotConnected(f"there is no local cluster in {self.folder}") from error
            yield record
            cluster_files.save(self.folder, record)

    @contextmanager
    def _changing(self, n: Node, put_down: str = "") -> Iterator[Process]:
        """Return the process of a running node. The node's new state is stored after the block."""
        with self._locked_record() as record:
            node = _find(record, n)
            yield _running_process(node)
            node.put_down = put_down
            node.since = time.time()

    def _start_process(self, record: ClusterRecord, node: NodeRecord) -> None:
        """Start a node's process. The process is recorded before the node's program runs."""

        def write_down(process: Process) -> None:
            node.process = process
            node.put_down = ""
            node.since = time.time()
            cluster_files.save(self.folder, record)

        fault_store.on_process_start(self.folder, node.id)
        command = [*node.enter, *_command_of(record, node), str(config_file(self.folder, node.id))]
        # This setting is a variable, because older versions would refuse it in the configuration file.
        insecure = {} if node.client.startswith(f"{HOST}:") else {"KVSTORE_NODE_INSECURE": "true"}
        start(command, log_file(self.folder, node.id), environment() | insecure, write_down)


def _command_of(record: ClusterRecord, node: NodeRecord) -> Sequence[str]:
    """Return the stored command. The default one gets the present interpreter, since the stored one may be gone."""
    stored = tuple(node.command or record.command)
    return NODE_COMMAND if stored[1:] == NODE_COMMAND[1:] else stored


def environment() -> dict[str, str]:
    """Return the environment for nodes. It includes the folder of this package, so that it need not be installed.

    PYTHONDONTWRITEBYTECODE is removed: a node that compiles its modules at every start needs twice as long.
    Variables with settings of nodes are removed too, because they would override the files of all nodes alike.
    """
    package_folder = str(Path(__file__).parents[2])
    path = [
        package_folder,
        *(p for p in os.environ.get("PYTHONPATH", "").split(os.pathsep) if p and p != package_folder),
    ]
    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTHONDONTWRITEBYTECODE", PREFIX))
    }
    return {BYTES_MAX: str(LOG_BYTES_MAX), **inherited, "PYTHONPATH": os.pathsep.join(path), "PYTHONUNBUFFERED": "1"}


def state_of(node: NodeRecord) -> str:
    """Return a node's state: up, paused, killed, stopped, ended (by itself), or removed (from the cluster)."""
    state = node.process.state if node.process is not None else None
    if state is None:
        return "removed" if node.is_removed else node.put_down or "ended"
    return "paused" if state in "Tt" else "up"


def _running_process(node: NodeRecord) -> Process:
    """Return the node's process. Raises InvalidRequest if it is not running."""
    if node.process is None or not node.process.is_alive:
        raise InvalidRequest(f"node {node.id} is not running ({state_of(node)})")
    return node.process


def _is_alive(node: NodeRecord) -> bool:
    return node.process is not None and node.process.is_alive


def _find(record: ClusterRecord, n: Node) -> NodeRecord:
    ids = [node.id for node in record.nodes]
    if str(n) in ids:
        return record.nodes[ids.index(str(n))]
    if str(n).isdecimal() and 1 <= int(n) <= len(ids):
        return record.nodes[int(n) - 1]
    raise InvalidRequest(f"there is no node {n}: expected one of {', '.join(ids)} or 1 to {len(ids)}")


def _kill(process: Process) -> None:
    """Kill a process and wait for its end. SIGKILL also ends a stopped process."""
    process.signal(SIGKILL)
    if not process.wait(EXIT_S_MAX):
        raise NotReady(f"process {process.pid} was killed and is still there after {EXIT_S_MAX:g} s")


def _stop_all(processes: Sequence[Process], seconds: float) -> None:
    """Stop all processes at once, so that none waits to transfer leaderships to another one that is stopping."""
    for process in processes:
        process.signal(SIGCONT)
        process.signal(SIGTERM)
    deadline = time.monotonic() + seconds
    for process in processes:
        process.wait(max(0.0, deadline - time.monotonic()))


def _read_tail(file: Path, bytes_max: int) -> str:
    """Return the end of a log, including the rotated file."""
    data = b""
    for part in (file, file.with_name(f"{file.name}.1")):
        with suppress(FileNotFoundError):
            if not bytes_max or len(data) < bytes_max:
                data = part.read_bytes() + data
    if bytes_max and len(data) > bytes_max:
        data = data[-bytes_max:].partition(b"\n")[2]
    return data.decode(errors="replace")


def _new_folder(folder: str | Path | None, name: str) -> Path:
    if folder is None:
        return Path(tempfile.mkdtemp(prefix=f"kvstore-{name}-"))
    home = Path(folder).absolute()
    home.mkdir(parents=True, exist_ok=True)
    if any(home.iterdir()):
        raise InvalidRequest(f"{home}: expected a new or empty folder")
    return home


def _assign_addresses(
    topology: Topology, ports: Literal["base", "free"], homes: Mapping[str, NodeLocation]
) -> list[NodeRecord]:
    """Return every node with its addresses."""
    bases = (topology.ports.client, topology.ports.http, topology.ports.peer)
    numbers = topology.port_numbers
    if ports == "free" or 0 in bases or not all(is_free(port) for port in numbers):
        numbers = free_ports(len(numbers))
    ports_left = iter(numbers)
    nodes = []
    for entry in topology.nodes:
        host, enter = homes.get(entry.id, NodeLocation())
        client, http, peer = (f"{host}:{next(ports_left)}" for _ in bases)
        nodes.append(NodeRecord(entry.id, entry.zone, client, http, peer, enter=list(enter)))
    return nodes


def _assign_redis_addresses(nodes: Sequence[NodeRecord], base: int) -> None:
    """Give node i the port base + i, or any free one if the base is 0 or one of these ports is in use."""
    taken = {split_address(address)[1] for node in nodes for address in node.addresses}
    numbers = [base + i for i in range(1, len(nodes) + 1)]
    if not base or not all(port not in taken and is_free(port) for port in numbers):
        numbers = [port for port in free_ports(len(nodes) + len(taken)) if port not in taken]
    for node, port in zip(nodes, numbers, strict=False):
        node.redis = f"{node.client.rpartition(':')[0]}:{port}"


def _remove(folder: Path, record: ClusterRecord) -> None:
    """Remove the cluster's files, and the folder if it is then empty."""
    for path in created_files(folder, [node.id for node in record.nodes]):
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)
    if not any(folder.iterdir()):
        folder.rmdir()


def check_ports(record: ClusterRecord, nodes: Iterable[str] | None = None) -> None:
    """Raise InvalidRequest if another program uses a port of these nodes (default: all). Running nodes are skipped."""
    for node in record.nodes if nodes is None else [_find(record, n) for n in nodes]:
        for address in node.addresses:
            if not _is_alive(node) and not node.is_removed and not is_free(split_address(address)[1]):
                raise InvalidRequest(f"{address} of node {node.id} is in use by another program")
