"""Without a leader, the replica that no answer needs gets writes in batches, and at once when a request waits."""

import pytest

from kvstore.data_model.commands import Command, Kind, batch_of, encode
from kvstore.node.config.sections import LeaderlessConfig
from kvstore.node.step.effects import LinkLost, Stopping
from kvstore.node.step.requests import (
    Acks,
    CreateKeyspaceRequest,
    FeedRequest,
    Found,
    ReadRequest,
    WriteRequest,
)
from kvstore.partitioning.keyspaces import Settings
from kvstore.replication.spare_replicas import IDLE_MS, IdleReplicas
from tests.support.node.three_nodes import SteppedCluster

ALL = {"n1", "n2", "n3"}
INTERVAL_MS = 10
both_modes = pytest.mark.parametrize("mode", ["leaderless", "multileader"])


class Writer(SteppedCluster):
    """A client that writes through n1. Time passes only in `run` and `pass_time`."""

    def __init__(self, mode, **parts):
        super().__init__(**parts)
        self.run(3_000)
        self.answer("n1", CreateKeyspaceRequest(Settings("notes", mode, 3, 1)))
        self.run(2_000)
        self.partition = self.partition_id_of(b"", "notes")

    def write(self, key, at="n1", **options):
        """Return the answer, if it has come."""
        self.sequence += 1
        batch = batch_of(1, 0, [Command(self.sequence, Kind.PUT.value, key, b"v")])
        request_id = self.request(at, WriteRequest(self.partition, encode(batch), **options))
        self.settle()
        return self.answers.get(request_id)

    def read(self, key, at, **options):
        return self.answer(at, ReadRequest(self.partition, [key], **options), ms=0)

    def pass_time(self, ms):
        self.now += ms
        for name in list(self.nodes):
            self.step(name, [])
        self.settle()

    def replica(self, name):
        return self.nodes[name].replicas.partition(self.partition)

    def holders(self, key):
        return {name for name in self.nodes if self.replica(name).state.record(key)}

    def report_down(self, peer, *, at):
        self.step(at, [LinkLost(peer, None)])
        self.settle()

    def rests_nobody(self):
        for key in (b"x", b"y", b"z"):
            self.write(key + b"%d" % self.now)
        return self.holders(b"z%d" % self.now) == ALL


def resting(mode, **parts):
    """Return a cluster in which n3 rests, and lacks the key a."""
    cluster = Writer(mode, **parts)
    for key in (b"first", b"second", b"a"):
        assert cluster.write(key).receipt.on_disk == 2
    assert cluster.holders(b"a") == {"n1", "n2"}
    return cluster


@both_modes
def test_the_spare_replica_gets_the_writes_when_they_pause(mode):
    cluster = resting(mode)
    cluster.pass_time(INTERVAL_MS - 1)
    assert cluster.holders(b"a") == {"n1", "n2"}
    cluster.pass_time(1)
    assert cluster.holders(b"a") == ALL


@both_modes
def test_under_a_steady_load_it_gets_them_after_five_intervals(mode):
    cluster = resting(mode)
    for number in range(9):
        cluster.pass_time(5)
        assert cluster.write(b"%d" % number).receipt.on_disk == 2
    assert cluster.holders(b"a") == {"n1", "n2"}

    cluster.pass_time(5)
    cluster.write(b"last")
    assert cluster.holders(b"a") == cluster.holders(b"last") == ALL


@both_modes
def test_rare_writes_reach_all_replicas_at_once(mode):
    cluster = Writer(mode)
    for key in (b"a", b"b", b"c"):
        cluster.write(key)
        assert cluster.holders(key) == ALL
        cluster.pass_time(INTERVAL_MS)


@pytest.mark.detects("stalls-end-a-rest")
@both_modes
def test_a_needed_replica_that_stalls_delays_one_write(mode):
    cluster = resting(mode)
    cluster.stalled_disks.add("n2")
    assert cluster.write(b"b") is None
    cluster.pass_time(INTERVAL_MS)
    assert cluster.answers[cluster.last_request_id].receipt.on_disk == 2

    for key in (b"c", b"d", b"e"):
        assert cluster.write(key).receipt.on_disk == 2


