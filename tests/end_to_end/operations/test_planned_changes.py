"""Real nodes: a join and a leave in one plan, and the balancing of load, in all modes."""

import re
import time
from urllib.request import urlopen

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster]

TIMEOUT_S = 120.0
ROUND_S_MIN = 0.2
"""Seconds for reading 1,000 keys. A fifth of that rate counts as busy, and more would only use up the CPU."""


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


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_balancing_exchanges_a_busy_partition_for_an_idle_one(mode, tmp_path):
    with (
        ProcessCluster.create(Topology.plain(4, name="load"), folder=tmp_path / "load") as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as db,
    ):
        db.drop_keyspace("default")
        rows = {f"key:{number}": b"value" for number in range(1_000)}
        for name, nodes in (("busy", ["n1", "n2"]), ("idle", ["n3", "n4"])):
            db.create_keyspace(name, mode=mode, replicas=2, partitions=2)
            for partition, row in zip(db.keyspace(name).partitions(), (nodes, nodes[::-1]), strict=True):
                if list(partition.replicas) != row:
                    db.cluster.move(partition.group, row)
                    db.cluster.wait(timeout=TIMEOUT_S)
            db.keyspace(name).put_many(rows, **({} if mode == "leader" else {"write": "all"}))
        busy = db.keyspace("busy")

        def plan_after_reads():
            began = time.monotonic()
            assert busy.get_many(list(rows)) == rows
            plan = db.cluster.plan()
            time.sleep(max(0.0, began + ROUND_S_MIN - time.monotonic()))
            return plan

        assert not any(move.group for move in db.cluster.rebalance().moves)  # group 0 loses its fourth voter
        assert wait_until(lambda: any(move.group for move in plan_after_reads().moves), TIMEOUT_S)
        db.cluster.commit()
        assert wait_until(lambda: plan_after_reads().is_settled, TIMEOUT_S)
        for space in (busy, db.keyspace("idle")):
            assert sorted(node for each in space.partitions() for node in each.replicas) == ["n1", "n2", "n3", "n4"]
            assert space.get_many(list(rows)) == rows
