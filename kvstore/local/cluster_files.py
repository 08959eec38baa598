"""Files of a local cluster: its state, its nodes' configuration, its registrations.

    FOLDER/cluster.json                     ClusterRecord; changed under a lock on FOLDER/cluster.lock
    FOLDER/faults.json                      the injected faults; each node also has its part in its folder
    FOLDER/certs/                           with TLS: the CA, and one certificate for all nodes
    FOLDER/n1/node.toml, node.log, data/    one folder per node
    RUNTIME/NAME.json                       registration until `down`, read by clients and `kvstore local`
    STATE/NAME.json                         registration of a cluster whose data is kept, running or not

RUNTIME and the format of a registration are defined by the client (kvstore/client/routes/discovery.py); its `pid`
is 0 when no node runs. STATE is $XDG_STATE_HOME/kvstore/local or ~/.local/state/kvstore/local.
"""

import fcntl
import os
import stat
import tomllib
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from errno import EDQUOT, ENOSPC
from itertools import count
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec
lazy import tomlkit  # slow to import, and only needed for new nodes

from kvstore.client.routes.discovery import RunningCluster, registration_folder
from kvstore.core.errors import ConfigError, ForeignData, InvalidRequest, VersionSkew
from kvstore.local.ports import free_ports
from kvstore.local.process import Process
from kvstore.local.topology import PLAIN_ZONES, SETTINGS
from kvstore.node.config import parse_config
from kvstore.node.config.schema import Name, check_value
from kvstore.partitioning.member_list import MemberList
from kvstore.system.text_files import read_text
from kvstore.transport.credentials import CallMetadata, own_credentials
lazy from kvstore.tls.certificate_folder import make_certificates

FORMAT = 1
STATE = "cluster.json"
LOCK = "cluster.lock"
FAULTS = "faults.json"
WATCHDOG_LOG = "warden.log"
CERTIFICATES = "certs"
CERTIFICATE_DAYS = 3_650


class NodeRecord(msgspec.Struct):
    """One node: its addresses and its process."""

    id: str
    zone: str
    client: str
    http: str
    peer: str
    process: Process | None = None
    put_down: str = ""
    """How `kvstore local` ended it: killed, stopped, or empty."""
    since: float = 0.0
    """When it was last started, ended, paused or resumed by `kvstore local`; seconds since 1970."""
    command: list[str] = []
    """The command of this node, if it differs from that of the cluster."""
    enter: list[str] = []
    """Command prefix for a node that runs in a separate environment (see `kvstore.local.cluster.NodeLocation`)."""
    join: list[str] = []
    """The addresses at which it joined; empty for a node that bootstrapped the cluster."""
    is_removed: bool = False
    """Whether the cluster has removed it."""
    ca: str = ""
    """The file of its CA; empty without TLS."""
    redis: str = ""
    """The address for Redis clients; empty if the node has none."""
    root_password_file: str = ""
    """Set if the cluster was created with authentication enabled."""

    def login(self) -> CallMetadata:
        """Return the credentials for requests to the node: those of the environment, else those of `root`."""
        with suppress(ConfigError):  # the node refuses the request if it needs them
            return own_credentials(self.root_password_file).metadata()
        return ()

    @property
    def addresses(self) -> list[str]:
        return [address for address in (self.client, self.http, self.peer, self.redis) if address]

    @property
    def listens(self) -> bool:
        """Whether a process exists that is not stopped."""
        return self.process is not None and self.process.is_alive and not self.process.is_stopped


class ClusterRecord(msgspec.Struct):
    """A local cluster, as stored in FOLDER/cluster.json."""

    name: str
    created: float
    keep: bool
    """Whether the data is kept when the cluster goes down."""
    registered: bool
    command: list[str]
    """The command that runs a node; the path of its configuration file is appended."""
    nodes: list[NodeRecord]
    format: int = FORMAT
    timeline: int = 0
    """The cluster's random id, by which clients notice another cluster at its addresses; 0: unknown."""
    requested_ports: list[int] = []
    """The base ports at its creation, even if they were taken; empty: unknown."""

    @property
    def url(self) -> str:
        addresses = ",".join(node.client for node in self.nodes if not node.is_removed)
        ca = self.nodes[0].ca
        return f"kvs://{addresses}/?ca={quote(ca)}" if ca else f"kv://{addresses}"

    @property
    def redis_url(self) -> str:
        """The URL of the first member for Redis clients; empty if there is none."""
        scheme = "rediss" if self.nodes[0].ca else "redis"
        return next((f"{scheme}://{node.redis}" for node in self.nodes if node.redis and not node.is_removed), "")

    @property
    def alive(self) -> list[Process]:
        """Every running process, including paused ones."""
        return [node.process for node in self.nodes if node.process is not None and node.process.is_alive]


