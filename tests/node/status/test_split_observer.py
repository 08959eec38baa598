"""What health checks, metrics and the event log say about splits."""

import pytest

from kvstore.node.status import splits
from kvstore.server.monitoring.event_log import ClusterEventLog
from kvstore.server.monitoring.split_metrics import split_metrics
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(seed=1, partitions=1) as cluster:
        cluster.client().create_keyspace("notes", mode="multileader")
        cluster.sleep(1)
        yield cluster


def node_of(cluster):
    return cluster._cluster.machines["n1"].node


def metrics(cluster):
    samples = (sample for family in split_metrics(node_of(cluster).split_observer) for sample in family.samples)
    return {sample.labels.get("result", sample.name): sample.value for sample in samples}


def test_a_node_that_is_cut_off_behind_the_fence_says_so_also_after_a_restart(cluster):
    db = cluster.client()
    started = db.splits.start("notes", 2)
    (parent,) = node_of(cluster).replicas.multileader_partitions()
    while not parent.is_fenced:
        cluster.sleep(0.001)
    cluster.partition(["n1"], ["n2", "n3"])
    cluster.sleep(1)
    assert node_of(cluster).readiness.is_ready_for("notes"), "a short pause is no problem"
    for _ in range(2):
        cluster.sleep(6)
        assert "keyspace notes refuses clients" in node_of(cluster).health.problems()[0]
        assert not node_of(cluster).readiness.is_ready_for("notes")
        assert metrics(cluster)["kvstore_split_pause_seconds"] >= 5
        cluster.kill("n1")
        cluster.start("n1", wait=False)
    cluster.heal()
    list(db.splits.follow(started))
    cluster.sleep(2)
    assert db.status().healthy
    assert metrics(cluster)["kvstore_split_pause_seconds"] == 0


def test_each_split_is_logged_and_counted_once(cluster, monkeypatch):
    monkeypatch.setattr(splits, "CANCELLED_SHOWN_MS", 3_000)
    db = cluster.client()
    log = ClusterEventLog()

    def events():
        cluster.sleep(2)
        log.recent.clear()
        log.log_changes(node_of(cluster))
        return [event.text.split(",")[0] for event in log.recent]

    assert events() == []
    db.splits.start("notes", 2)
    cluster.kill("n3")
    assert events() == ["keyspace notes is being split into 2 partitions"]
    db.splits.cancel("notes")
    assert events() == ["the split of notes was cancelled"]
    assert node_of(cluster).split_observer.cancelled.name == "notes"
    cluster.start("n3")
    assert events() == []
    assert node_of(cluster).split_observer.cancelled is None
    db.alter_keyspace("notes", partitions=2)
    assert events() == ["keyspace notes was split into 2 partitions"]
    assert node_of(cluster).split_observer.cancelled is None
    assert (metrics(cluster)["switched"], metrics(cluster)["cancelled"]) == (1, 1)
