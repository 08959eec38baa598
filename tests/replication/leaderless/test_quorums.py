"""Which copies count for a write or a read repair, with fallback nodes and while the replicas change."""

import pytest

from kvstore.core.errors import QuorumNotMet
from kvstore.data_model.commands import Command, Kind
from kvstore.data_model.log_entries import LogPosition
from kvstore.replication.events import Persisted, Received, TimePassed
from kvstore.replication.leaderless import write_acks
from kvstore.replication.leaderless.configuration import Configuration, ReplicaChangeStep
from kvstore.replication.leaderless.effects import Reconfigured, WriteRequested, WritesRequested
from kvstore.replication.leaderless.messages import NotStored
from kvstore.replication.leaderless.record_store import LOG_TERM
from kvstore.replication.transit import Transit
from tests.support.leaderless.changing_cluster import ChangingCluster
from tests.support.leaderless.cluster import LeaderlessCluster

KEY = b"k"


def reconfigure(cluster, configuration):
    for name in cluster.replicas:
        down = {*cluster.names, *cluster.others} - {*cluster.alive}
        cluster.handle_event(name, Reconfigured(configuration, cluster.others, down, 2))


def preparing(cluster):
    """The quorums stay the same, but are counted as in a change."""
    reconfigure(cluster, Configuration(cluster.names, cluster.names, ReplicaChangeStep.PREPARING))


@pytest.fixture(params=["settled", "changing"])
def cluster(request):
    cluster = LeaderlessCluster(fallback_nodes=2)
    if request.param == "changing":
        preparing(cluster)
    return cluster


def write_strictly_and_sloppily(cluster, needed):
    """Begin the requests 1 and 2, which share one message."""
    writes = [
        WriteRequested(
            number, 7, [Command(number, Kind.PUT, b"%d" % number, b"v")], needed, cluster.now + 5_000, sloppy
        )
        for number, sloppy in ((1, False), (2, True))
    ]
    cluster.handle_event("n1", WritesRequested(writes))


def test_a_hint_counts_only_for_the_write_that_allows_it(cluster):
    write_strictly_and_sloppily(cluster, needed=3)
    cluster.sync("n1")
    cluster.crash("n3")
    assert cluster.answers.keys() == {1}
    assert isinstance(cluster.answers[1].error, QuorumNotMet)
    assert cluster.answers[1].error.facts["replicas"] == "n1"

    cluster.settle()
    assert cluster.wrote(2).sloppy


def test_a_strict_write_waits_for_a_replica_although_a_hint_is_stored(cluster):
    cluster.crash("n3")
    cluster.misses = "n2"
    write_strictly_and_sloppily(cluster, needed=2)
    cluster.settle()
    assert cluster.answers.keys() == {2}

    cluster.crash("n2")
    assert cluster.answers[1].error.facts["replicas"] == "n1"


def test_a_sloppy_write_names_its_hints_only_if_it_has_needed_them(cluster):
    write = cluster.write("n1", KEY, b"v", sloppy=True)
    cluster.settle()
    assert cluster.wrote(write).sloppy is False

    cluster.crash("n3")
    cluster.crash("n5")
    cluster.misses = "n2"
    write = cluster.write("n1", KEY, b"v", needed=3, sloppy=True)
    cluster.settle()
    cluster.crash("n2")
    assert cluster.answers[write].error.facts["replicas"] == "n1, n4 for n3"


def test_a_write_gets_another_fallback_node_if_its_own_leaves(cluster):
    cluster.crash("n3")
    write = cluster.write("n1", KEY, b"v", needed=3, sloppy=True)
    cluster.drop(to="n4")
    cluster.handle_event("n1", Reconfigured(Configuration(cluster.names), ("n5",), {"n3"}, 2))
    cluster.settle()
    assert cluster.wrote(write).on_disk == 3