def load(folder: Path) -> ClusterRecord:
    """Load the state. Raises FileNotFoundError, ForeignData for another kind of file, VersionSkew for a newer one."""
    file = folder / STATE
    try:
        record = msgspec.json.decode(file.read_bytes(), type=ClusterRecord)
    except msgspec.MsgspecError as error:
        raise ForeignData(f"{file}: not the state of a local cluster: {error}") from error
    if record.format != FORMAT:
        raise VersionSkew(f"{file}: format {record.format}, this version reads {FORMAT}")
    removed = {name for node in record.nodes for name in _removed_nodes(data_folder(folder, node.id))}
    for node in record.nodes:
        node.is_removed |= node.id in removed
    return record


class _Manifest(msgspec.Struct):
    """One field of a node's `manifest.json`. The module that defines the whole file takes long to import."""

    member_list: MemberList | None = None


def _removed_nodes(data: Path) -> frozenset[str]:
    try:
        listed = msgspec.json.decode((data / "manifest.json").read_bytes(), type=_Manifest).member_list
    except OSError, ValueError, msgspec.MsgspecError:
        return frozenset()
    return frozenset() if listed is None else listed.removed


def save(folder: Path, record: ClusterRecord) -> None:
    """Save the state and update the registrations."""
    _write(folder / STATE, record)
    if record.registered:
        alive = record.alive
        pid = alive[0].pid if alive else 0
        entry = RunningCluster(record.name, record.url, pid, str(folder), record.created, record.timeline)
        _register(runtime_folder(), entry)
        if record.keep:
            _register(state_folder(), entry)


def unregister(folder: Path, record: ClusterRecord, *, forget: bool) -> None:
    """Remove the registration, so that clients do not find the cluster. `forget`: its data was removed, too."""
    if not record.registered:
        return
    for registry in (runtime_folder(), *([state_folder()] if forget else [])):
        entry = registration(registry / f"{record.name}.json")
        if entry is not None and entry.dir == str(folder):  # otherwise another cluster has this name now
            (registry / f"{record.name}.json").unlink(missing_ok=True)


def registrations(registry: Path) -> list[RunningCluster]:
    """Return every readable registration in a folder, by name."""
    found = (registration(file) for file in sorted(registry.glob("*.json")))
    return [entry for entry in found if entry is not None]


def registration(file: Path) -> RunningCluster | None:
    """Read a registration. Return None if the file does not exist or has other content."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=RunningCluster)
    except FileNotFoundError, msgspec.MsgspecError:
        return None


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Lock the cluster's state against other processes. Raises FileNotFoundError if the cluster does not exist."""
    handle = os.open(folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)


def runtime_folder() -> Path:
    """Return the folder where running clusters are registered. Raises PermissionError if others can write to it."""
    return _check_private(registration_folder())


def state_folder() -> Path:
    """Return the folder where clusters with kept data are registered, and where their data is by default.

    Raises PermissionError if other users can write there.
    """
    state = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    return _check_private(Path(state).expanduser() / "kvstore" / "local")


def _check_private(folder: Path) -> Path:
    """Check that only this user can write to the folder.

    A registration names processes to signal and folders to remove.
    """
    with suppress(FileNotFoundError):
        info = folder.lstat()
        if not stat.S_ISDIR(info.st_mode) or info.st_uid != os.getuid() or info.st_mode & 0o022:
            raise PermissionError(f"{folder}: expected a folder that only we can write to")
    return folder


def _register(registry: Path, entry: RunningCluster) -> None:
    registry.parent.mkdir(parents=True, exist_ok=True)
    registry.mkdir(mode=0o700, exist_ok=True)
    _write(_check_private(registry) / f"{entry.name}.json", entry)