@both_modes
def test_a_needed_replica_that_goes_down_delays_no_write(mode):
    cluster = resting(mode)
    cluster.crash("n2")
    assert cluster.write(b"b") is None
    cluster.report_down("n2", at="n1")
    assert cluster.answers[cluster.last_request_id].receipt.on_disk == 2


@pytest.mark.parametrize(
    "mode",
    [
        pytest.param("leaderless", marks=pytest.mark.detects("large-quorums-end-a-rest")),
        pytest.param("multileader", marks=pytest.mark.detects("chosen-quorums-end-a-rest")),
    ],
)
def test_a_write_to_all_replicas_does_not_wait(mode):
    cluster = resting(mode)
    assert cluster.write(b"b", acks=Acks.ALL).receipt.on_disk == 3
    assert cluster.holders(b"a") == ALL


def test_a_leaderless_write_for_one_disk_still_goes_to_a_majority_at_once():
    cluster = resting("leaderless")
    for key in (b"b", b"c", b"d"):
        cluster.write(key, write_quorum=1)
        assert len(cluster.holders(key)) >= 2


@pytest.mark.detects("stops-end-a-rest")
@both_modes
def test_a_node_that_stops_sends_what_it_has_collected(mode):
    cluster = resting(mode)
    cluster.step("n1", [Stopping()])
    cluster.settle()
    assert cluster.holders(b"a") == ALL


@pytest.mark.detects("reads-end-a-rest")
@pytest.mark.parametrize(("at", "quorum"), [("n1", 2), ("n1", 3), ("n2", 2), ("n3", 2)])
def test_a_quorum_read_does_not_repair_a_resting_replica(at, quorum):
    cluster = resting("leaderless")
    assert cluster.read(b"a", at, read_quorum=quorum).receipt.repaired == 0


def test_a_session_at_a_resting_leader_does_not_wait():
    cluster = resting("multileader")
    position = cluster.write(b"b").receipt.position
    assert isinstance(cluster.read(b"b", "n3", after=position), Found)


def test_a_write_of_another_leader_to_all_replicas_does_not_wait_for_its_causes():
    cluster = resting("multileader")
    assert cluster.write(b"b", at="n2", acks=Acks.ALL).receipt.on_disk == 3


@pytest.mark.detects("lost-leaders-end-a-rest")
@pytest.mark.parametrize("notices", ["n2", "n3"])
def test_a_resting_leader_gets_the_writes_of_one_that_crashes(notices):
    cluster = resting("multileader")
    cluster.crash("n1")
    cluster.report_down("n1", at=notices)
    assert cluster.holders(b"a") == {"n2", "n3"}


def test_a_resting_replica_soon_gets_the_writes_of_a_coordinator_that_crashes():
    cluster = resting("leaderless", leaderless=LeaderlessConfig(exchange_interval_ms=3_600_000))
    cluster.crash("n1")
    cluster.run(10_000)
    assert cluster.holders(b"a") == {"n2", "n3"}


@pytest.mark.detects("only-idle-replicas-rest")
@both_modes
@pytest.mark.parametrize("at", ["n2", "n3"])
def test_nobody_rests_while_a_second_replica_has_clients(mode, at):
    cluster = Writer(mode)
    cluster.read(b"a", at)
    assert cluster.rests_nobody()
    cluster.run(IDLE_MS)
    assert not cluster.rests_nobody()


def test_nobody_rests_while_a_second_leader_serves_a_watch():
    cluster = Writer("multileader")
    cluster.answer("n3", FeedRequest(cluster.partition))
    assert cluster.rests_nobody()


@both_modes
def test_nobody_rests_beside_nodes_that_never_say_that_they_are_idle(mode, monkeypatch):
    monkeypatch.setattr(IdleReplicas, "is_idle", lambda idle, now: False)
    assert Writer(mode).rests_nobody()
