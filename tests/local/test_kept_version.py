"""A kept local cluster runs the kvstore that starts it, and its nodes name their version."""

from urllib.request import ProxyHandler, build_opener

import pytest

import kvstore
from kvstore.local import cluster_files
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = pytest.mark.cluster


def test_a_cluster_outlives_the_environment_that_created_it(tmp_path):
    with ProcessCluster.create(Topology.plain(1), folder=tmp_path / "kept", keep=True) as cluster:
        cluster.down()
        record = cluster.record
        record.command[0] = str(tmp_path / "removed" / "python")
        cluster_files.save(cluster.folder, record)
        cluster.launch(bound=True)
        with kvstore.connect(cluster.url) as db:
            assert db.status().nodes[0]["version"] == kvstore.__version__
        with build_opener(ProxyHandler({})).open(f"http://{cluster.node(1).http}/metrics") as metrics:
            assert f'kvstore_build_info{{version="{kvstore.__version__}"}} 1' in metrics.read().decode()