def _write(file: Path, document: object) -> None:
    """Replace a file atomically. On a full disk, which has no space for a second file, overwrite it in place."""
    text = msgspec.json.format(msgspec.json.encode(document), indent=2) + b"\n"
    fresh = file.with_name(f".{file.name}.{os.getpid()}")
    try:
        fresh.write_bytes(text.ljust(len(text) * 5 // 4))  # so that a later text fits in the file's blocks
        fresh.replace(file)
    except OSError as error:
        fresh.unlink(missing_ok=True)
        if error.errno not in (ENOSPC, EDQUOT) or not _overwrite(file, text):
            raise


def _overwrite(file: Path, text: bytes) -> bool:
    """Overwrite a JSON file within its blocks, with one write. Return False if it has too few, or does not exist."""
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        info = os.fstat(descriptor)
        if len(text) > info.st_blocks * 512:
            return False
        padded = text.ljust(info.st_size)  # a reader never finds the end of the older text
        return os.pwrite(descriptor, padded, 0) == len(padded)
    finally:
        os.close(descriptor)


# ── files of nodes ────────────────────────────────────────────────────────────────────────────────────────────────────


def config_file(folder: Path, node: str) -> Path:
    return folder / node / "node.toml"


def log_file(folder: Path, node: str) -> Path:
    return folder / node / "node.log"


def data_folder(folder: Path, node: str) -> Path:
    return folder / node / "data"


def write_certificates(folder: Path, record: ClusterRecord) -> None:
    """Make a CA and a certificate that all nodes share, and give it to them."""
    hosts = [node.client.rpartition(":")[0] for node in record.nodes]
    make_certificates(folder / CERTIFICATES, {"local": hosts}, (), CERTIFICATE_DAYS)
    for node in record.nodes:
        node.ca = str(folder / CERTIFICATES / "ca.pem")


def write_node_files(folder: Path, record: ClusterRecord, settings: Mapping[str, Mapping[str, Any]]) -> None:
    """Write a folder and a configuration file for every node. Raises ConfigError if the settings are inconsistent."""
    for node in record.nodes:
        _write_node_file(folder, record, node, settings)


def _write_node_file(
    folder: Path, record: ClusterRecord, node: NodeRecord, settings: Mapping[str, Mapping[str, Any]]
) -> None:
    file = config_file(folder, node.id)
    settings = _node_settings(settings)
    if password_file := settings.get("auth", {}).get("root_password_file"):
        node.root_password_file = password_file
    text = _node_toml(record, node, settings)
    # so that errors are reported here with the file's name, and not only in the log of a node
    parse_config(text, str(file))
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")


def add_node(folder: Path, record: ClusterRecord, name: str | None, zone: str | None, host: str) -> NodeRecord:
    """Add a node that will join to the record, and write its file, with the settings of the first node.

    Raises InvalidRequest if the name is taken, or ConfigError.
    """
    names = [node.id for node in record.nodes]
    for what, given in (("name", name), ("zone", zone)):
        if given is not None:
            check_value(what, given, Name)
    if name in names:
        raise InvalidRequest(f"there is or was a node {name}: choose another name")
    name = name or next(each for i in count(len(names) + 1) if (each := f"n{i}") not in names)

    # By default the node goes to the zone with the fewest members, which may be a default zone without any.
    members = [node for node in record.nodes if not node.is_removed]
    zones = Counter(node.zone for node in members)
    if zone is None and zones.keys() <= set(PLAIN_ZONES):
        zones.update(dict.fromkeys(PLAIN_ZONES, 0))

    # The ports of stopped nodes are free now, but they will need them again.
    taken = {int(address.rpartition(":")[2]) for node in record.nodes for address in node.addresses}
    client, http, peer, redis, *_ = (f"{host}:{port}" for port in free_ports(4 + len(taken)) if port not in taken)

    # Running nodes come first.
    seeds = [node.client for node in sorted(members, key=lambda node: not node.listens)]
    added = NodeRecord(name, zone or min(zones, key=zones.__getitem__), client, http, peer, join=seeds)
    added.redis = redis if record.redis_url else ""
    added.ca = record.nodes[0].ca

    _write_node_file(folder, record, added, settings_of(folder, names[0]))
    record.nodes.append(added)
    return added


def settings_of(folder: Path, node: str) -> dict[str, dict[str, Any]]:
    """Return the tables of a node's configuration file that all nodes have in common."""
    tables = tomllib.loads(read_text(config_file(folder, node)))
    return {section: tables[section] for section in SETTINGS if section in tables}


def has_settings(folder: Path, node: str, settings: Mapping[str, Mapping[str, Any]]) -> bool:
    """Return whether a node's file was written from these settings."""
    return settings_of(folder, node) == _node_settings(settings)


def _node_settings(settings: Mapping[str, Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    # `fault_injector.py` needs nodes that accept faults.
    tables = {**settings, "testing": {"faults": True, **settings.get("testing", {})}}
    if password_file := settings.get("auth", {}).get("root_password_file"):
        tables["auth"] = {"root_password_file": str(Path(password_file).absolute())}
    return tables


def _node_toml(record: ClusterRecord, node: NodeRecord, settings: Mapping[str, Mapping[str, Any]]) -> str:
    """Return one node's configuration file."""
    # A founder lists all founders. A node that joins lists only itself.
    listed = [node] if node.join else [other for other in record.nodes if not other.join]
    members = [{key: getattr(other, key) for key in ("id", "zone", "client", "peer", "http")} for other in listed]
    cluster = {"id": record.name, **({"join": node.join} if node.join else {}), "nodes": members}

    listen = {"listen": {"redis": node.redis}} if node.redis else {}
    tables = {"node": {"id": node.id, "zone": node.zone, "data": "./data"}, **listen, **settings}
    if node.ca:
        files = {"ca": "ca.pem", "cert": "node-local.pem", "key": "node-local.key"}
        tables["tls"] = {key: f"../{CERTIFICATES}/{name}" for key, name in files.items()}

    head = f"# Node {node.id} of the local cluster {record.name}, written by `kvstore local`."
    return f"{head}\n\n{tomlkit.dumps({**tables, 'cluster': cluster})}"


def created_files(folder: Path, nodes: Sequence[str]) -> list[Path]:
    """Return the files that `kvstore local` created in a cluster's folder, in the order in which to remove them."""
    unfinished = folder.glob(f".{STATE}.*")  # left by a process that was killed while it saved the state
    return [
        *(folder / node for node in nodes),
        *unfinished,
        *([folder / CERTIFICATES] if (folder / CERTIFICATES / "node-local.pem").exists() else []),
        *(folder / name for name in (WATCHDOG_LOG, FAULTS, STATE, LOCK)),
    ]
