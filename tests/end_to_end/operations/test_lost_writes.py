"""Real processes: writes that an older disk has cost come back with `kvstore import`."""

import shutil
import subprocess
import sys

import pytest

import kvstore
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]
PAIRS = {b"\xff%d" % number: b"\xfe%d" % number for number in range(40)}
TIMEOUT_S = 60


def test_lost_writes_are_reported_imported_and_acknowledged(tmp_path):
    with ProcessCluster.create(Topology.plain(3)) as cluster, kvstore.connect(cluster.url, timeout=TIMEOUT_S) as db:

        def run(*words):
            command = [sys.executable, "-m", "kvstore", "-c", cluster.url, *words]
            return subprocess.run(command, capture_output=True, text=True, check=True).stdout

        def files():
            losses = [(each["node"], loss) for each in db.status().nodes for loss in each.get("lost_writes", ())]
            return [cluster.data_path(node) / file for node, loss in losses for file in loss["files"]]

        db.put("common", b"0", acks="all")
        cluster.stop("n3")
        cluster.stop("n2")
        shutil.copytree(cluster.data_path("n2"), tmp_path / "older")
        cluster.start("n2")
        db.put_many(PAIRS, ttl="1h")
        cluster.stop("n1")
        cluster.stop("n2")
        shutil.rmtree(cluster.data_path("n2"))
        shutil.move(tmp_path / "older", cluster.data_path("n2"))
        cluster.start("n2", wait=False)
        cluster.start("n3")
        db.put("second", b"2")  # either branch may win
        cluster.start("n1", wait=False)

        assert wait_until(files, TIMEOUT_S)
        run("import", files()[0], "--timeout", "60s")
        assert {key: db.get(key) for key in PAIRS} == PAIRS and db.get("second") == b"2"
        assert all(db.read(key).expires for key in PAIRS)
        cluster.wait_ready()
        assert not db.status().healthy
        assert "lost-writes/default" in run("cluster", "acknowledge-loss", "-o", "json")
        assert wait_until(lambda: db.status().healthy, TIMEOUT_S)
