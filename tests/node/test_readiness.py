"""When a node is ready, the next one may lose its disk."""

import pytest

from kvstore.faults import NetworkFaults, Weather
from kvstore.testing import SimCluster

PAIRS = {f"k{number}": bytes([number]) * 20_000 for number in range(100)}


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
@pytest.mark.detects("ready-after-recovery")
def test_all_disks_can_be_replaced_in_turn_by_waiting_for_readiness(mode):
    with SimCluster(mode=mode, partitions=2) as cluster:
        db = cluster.client()
        db.put_many(PAIRS)
        cluster.sleep(1)
        cluster.inject(Weather(NetworkFaults(bytes_per_s=2_000_000)))
        for name in cluster.nodes:
            cluster.kill(name)
            cluster.wipe(name)
            cluster.start(name)
        assert {key: db.get(key) for key in PAIRS} == PAIRS


def test_status_names_the_remedy_if_too_many_disks_are_lost():
    with SimCluster(mode="leaderless", partitions=2) as cluster:
        for name in ("n2", "n3"):
            cluster.kill(name)
            cluster.wipe(name)
            cluster.start(name, wait=False)
        cluster.sleep(3)
        reports = {each["node"]: each for each in cluster.client().status().nodes}
        for name in ("n2", "n3"):
            assert not reports[name]["ready"]
            assert "kvstore cluster recover" in str(reports[name]["problems"])
