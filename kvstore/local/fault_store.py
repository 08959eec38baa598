"""Stores the injected faults of a cluster, so that they also apply to nodes that are started or resumed later.

The faults themselves (`injected_faults.py`) and gRPC are imported only for a cluster with injected faults, because
they take long to load and every command of `kvstore local` imports this module.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kvstore.core.errors import InvalidRequest, KvError
from kvstore.core.ids import NodeId
from kvstore.local import cluster_files
from kvstore.local.cluster_files import FAULTS, ClusterRecord
from kvstore.transport.credentials import CallMetadata
lazy from kvstore.local import injected_faults
lazy from kvstore.local.fault_injector import set_faults
lazy from kvstore.local.injected_faults import InjectedFaults
lazy from kvstore.local.network_report import cut_off_nodes, network_faults


class FaultsInForce(NamedTuple):
    """The network faults of a cluster, for its status."""

    lines: tuple[str, ...] = ()
    """A description of each fault."""
    cut_off: frozenset[str] = frozenset()
    """The nodes that a network partition separates from the majority."""
    is_repair_paused: bool = False
    distances: tuple[str, ...] = ()


def faults_in_force(folder: Path) -> FaultsInForce:
    if not (folder / FAULTS).exists():
        return FaultsInForce()

    with cluster_files.locked(folder):
        faults = injected_faults.load(folder / FAULTS, ())
        members = [NodeId(node.id) for node in cluster_files.load(folder).nodes if not node.is_removed]
    return FaultsInForce(
        tuple(network_faults(faults, members)),
        frozenset(cut_off_nodes(faults, members)),
        faults.is_repair_paused,
        tuple(map(str, faults.distances.entries)),
    )


def change_faults(
    folder: Path, record: ClusterRecord, update: Callable[[InjectedFaults], None], login: CallMetadata = ()
) -> None:
    """Change the faults, store them, and send them to the nodes concerned, to all at once.

    Raises InvalidRequest or NotConnected; then the previous faults are restored, also on nodes that had received the
    new ones.
    """
    names = [node.id for node in record.nodes]
    before, now = (injected_faults.load(folder / FAULTS, names) for _ in range(2))
    try:
        update(now)
    except KeyError as error:
        raise InvalidRequest(f"there is no node {error}: expected one of {', '.join(names)}") from error
    messages = {name: now.message_for(NodeId(name)) for name in names}
    affected = [
        node for node in record.nodes if node.listens and messages[node.id] != before.message_for(NodeId(node.id))
    ]
    injected_faults.save(folder / FAULTS, now)
    try:
        set_faults(messages, affected, login=login)
    except KvError:
        injected_faults.save(folder / FAULTS, before)
        with suppress(KvError):
            set_faults({name: before.message_for(NodeId(name)) for name in names}, affected, timeout_s=0, login=login)
        raise


def on_process_start(folder: Path, node: str) -> None:
    """Remove a node's failpoints and pending disk errors before its process starts. Its other faults stay."""
    _update(folder, lambda faults: faults.on_process_start(NodeId(node)))


def on_disk_removed(folder: Path, node: str) -> None:
    """Update the faults after a node's data was removed: its new disk is not full."""
    _update(folder, lambda faults: faults.on_disk_removed(NodeId(node)))


def on_node_added(folder: Path, node: str, zone: str) -> None:
    _update(folder, lambda faults: faults.on_node_added(NodeId(node), zone))


def on_node_deleted(folder: Path, node: str) -> None:
    _update(folder, lambda faults: faults.on_node_deleted(NodeId(node)))


def _update(folder: Path, update: Callable[[InjectedFaults], None]) -> None:
    if (folder / FAULTS).exists():
        now = injected_faults.load(folder / FAULTS, ())
        update(now)
        injected_faults.save(folder / FAULTS, now)


def on_resume(folder: Path, record: ClusterRecord, node: str) -> None:
    """Send the current faults to a node that was paused, as it may have missed changes."""
    if (folder / FAULTS).exists():
        faults = {node: injected_faults.load(folder / FAULTS, ()).message_for(NodeId(node))}
        set_faults(faults, [each for each in record.nodes if each.id == node])
