"""Real nodes in distant zones."""

import subprocess
import sys
import time

import pytest

from kvstore.faults.distances import Distance
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from kvstore.testing import LocalCluster


def wait_until(condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.cluster
@pytest.mark.heavy
def test_leaders_move_to_their_zone_and_clients_to_the_near_replica():
    with LocalCluster(settings={"raft": {"leader_zone": "z3"}}) as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("notes", mode="multileader")

        def wait_for_reads_from(node, **options):
            for notes in [cluster.client(timeout=30, **options).keyspace("notes") for _ in range(4)]:
                wait_until(lambda notes=notes: all(notes.read("key").receipt.node == node for _ in range(20)))

        cluster.slow(1, 15)  # so little that the calling thread still receives the answers itself
        cluster.slow(3, 15)
        wait_for_reads_from("n2")

        cluster.set_distance(round_trip_ms=80)
        cluster.heal()
        wait_for_reads_from("n1", near=1, zone=None)
        wait_until(lambda: all(peer["round_trip_ms"] >= 70 for peer in db.status().nodes[0]["peers"].values()))
        wait_until(lambda: db.write("key", b"v").receipt.node == "n3")


@pytest.mark.cluster
@pytest.mark.heavy
def test_a_kept_cluster_starts_again_with_its_leader_zone_and_shows_its_distance(tmp_path, monkeypatch):
    for variable in ("XDG_STATE_HOME", "XDG_RUNTIME_DIR"):
        monkeypatch.setenv(variable, str(tmp_path))

    def up(zone):
        command = [
            sys.executable,
            "-m",
            "kvstore",
            "-o",
            "table",
            "local",
            "up",
            "--dir",
            "kept",
            "--leader-zone",
            zone,
        ]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    topology = Topology.plain(1, settings={"raft": {"leader_zone": "z1"}})
    cluster = ProcessCluster.create(topology, folder=tmp_path / "kept", keep=True, ports="free")
    try:
        cluster.add_distance(Distance(80))
        cluster.down()
        assert "is for a new cluster" in up("z2").stderr
        assert "round trip 80 ms" in up("z1").stdout
    finally:
        cluster.down()
