"""After most clocks were set back, the nodes keep the later time for a while. No value gets its expiry from it."""

import pytest

from kvstore.client.rpc.dialler import Dialler
from kvstore.errors import NotReady
from kvstore.node.peers.peer_clocks import SET_BACK_AFTER_MS
from kvstore.testing import SimCluster

MODES = ["leaderless", "multileader"]
ERROR_S = 7_200
WAIT_S = SET_BACK_AFTER_MS / 1000


def shift(cluster, nodes, seconds):
    for node in nodes:
        cluster.shift_clock(node, seconds)


def boot_ahead(cluster):
    cluster.kill(*cluster.nodes)
    shift(cluster, cluster.nodes, ERROR_S)
    for node in cluster.nodes:
        cluster.start(node, wait=False)
    cluster.wait_ready()
    cluster.sleep(1)


@pytest.mark.detects("outdated-time-sets-no-expiry")
@pytest.mark.parametrize(("corrected", "has_clock"), [(3, True), (3, False), (2, True)])
@pytest.mark.parametrize("mode", MODES)
def test_only_writes_with_an_expiry_wait_after_a_correction(mode, corrected, has_clock, monkeypatch):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        boot_ahead(cluster)
        shift(cluster, list(cluster.nodes)[:corrected], -ERROR_S)
        cluster.sleep(1)
        monkeypatch.setattr(Dialler, "is_inside_node", not has_clock)  # as a gateway writes
        db = cluster.client()

        db.put("name", b"ada")
        with pytest.raises(NotReady, match="set back"):
            db.expire("name", 60, timeout=2)

        db.put("code", b"4711", ttl=5, timeout=WAIT_S + 5)
        cluster.sleep(1)
        assert db.get("code") == b"4711"
        cluster.sleep(5)
        assert db.get_many(["name", "code"]) == {"name": b"ada"}


@pytest.mark.parametrize("mode", MODES)
def test_a_client_with_the_later_time_writes_while_the_clocks_are_briefly_behind(mode):
    with SimCluster(3, mode=mode, partitions=1) as cluster:
        db = cluster.client()
        shift(cluster, cluster.nodes, -ERROR_S)
        cluster.sleep(1)
        db.put("session", b"ada", ttl=600, timeout=1)

        shift(cluster, cluster.nodes, ERROR_S)
        cluster.sleep(1)
        assert db.get("session") == b"ada"


def test_a_peer_that_fails_during_the_wait_does_not_prolong_it():
    with SimCluster(3, mode="multileader", partitions=1) as cluster:
        boot_ahead(cluster)
        shift(cluster, cluster.nodes, -ERROR_S)
        cluster.sleep(1)
        cluster.kill("n3")

        db = cluster.client()
        db.put("code", b"4711", ttl=5, timeout=WAIT_S + 5)
        cluster.sleep(6)
        assert db.get("code") is None
