"""The election timeout, leader stickiness, and the freshness of a follower's data."""

import pytest

from kvstore.core.ids import Index, Millis, NodeId, Term
from kvstore.replication.raft.effects import Damaged, Received
from kvstore.replication.raft.messages import Heartbeat
from tests.support.raft.invariants import RaftInvariants
from tests.support.raft.raft_cluster import RaftCluster

N1, N2 = NodeId("n1"), NodeId("n2")


def led_by_n1() -> RaftCluster:
    cluster = RaftCluster(watch=RaftInvariants())
    cluster.elect("n1")
    return cluster


def restart(cluster, *names):
    for name in names:
        cluster.crash(name)
        cluster.start(name)


def test_a_follower_knows_how_fresh_it_is_by_its_own_clock() -> None:
    cluster = led_by_n1()
    cluster.nodes[N2].clock_offset += 1_000_000  # its clock is unrelated to those of others
    cluster.run(400)
    fresh = cluster["n2"].fresh
    assert fresh is not None
    instant, index = fresh
    assert 0 < cluster.clock(cluster.nodes[N2]) - instant <= 200, "two heartbeats at most"
    assert index == cluster["n1"].commit


def test_freshness_does_not_advance_without_messages() -> None:
    cluster = led_by_n1()
    cluster.run(300)
    before = cluster["n2"].fresh
    cluster.cut(["n1"], ["n2", "n3"])
    cluster.propose("n1", "a")
    cluster.run(300)
    assert cluster["n2"].fresh == before is not None


def test_a_leader_without_a_lease_confirms_no_freshness() -> None:
    """n1 is cut off from n3 and its clock stands still. n2 still gets its heartbeats, whose commit index may be old."""
    cluster = led_by_n1()
    cluster.run(300)
    cluster.cuts |= {(N2, N1), (NodeId("n3"), N1)}  # it can send, and receives nothing
    cluster.run(500)
    assert not cluster["n1"].has_lease(cluster.clock(cluster.nodes[N1]))
    before = cluster["n2"].fresh
    cluster.run(300)
    assert cluster["n2"].fresh == before


@pytest.mark.detects("freshness-from-echo")
def test_an_echo_from_before_a_restart_is_ignored() -> None:
    """A machine that restarts counts its clock from zero again; an old echo would seem to come from the future."""
    cluster = led_by_n1()
    cluster.run(300)
    echo = next(p.follower_clock for p in cluster["n1"].leader_state.followers if p.peer == N2)  # type: ignore[union-attr]
    cluster.crash("n2")
    cluster.start("n2")
    beat = Heartbeat(Term(1), Index(1), Index(1), Millis(1), echo=echo)
    cluster.step("n2", Received(N1, beat))
    assert cluster["n2"].fresh is None


def test_the_preferred_leader_times_out_first() -> None:
    """Not always: its interval is the first eighth of that of the others."""
    won = 0
    for seed in range(20):
        cluster = RaftCluster(seed=seed, preferred="n2", watch=RaftInvariants())
        cluster.run(1_500)
        restart(cluster, "n1", "n2", "n3")
        cluster.run(1_500)
        won += cluster["n2"].is_leader
    assert won >= 16


@pytest.mark.parametrize("late", [(), ("n2",), ("n1", "n3")])
def test_a_new_group_elects_its_preferred_leader_whichever_replicas_are_created_late(late):
    for seed in range(20):
        cluster = RaftCluster(seed=seed, preferred="n2", watch=RaftInvariants())
        cluster.run(300)
        restart(cluster, *late)
        cluster.run(650)
        assert (cluster["n2"].is_leader, cluster["n2"].term) == (True, 1), seed


def test_a_new_group_elects_another_leader_if_the_preferred_one_is_down():
    cluster = RaftCluster(preferred="n2", watch=RaftInvariants())
    cluster.crash("n2")
    cluster.run(1_500)
    assert cluster["n1"].is_leader or cluster["n3"].is_leader


def test_a_damaged_replica_is_the_last_to_campaign() -> None:
    cluster = led_by_n1()
    effects = cluster.step("n2", Damaged())
    assert effects.wake_at is not None
    assert effects.wake_at - cluster.clock(cluster.nodes[N2]) > 2 * cluster.settings.election_timeout_ms_max
    cluster.run(1_000)
    assert not cluster["n2"].damaged
    assert (cluster["n2"].wake_at or 0) - cluster.clock(cluster.nodes[N2]) <= cluster.settings.election_timeout_ms_max


def test_a_damaged_replica_leads_if_no_other_one_can() -> None:
    """Its log is ahead of n3's and n1 is gone: it leads to bring n3 up to date, and hands over."""
    cluster = led_by_n1()
    cluster.cut(["n1", "n2"], ["n3"])
    cluster.propose("n1", "a")
    cluster.settle()
    cluster.crash("n1")
    cluster.step("n2", Damaged())
    cluster.heal()
    cluster.run(8_000)
    assert cluster["n3"].is_leader and not cluster["n2"].damaged, cluster.describe()
    assert cluster.nodes[N2].applied == cluster.nodes[NodeId("n3")].applied
