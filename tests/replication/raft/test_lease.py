"""Which followers count for the leader: leases, check-quorum, and replicas that lost their disks."""

import pytest
from msgspec.structs import replace

from kvstore.core.ids import Index, Millis, NodeId, Term
from kvstore.replication.raft.effects import Received, TimePassed
from kvstore.replication.raft.messages import AppendReply, HeartbeatReply
from tests.support.raft.invariants import RaftInvariants
from tests.support.raft.raft_cluster import RaftCluster, StepObserver

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def led_by_n1(count: int = 3) -> RaftCluster:
    cluster = RaftCluster([f"n{i + 1}" for i in range(count)], watch=RaftInvariants())
    cluster.elect("n1")
    return cluster


def acknowledge(cluster: RaftCluster, sender: str, match: int, sent_at: int, *, recovering: bool = False) -> None:
    reply = AppendReply(Term(1), Index(match), Millis(sent_at), Millis(1), recovering=recovering)
    cluster.step("n1", Received(NodeId(sender), reply))


def beat(cluster: RaftCluster, sender: str, sent_at: int, *, recovering: bool = False) -> None:
    nothing = Index(0)
    reply = HeartbeatReply(Term(1), Millis(sent_at), Millis(1), 0, nothing, nothing, nothing, recovering=recovering)
    cluster.step("n1", Received(NodeId(sender), reply))


def cut_off_with_an_entry() -> tuple[RaftCluster, Millis]:
    """n1 leads with 2@1 that no other replica has; from here on the test writes its incoming messages."""
    cluster = led_by_n1()
    cluster.observer = StepObserver()
    cluster.propose("n1", "a")
    cluster.in_flight.clear()
    return cluster, cluster.clock(cluster.nodes[N1])


@pytest.mark.detects("recovering-does-not-count")
def test_a_recovering_replica_does_not_count_for_commits() -> None:
    cluster, now = cut_off_with_an_entry()
    acknowledge(cluster, "n2", 2, now, recovering=True)
    assert cluster["n1"].commit == 1
    assert cluster["n1"].replicas_with(Index(2)) == 1 and cluster["n1"].stored_on_all == 0
    acknowledge(cluster, "n3", 2, now)
    assert cluster["n1"].commit == 2


def test_a_recovering_replica_does_not_count_when_another_reply_triggers_the_count() -> None:
    cluster = led_by_n1()
    cluster.observer = StepObserver()
    cluster.nodes[N1].holds_disk = True
    cluster.propose("n1", "a")
    acknowledge(cluster, "n2", 2, cluster.clock(cluster.nodes[N1]), recovering=True)
    cluster.sync("n1")
    assert cluster["n1"].persisted == 2 and cluster["n1"].commit == 1


def test_replies_from_before_the_loss_do_not_count_afterwards() -> None:
    cluster, now = cut_off_with_an_entry()
    cluster.now += 10
    acknowledge(cluster, "n2", 0, now + 10, recovering=True)
    acknowledge(cluster, "n2", 2, now)  # from before the loss, late
    assert cluster["n1"].commit == 1
    acknowledge(cluster, "n2", 2, now + 10)  # the same instant: the order is unknown, so no
    assert cluster["n1"].commit == 1
    acknowledge(cluster, "n2", 2, now + 11)
    assert cluster["n1"].commit == 2


def test_replies_from_before_the_loss_do_not_count_after_the_recovery() -> None:
    cluster, now = cut_off_with_an_entry()
    cluster.now += 10
    acknowledge(cluster, "n2", 0, now + 10, recovering=True)
    acknowledge(cluster, "n2", 1, now + 11)
    assert cluster["n1"].followers()[0].match == 1 and not cluster["n1"].followers()[0].recovering
    acknowledge(cluster, "n2", 2, now)  # from before the loss, very late
    assert cluster["n1"].followers()[0].match == 1 and cluster["n1"].commit == 1


def test_the_match_index_is_reset_when_a_replica_is_a_voter_again() -> None:
    """The replies of a recovering replica may be from before yet another loss of its disk."""
    cluster, now = cut_off_with_an_entry()
    acknowledge(cluster, "n2", 2, now, recovering=True)
    acknowledge(cluster, "n2", 1, now + 1)
    assert cluster["n1"].commit == 1 and cluster["n1"].followers()[0].match == 1


def test_the_match_index_of_a_recovering_replica_may_go_back() -> None:
    cluster, now = cut_off_with_an_entry()
    acknowledge(cluster, "n2", 1, now)
    acknowledge(cluster, "n2", 0, now, recovering=True)
    assert cluster["n1"].followers()[0].match == 0 and cluster["n1"].followers()[0].recovering


def test_recovering_replicas_do_not_satisfy_check_quorum() -> None:
    cluster, _ = cut_off_with_an_entry()
    for _ in range(15):
        cluster.now += 100
        beat(cluster, "n2", cluster.clock(cluster.nodes[N1]), recovering=True)
        cluster.step("n1", TimePassed())
    assert not cluster["n1"].is_leader


def test_one_voter_of_two_satisfies_check_quorum() -> None:
    cluster, _ = cut_off_with_an_entry()
    for _ in range(15):
        cluster.now += 100
        beat(cluster, "n2", cluster.clock(cluster.nodes[N1]))
        cluster.step("n1", TimePassed())
    assert cluster["n1"].is_leader


@pytest.mark.detects("lease-less-drift")
def test_a_lease_ends_before_any_voter_can_vote_for_another() -> None:
    """This holds for the shortest election timeout, on a clock that runs a tenth faster."""
    cluster = led_by_n1()
    cluster.run(200)
    spoke = cluster["n1"].lease_until
    assert spoke is not None
    voter_ms = cluster.settings.election_timeout_ms_min / 1.1
    assert spoke - cluster.settings.lease_ms + voter_ms > spoke


@pytest.mark.detects("lease-ends", "lease-within-followers-timeout")
def test_a_leader_with_a_longer_election_timeout_has_no_lease_when_another_is_elected() -> None:
    """The setting is changed node by node."""
    cluster = led_by_n1()
    leader = cluster["n1"]
    leader.settings = replace(leader.settings, election_timeout_ms_min=5_000, election_timeout_ms_max=9_000)
    cluster.run(200)
    assert leader.has_lease(cluster.clock(cluster.nodes[N1]))
    cluster.cut(["n1"], ["n2", "n3"])
    while not (cluster["n2"].is_leader or cluster["n3"].is_leader):
        cluster.run(10)
    assert leader.is_leader and not leader.has_lease(cluster.clock(cluster.nodes[N1]))


def test_a_pause_ends_the_lease() -> None:
    cluster = led_by_n1()
    cluster.run(200)
    cluster.now += 10_000  # no step ran, and the next event is a read
    cluster.read("n1", 1)
    assert cluster.nodes[N1].answered == []


@pytest.mark.detects("lease-from-speaking")
def test_a_late_reply_to_a_heartbeat_gives_no_lease() -> None:
    cluster, sent_at = cut_off_with_an_entry()
    cluster.now += cluster.settings.lease_ms + 1
    now = cluster.clock(cluster.nodes[N1])
    beat(cluster, "n2", sent_at)
    assert not cluster["n1"].has_lease(now)
    beat(cluster, "n2", now)
    assert cluster["n1"].has_lease(now)
