"""A real node whose folder is replaced by an older copy: no acknowledged write is lost, whichever node then stops."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.client.sync.client import Client
from kvstore.core.ids import NodeId
from kvstore.faults import CopyDisk, RestoreDisk
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import status_of, wait_until
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster]

TIMEOUT_S = 90.0
MODES = ("leader", "leaderless", "multileader")
N1, N2, N3 = (NodeId(f"n{number}") for number in (1, 2, 3))


@pytest.fixture
def cluster() -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="rollback")) as cluster:
        yield cluster


def write(client: Client, what: str, count: int = 40) -> None:
    for mode in MODES:
        client.keyspace(mode).put_many({f"{what}:{number}": mode.encode() for number in range(count)})


def write_past_a_heartbeat(client: Client, what: str) -> None:
    """Write, and wait for heartbeats: the loss of writes after the last heartbeat of a node is not detected."""
    write(client, what)
    time.sleep(0.5)


def missing(client: Client, what: str, count: int = 40) -> list[str]:
    return [
        f"{mode} {what}:{number}"
        for mode in MODES
        for number in range(count)
        if client.keyspace(mode).get(f"{what}:{number}") != mode.encode()
    ]


def is_whole(cluster: ProcessCluster, node: NodeId, before: str) -> bool:
    """Whether the node runs as another incarnation than before, and no replica of it recovers."""
    status = status_of(cluster.node(node).http, 5.0) or {}
    groups = status.get("groups") or []
    return status.get("incarnation", before) != before and all(group["standing"] == "voter" for group in groups)


def has_voters_of_all_groups(cluster: ProcessCluster, node: NodeId) -> bool:
    """An empty node reports only the groups that it knows so far."""
    own, all_groups = ((status_of(cluster.node(each).http, 5.0) or {}).get("groups") or [] for each in (node, N1))
    return len(own) == len(all_groups) > 1 and all(group["standing"] == "voter" for group in own)


def has_sent_all_writes(cluster: ProcessCluster, node: NodeId) -> bool:
    status = status_of(cluster.node(node).http, 5.0)
    return status is not None and not any(group["lag"] for group in status["groups"])


def incarnation(cluster: ProcessCluster, node: NodeId) -> str:
    status = status_of(cluster.node(node).http, TIMEOUT_S)
    assert status is not None
    return str(status["incarnation"])


def test_writes_after_the_copy_survive_the_stop_of_another_node(cluster: ProcessCluster) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as client:
        for mode in MODES:
            client.create_keyspace(mode, mode=mode, partitions=2)
        write(client, "before")

        # As the snapshot of a virtual machine: the identity of the folder stays the same.
        was = incarnation(cluster, N2)
        cluster.inject(CopyDisk(N2))
        write_past_a_heartbeat(client, "after the snapshot")
        cluster.inject(RestoreDisk(N2))
        cluster.start(N2)
        assert wait_until(lambda: is_whole(cluster, N2, was), TIMEOUT_S), status_of(cluster.node(N2).http, 5.0)

        # As a backup of the folder.
        was, data = incarnation(cluster, N3), Path(cluster.data_path(N3))
        cluster.stop(N3)
        subprocess.run(["cp", "-a", data, data.with_name("backup")], check=True)
        cluster.start(N3)
        cluster.wait_ready()
        write_past_a_heartbeat(client, "after the backup")
        cluster.kill(N3)
        subprocess.run(["rm", "-r", data], check=True)
        subprocess.run(["cp", "-a", data.with_name("backup"), data], check=True)
        cluster.start(N3)
        assert wait_until(lambda: is_whole(cluster, N3, was), TIMEOUT_S), status_of(cluster.node(N3).http, 5.0)

        # The same after a stop of all nodes: only their disks still have the position.
        was = incarnation(cluster, N2)
        cluster.inject(CopyDisk(N2))
        write(client, "before the stop")
        for node in (N3, N1, N2):
            cluster.stop(node)
        cluster.inject(RestoreDisk(N2))
        for node in (N1, N2, N3):
            cluster.start(node, wait=False)
        assert wait_until(lambda: is_whole(cluster, N2, was), TIMEOUT_S), status_of(cluster.node(N2).http, 5.0)

        cluster.kill(N1)
        assert not [
            key
            for what in ("before", "after the snapshot", "after the backup", "before the stop")
            for key in missing(client, what)
        ]


def test_a_volume_that_is_mounted_again_after_the_node_has_recovered_without_it(cluster: ProcessCluster) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as client:
        for mode in MODES:
            client.create_keyspace(mode, mode=mode, partitions=2)
        first, data = incarnation(cluster, N2), Path(cluster.data_path(N2))
        cluster.stop(N2)
        volume = data.rename(data.with_name("volume"))
        cluster.start(N2)
        assert wait_until(lambda: is_whole(cluster, N2, first), TIMEOUT_S)
        assert wait_until(lambda: has_voters_of_all_groups(cluster, N2), TIMEOUT_S)
        cluster.stop(N3)
        write_past_a_heartbeat(client, "without the volume")
        cluster.stop(N2)
        shutil.rmtree(data)
        volume.rename(data)
        for node in (N2, N3):
            cluster.start(node, wait=False)
        assert wait_until(lambda: is_whole(cluster, N2, first), TIMEOUT_S), status_of(cluster.node(N2).http, 5.0)
        assert wait_until(lambda: has_sent_all_writes(cluster, N1), TIMEOUT_S)  # a multileader write needs one disk
        cluster.kill(N1)
        assert not missing(client, "without the volume")
