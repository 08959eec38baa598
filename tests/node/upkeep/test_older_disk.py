"""Too many disks went back in time: nothing is deleted, and what is there can be accepted."""

from copy import deepcopy

import pytest

from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.faults import CopyDisk, Restart, RestoreDisk, WipeDisk
from kvstore.node.step.requests import Found, ReadRequest, Written
from kvstore.node.upkeep.older_disk import accept
from kvstore.testing import SimCluster
from tests.support.node.three_nodes import SteppedCluster

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


@pytest.mark.detects("rollback-is-noticed")
def test_a_majority_of_older_disks_waits_until_they_are_accepted() -> None:
    cluster = SteppedCluster()
    cluster.run(3_000)
    assert isinstance(cluster.answer(cluster.leader_of(b"k"), cluster.put(b"k", b"old")), Written)
    cluster.run(5_000)  # what it has applied is in its rows
    copies = {name: deepcopy(cluster.engines[name]) for name in (N2, N3)}
    for number in range(20):
        assert isinstance(cluster.answer(cluster.leader_of(b"k"), cluster.put(b"k%d" % number, b"new")), Written)
    cluster.run(200)
    for name, copy in copies.items():
        cluster.crash(name)
        cluster.engines[name] = copy
    for name in copies:
        cluster.start(name)
    cluster.run(5_000)
    assert set(cluster.behind) == {N2, N3}
    partition_id = cluster.partition_id_of(b"k")
    assert all(cluster.nodes[name].replicas.get(partition_id).replica_metadata.is_recovering for name in copies)  # type: ignore[union-attr]
    cluster.crash(N2)  # one is enough: it votes for the node that has everything, and the other one recovers
    assert cluster.nodes[N1].replicas.raft_group(partition_id).id in accept(cluster.engines[N2])
    cluster.start(N2)
    cluster.run(8_000)
    assert not any(
        cluster.nodes[name].replicas.get(partition_id).replica_metadata.is_recovering for name in cluster.names
    )  # type: ignore[union-attr]
    answer = cluster.answer(cluster.leader_of(b"k"), ReadRequest(partition_id, [b"k"]))
    assert isinstance(answer, Found) and b"old" in answer.versions


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_the_only_replica_of_a_partition_keeps_what_the_older_disk_has_until_it_is_accepted(mode: str) -> None:
    with SimCluster(nodes=3, seed=1, mode=mode, partitions=1, replicas=1) as cluster:
        db = cluster.client()
        (node,) = db.partitions()[0].replicas
        db.put("before", b"1")
        cluster.sleep(6)  # the rows have the keyspace
        cluster.inject(CopyDisk(node))
        db.put("after", b"1")
        cluster.sleep(1)
        incarnation = cluster._cluster.machines[node].incarnation
        cluster.inject(RestoreDisk(node))
        cluster.inject(Restart((node,)))
        cluster.sleep(5)
        assert cluster._cluster.machines[node].incarnation != incarnation
        with pytest.raises(KvError):
            db.get("after", timeout=2)
        problems = "".join(cluster._cluster.machines[node].node.health.problems())
        assert "kvstore node accept-older" in problems and "had the only replica" not in problems

        cluster.stop(node)
        accept(cluster._cluster.machines[node].disk.engine)
        cluster.start(node)
        db.put("last", b"1")
        assert db.get_many(["before", "after", "last"]) == {"before": b"1", "last": b"1"}


def test_leaders_that_all_have_older_disks_wait_until_one_is_accepted() -> None:
    with SimCluster(nodes=5, seed=1, mode="multileader", partitions=1, replicas=2) as cluster:
        db = cluster.client()
        nodes = db.partitions()[0].replicas
        db.put("before", b"1", write="all")
        cluster.sleep(6)  # the rows have the keyspace
        for node in nodes:
            cluster.inject(CopyDisk(node))
        db.put("after", b"1", write="all")
        cluster.sleep(1)
        for node in nodes:
            cluster.inject(RestoreDisk(node))
        cluster.inject(Restart(tuple(nodes)))
        cluster.sleep(10)
        with pytest.raises(KvError):
            db.get("before", timeout=2)

        cluster.stop(nodes[0])
        accept(cluster._cluster.machines[nodes[0]].disk.engine)
        cluster.start(nodes[0])
        cluster.settle()
        assert cluster.client(near=nodes[1]).get_many(["before", "after"]) == {"before": b"1"}


def test_the_status_of_an_empty_node_names_the_recovery_if_a_majority_is_lost():
    with SimCluster(nodes=3, seed=1) as cluster:
        cluster.client().put("k", b"v")
        for name in (N2, N3):
            cluster.kill(name)
            cluster._cluster.inject(WipeDisk(name))
        for name in (N2, N3):
            cluster.start(name, wait=False)
        cluster.sleep(10)
        machines = cluster._cluster.machines
        assert "kvstore cluster recover" in "".join(machines[N2].node.health.problems())
        assert "kvstore cluster recover" not in "".join(machines[N1].node.health.problems())


@pytest.mark.detects("tombstones-await-kept-log", "kept-logs-are-announced")
def test_a_write_to_an_older_disk_does_not_undo_a_later_delete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.node.multileader.kept_log.RESTORED_PER_STEP", 1)  # as if the log were long
    with SimCluster(nodes=3, seed=1, mode="multileader", conflicts="lww", partitions=1) as cluster:
        clients = [cluster.client(near=name) for name in (N1, N2, N3)]
        db = clients[0]
        for _ in range(50):
            db.put("k", b"first", write="all")
        cluster.sleep(6)  # the rows have the keyspace
        cluster.inject(CopyDisk(N3))
        db.put("other", b"v")
        cluster.sleep(1)
        cluster.partition([N3])
        cluster.inject(RestoreDisk(N3))
        cluster.inject(Restart((N3,)))
        cluster.sleep(5)
        clients[2].put_many({"k": b"old", "unsent": b"v"})
        cluster.sleep(1)
        db.delete("k")
        cluster.heal()
        cluster.sleep(20)
        assert [each.get_many(["k", "unsent"]) for each in clients] == [{"unsent": b"v"}] * 3
        partition_id = db.partitions()[0].group
        assert not any(
            each.node.replicas.causal_partition(partition_id).state.record(b"k") for each in cluster._cluster.up()
        )