def test_refusals_of_hints_that_were_not_requested_are_ignored(cluster):
    write = cluster.write("n1", KEY, b"v")
    _, _, store = cluster.in_flight[0]
    for number in (store.id, store.id + 1):
        cluster.handle_event("n1", Received("n4", NotStored(number, "full")))
    cluster.settle()
    assert cluster.wrote(write).on_disk == 2


def test_each_write_waits_for_its_own_log_entry():
    cluster = LeaderlessCluster()
    replica = cluster.replicas["n1"]
    writes = [cluster.write("n1", b"%d" % number, b"v", needed=1) for number in range(5)]
    for synced in (1, 3, 4, 5):
        cluster.handle_event("n1", Persisted(LogPosition(LOG_TERM, synced)))
        assert list(cluster.answers) == writes[:synced]
        assert replica.request_ids() == writes[synced:]
        assert replica.write_replicator.pending_writes == 5 - synced
        assert replica.write_replicator.lagging_with(b"4") == ({"n2", "n3"} if synced == 5 else set())


def test_a_lost_write_is_repeated_after_each_interval():
    cluster = LeaderlessCluster()
    cluster.run(100)
    cluster.write("n1", b"earlier", b"v")
    cluster.settle()
    cluster.now += 100
    cluster.write("n1", KEY, b"v")
    for pause_ms, repetitions in ((100, 0), (200, 2), (200, 2)):
        cluster.drop()
        cluster.now += pause_ms
        cluster.handle_event("n1", TimePassed())
        assert len(cluster.in_flight) == repetitions


class SlowTransit(Transit):
    def is_under_way(self, peer, sent_at, now):
        return now - sent_at < 1_500


@pytest.mark.parametrize("limit", [None, "LATE_WRITES_MAX", "LATE_BYTES_MAX"])
def test_late_writes_to_a_slow_replica_become_hints_beyond_a_limit(limit, monkeypatch):
    if limit:
        monkeypatch.setattr(write_acks, limit, 0)
    cluster = LeaderlessCluster(transit=SlowTransit())
    cluster.misses = "n3"
    cluster.write("n1", KEY, b"v")
    cluster.run(800)
    assert cluster.replicas["n1"].hints.is_empty
    cluster.run(600)
    assert cluster.replicas["n1"].hints.count("n3") == bool(limit)


def test_a_write_to_a_slow_replica_is_repeated_until_it_arrives():
    cluster = LeaderlessCluster(transit=SlowTransit())
    cluster.misses = "n3"
    write = cluster.write("n1", KEY, b"v", needed=3)
    cluster.run(2_000)
    cluster.misses = None
    cluster.run(2_000)
    assert cluster.wrote(write).on_disk == 3


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_read_in_a_change_counts_the_pending_replicas_that_have_its_result(is_damaged):
    cluster = ChangingCluster("123", "234" if is_damaged else "124")
    cluster.write("n1", KEY, b"v", needed=3)
    cluster.settle()
    cluster.reach(ReplicaChangeStep.JOINT)
    cluster.crash("n4")
    if is_damaged:
        cluster.tables["n1"].damaged.add(KEY)
    assert cluster.settled_read("n1", KEY).values == [b"v"]


def test_the_read_of_an_absent_key_needs_no_pending_replica():
    cluster = ChangingCluster("123", "456")
    cluster.reach(ReplicaChangeStep.JOINT)
    for name in ("n4", "n5", "n6"):
        cluster.crash(name)
    assert cluster.settled_read("n1", KEY).values == []


def test_all_open_writes_go_to_an_arriving_replica():
    cluster = LeaderlessCluster()
    for key in (b"a", b"b"):
        cluster.write("n1", key, b"v")
    cluster.drop()
    reconfigure(cluster, Configuration(cluster.names, ("n1", "n2", "n4"), ReplicaChangeStep.JOINT))
    assert [(to, store.records[0][0]) for _, to, store in cluster.in_flight] == [("n4", b"a"), ("n4", b"b")]
