"""Splits without failures: what the children inherit."""

import pytest

from tests.support.node.splitting import SplittingCluster

both_modes = pytest.mark.parametrize("mode", ["leaderless", "multileader"])


@both_modes
@pytest.mark.parametrize("nodes", [1, 3])
def test_each_child_gets_exactly_its_keys_in_repeated_splits(mode, nodes):
    with SplittingCluster(mode, nodes) as cluster:
        for partitions in (2, 8):
            cluster.split(partitions)
            assert cluster.metadata.last_split.split.attempt == 1
            cluster.check()
            cluster.db = cluster.client()
            cluster.put(b"after %d" % partitions, b"v")
        cluster.kill(*cluster.nodes)
        for name in cluster.nodes:
            cluster.start(name, wait=False)
        cluster.check()
