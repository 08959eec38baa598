"""Applies the faults of `kvstore/sim/faults.py` to real processes. Applying a fault twice has no further effect.

Crash             SIGKILL. Unsynced writes survive in the kernel, so `torn` has no effect; nor has `in_step`, as the
                  process may be at any point
Stop, Restart     SIGTERM and a start, without waiting for the end; `ProcessCluster.wait_ready` waits
Pause, Resume     SIGSTOP, SIGCONT
Suspend           SIGSTOP, too: a process cannot suspend the machine, so its timers continue
WipeDisk          SIGKILL, then the data is removed
CopyDisk          SIGSTOP, a copy of the folder, SIGCONT
RestoreDisk       SIGKILL, then the copy is restored, as from a snapshot of a virtual machine
BitRot            one bit of one row in the data file is flipped; only while the node is not running, as no other
                  process may write to its data
LeaderTransfer    an administration request
all others        the node applies them itself (`injected_faults.py`), also after a restart
"""

import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from kvstore.core.errors import InvalidRequest, Unavailable
from kvstore.local.injected_faults import InjectedFaults
from kvstore.local.node_rpc import transfer_leader
from kvstore.server.storage.data_directory import ENGINE_FOLDER, MANIFEST_FILE, locked
from kvstore.sim import faults as words
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import LmdbEngine

if TYPE_CHECKING:
    from kvstore.local.cluster import ProcessCluster


def inject(cluster: "ProcessCluster", fault: words.Fault) -> None:
    """Apply a fault. Raises InvalidRequest if that is not possible or a node does not exist."""
    match fault:
        case words.Crash(nodes=nodes):
            _kill(cluster, nodes)
        case words.Stop(node=node):
            if _runs(cluster, node):
                with suppress(InvalidRequest):  # the process has ended meanwhile, here and below
                    cluster.begin_stop(node)
        case words.Restart(nodes=nodes):
            _start(cluster, nodes)
        case words.Pause(node=node) | words.Suspend(node=node):
            if _runs(cluster, node):
                with suppress(InvalidRequest):
                    cluster.pause(node)
        case words.Resume(node=node):
            _resume(cluster, node)
        case words.WipeDisk(node=node):
            _kill(cluster, [node])
            cluster.wipe(node)
        case words.CopyDisk(node=node):
            _copy(cluster, node)
        case words.RestoreDisk(node=node):
            _kill(cluster, [node])
            _restore_data(cluster.data_path(node))
        case words.BitRot(node=node, tables=tables):
            if _runs(cluster, node):
                raise InvalidRequest(
                    f"{node} is running: bits can only be flipped while no process writes to the disk; stop the node"
                )
            _flip_bit(cluster.data_path(node), tables, Random())
        case words.LeaderTransfer(group=group, to=to):
            running = [each for each in cluster.record.nodes if each.listens]
            with suppress(Unavailable):  # a group without a leader has nothing to transfer
                transfer_leader(running, group, to)
        case words.Heal():
            cluster.change_faults(InjectedFaults.heal)
            for name in cluster.nodes:
                _resume(cluster, name)
            _start(cluster, cluster.nodes)
        case _:
            cluster.change_faults(lambda conditions: conditions.change(fault))


def _runs(cluster: "ProcessCluster", node: str) -> bool:
    return cluster.state(node) in ("up", "paused")


def _resume(cluster: "ProcessCluster", node: str) -> None:
    if cluster.state(node) == "paused":
        with suppress(InvalidRequest):
            cluster.resume(node)


def _copy(cluster: "ProcessCluster", node: str) -> None:
    """Copy a node's data. While the process is stopped, its files are as a power cut would leave them at this
    moment.
    """
    runs = cluster.state(node) == "up"
    if runs:
        cluster.pause(node)
    try:
        _copy_data(cluster.data_path(node))
    finally:
        if runs:
            cluster.resume(node)


def _kill(cluster: "ProcessCluster", nodes: Iterable[str]) -> None:
    """Kill all nodes at once, as a power cut does."""
    while running := [node for node in nodes if _runs(cluster, node)]:
        with suppress(InvalidRequest):
            cluster.kill(*running)


def _start(cluster: "ProcessCluster", nodes: Iterable[str]) -> None:
    """Start the nodes that are not running. Nodes that are stopping are first stopped completely."""
    for node in nodes:
        if _runs(cluster, node) and cluster.node(node).put_down:
            cluster.stop(node)
        if not _runs(cluster, node):
            cluster.start(node, wait=False)


# ── bit rot ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _flip_bit(data: Path, tables: bytes, rng: Random) -> bytes | None:
    """Flip a bit and return the row's key, or None if the tables are empty. Raises Unavailable if a node has the
    data open.
    """
    if not (data / ENGINE_FOLDER).exists():
        raise InvalidRequest(f"there is no data in {data}")
    with locked(data):
        engine = LmdbEngine.open(data / ENGINE_FOLDER)
        try:
            rows = [row for table in tables for row in engine.scan(bytes([table]), bytes([table + 1])) if row[1]]
            if not rows:
                return None
            key, value = rng.choice(rows)
            damaged = bytearray(value)
            damaged[rng.randrange(len(damaged))] ^= 1 << rng.randrange(8)
            batch = DiskBatch(urgent=True)
            batch.put(key, bytes(damaged))
            engine.commit(batch)
            return key
        finally:
            engine.close()


# ── copies of a disk ──────────────────────────────────────────────────────────────────────────────────────────────────


def _copy_data(data: Path) -> None:
    """Copy a node's folder next to it and replace an earlier copy. No process may write to the folder meanwhile."""
    copy = _copy_of(data)
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(data, copy)


def _restore_data(data: Path) -> None:
    """Replace a node's folder by the latest copy. Do nothing if there is none.

    The manifest file is left in place if its content is the same. A snapshot preserves inodes and times, by which a
    node could otherwise detect the copy.
    """
    copy = _copy_of(data)
    if not copy.exists():
        return
    manifest, copied = data / MANIFEST_FILE, copy / MANIFEST_FILE
    keep_manifest = manifest.exists() and copied.exists() and manifest.read_bytes() == copied.read_bytes()
    for entry in data.iterdir():
        if entry.is_dir():
            shutil.rmtree(entry)
        elif entry != manifest or not keep_manifest:
            entry.unlink()
    for entry in copy.iterdir():
        if entry.is_dir():
            shutil.copytree(entry, data / entry.name)
        elif entry != copied or not keep_manifest:
            shutil.copy2(entry, data / entry.name)


def _copy_of(data: Path) -> Path:
    return data.with_name(f"{data.name}.copy")
