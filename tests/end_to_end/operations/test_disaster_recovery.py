"""`kvstore cluster recover` on real processes."""

import subprocess

import pytest

from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from tests.support.forks.servers import forked_kvstore

pytestmark = pytest.mark.cluster


def test_the_last_node_serves_again_beside_one_with_an_empty_disk(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    with ProcessCluster.create(Topology.plain(3, name="disaster"), register=True) as cluster:

        def kvstore(*words, statuses=(0,)):
            command = [*forked_kvstore(), "-c", "disaster", *words]
            done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
            assert done.returncode in statuses, done.stderr
            return done.stdout + done.stderr

        kvstore("put", "key", "value", "--acks", "all")
        cluster.kill("n2", "n3")
        cluster.wipe("n2")
        cluster.start("n2", wait=False)
        while "no answer from n2" in kvstore("cluster", "recover", "n3", "--dry-run", "-o", "json"):
            pass
        assert "no answer from n3" in kvstore("cluster", "recover", "--yes", statuses=(1,))
        shown = kvstore("cluster", "recover", "n3", "--yes", "-o", "table")
        assert "perhaps the last writes" in shown and "recovered 8 partitions" in shown
        assert kvstore("get", "key").strip() == "value"
        kvstore("put", "key", "newer")
        # The cluster is unhealthy for a moment when a new replica opens on n2.
        assert "8 partitions with too few replicas" in kvstore("status", "-o", "table", statuses=(0, 5))
