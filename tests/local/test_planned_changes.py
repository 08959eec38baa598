"""Real nodes: a node joins and a founder leaves in one plan, while a client writes in all modes."""

import re
from urllib.request import urlopen

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]

TIMEOUT_S = 120.0


def test_a_new_node_takes_over_from_one_that_leaves(tmp_path):
    with (
        ProcessCluster.create(Topology.plain(3, name="plans"), folder=tmp_path / "plans") as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as db,
    ):
        for mode in ("leaderless", "multileader"):
            db.create_keyspace(mode, mode=mode, conflicts="lww", write_quorum=2)
        spaces = [db.keyspace(name) for name in ("default", "leaderless", "multileader")]
        rows = {f"key:{number}": b"before" for number in range(100)}
        for space in spaces:
            space.put_many(rows)
        db.cluster.leave("n1")
        cluster.add_node()
        assert wait_until(lambda: not db.cluster.plan().refusals, TIMEOUT_S)
        assert {(move.source, move.target) for move in db.cluster.plan().moves} == {("n1", "n4")}
        db.cluster.commit()
        for plan in db.cluster.progress(timeout=TIMEOUT_S):
            rows[key := f"key:{len(rows)}"] = b"meanwhile"
            for space in spaces:
                space.put(key, b"meanwhile")
            if plan.is_settled:
                break
        assert [(each.state, each.replicas) for each in plan.members] == [("gone", 0), *[("up", 10)] * 3]
        assert wait_until(lambda: cluster.state("n1") == "removed", TIMEOUT_S)
        with urlopen(f"http://{cluster.node('n4').http}/metrics") as response:
            assert re.search(r'kvstore_members\{.*state="gone".*\} 1', response.read().decode())
        cluster.kill("n2")
        assert wait_until(lambda: all(space.get_many(list(rows)) == rows for space in spaces), TIMEOUT_S)
