"""Real leaderless and multi-leader nodes: a paused one undoes no write, and a restarted one keeps its actor."""

import pytest

from kvstore.testing import LocalCluster

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(3) as cluster:
        for mode in ("leaderless", "multileader"):
            cluster.client().create_keyspace(mode, mode=mode, conflicts="lww", partitions=1, timeout=30)
        yield cluster


def write_at_n1(space, key):
    for _ in range(600):
        if (written := space.write(key, b"", write="all", timeout=30)).receipt.node == "n1":
            return written
    pytest.fail("n1 accepts no write")


@pytest.mark.usefixtures("patient_clients")
def test_a_restart_adds_no_actor(cluster):
    before = write_at_n1(cluster.client(near=1).keyspace("leaderless"), "restart")
    cluster.stop(1)
    cluster.start(1)
    after = write_at_n1(cluster.client(near=1).keyspace("leaderless"), "restart")
    assert after.version.clock.counters["n1"] > before.version.clock.counters["n1"]


@pytest.mark.usefixtures("patient_clients")
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_paused_node_does_not_execute_a_write_after_its_retry(cluster, mode):
    db = cluster.client(near=1)
    space = db.keyspace(mode)
    write_at_n1(space, "k")
    cluster.pause(1)
    space.put("k", b"old", timeout=30)  # a patient client retries after 10 s
    space.put("k", b"new")
    cluster.resume(1)
    db.route_to(node="n1")  # after its late answer, the client would avoid it
    write_at_n1(space, "after the late attempt")
    assert space.get("k") == b"new"
