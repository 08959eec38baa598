"""A replica that lost its disk: what it must not do, its queries, and when it is a voter again."""

import pytest

from kvstore.core.ids import Index, Millis, NodeId, Term
from kvstore.data_model.log_entries import HardState, LogPosition
from kvstore.replication.raft.effects import Effects, PeerDown, Received, TimePassed
from kvstore.replication.raft.messages import (
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    RecoveryQuery,
    RecoveryReply,
    TermQuery,
    TermReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from kvstore.replication.raft.recovery import VOTE_USED
from kvstore.storage.voter_status import VoterStatus
from tests.support.raft.invariants import RaftInvariants
from tests.support.raft.raft_cluster import RaftCluster

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def wiped(count: int = 3) -> RaftCluster:
    """n3 has just come back without its disk; n1 leads term 1 with two entries."""
    laws = RaftInvariants()
    cluster = RaftCluster([f"n{i + 1}" for i in range(count)], watch=laws)
    cluster.elect("n1")
    cluster.propose("n1", "a")
    cluster.run(150)
    laws.disk_lost(N3)
    cluster.wipe("n3")
    cluster.start("n3")
    return cluster


def receive(cluster: RaftCluster, sender: str, message: Message, to: str = "n3") -> Effects:
    return cluster.step(to, Received(NodeId(sender), message))


def nonce(cluster: RaftCluster) -> int:
    recovery = cluster["n3"].recovery
    assert recovery is not None
    return recovery.nonce


def know_the_terms(cluster: RaftCluster, *terms: int) -> Effects:
    effects = Effects()
    for peer, term in zip(cluster["n3"].peers, terms, strict=True):
        effects = receive(cluster, peer, TermReply(Term(term), nonce(cluster)))
    return effects


def test_a_wiped_replica_recovers_by_itself() -> None:
    cluster = wiped()
    cluster.run(1_500)
    assert cluster["n3"].voter_status is cluster.nodes[N3].disk.voter_status is VoterStatus.VOTER
    assert cluster.nodes[N3].applied == cluster.nodes[N1].applied
    assert not cluster["n1"].followers()[1].recovering


def test_a_wiped_replica_recovers_with_a_snapshot() -> None:
    cluster = wiped()
    cluster.compact("n1")
    cluster.compact("n2")
    cluster.run(1_500)
    assert cluster["n3"].voter_status is VoterStatus.VOTER and cluster["n3"].log_start.index == 2


def test_a_wiped_replica_recovers_while_the_group_is_quiesced() -> None:
    laws = RaftInvariants()
    cluster = RaftCluster(watch=laws)
    cluster.elect("n1")
    cluster.run(4_000)
    assert cluster["n1"].quiesced
    laws.disk_lost(N3)
    cluster.wipe("n3")
    cluster.start("n3")
    cluster.run(2_000)
    assert cluster["n3"].voter_status is VoterStatus.VOTER


def test_two_of_five_come_back_together() -> None:
    cluster = wiped(5)
    assert isinstance(cluster.observer, RaftInvariants)
    cluster.observer.disk_lost(NodeId("n4"))
    cluster.wipe("n4")
    cluster.start("n4")
    cluster.run(2_500)
    assert cluster["n3"].voter_status is cluster["n4"].voter_status is VoterStatus.VOTER


@pytest.mark.detects("recovering-does-not-vote")
def test_a_recovering_replica_does_not_vote() -> None:
    cluster = wiped()
    cluster.now += 1_000
    for pre in (True, False):
        effects = receive(cluster, "n2", VoteRequest(Term(5), LogPosition(Term(9), Index(9)), pre))
        answers = [m for _, m in effects.send + effects.send_after_fsync if isinstance(m, VoteReply)]
        assert [answer.granted for answer in answers] == [False]


def test_a_recovering_replica_does_not_campaign() -> None:
    cluster = wiped()
    for envelope in (TimePassed(), Received(N1, TimeoutNow(Term(0)))):
        cluster.now += 5_000
        effects = cluster.step("n3", envelope)
        assert not any(isinstance(m, VoteRequest) for _, m in effects.send + effects.send_after_fsync)


def test_every_reply_shows_that_the_replica_is_recovering() -> None:
    cluster = wiped()
    ((_, reply),) = receive(cluster, "n1", Heartbeat(Term(1), Index(2), Index(2), Millis(9))).send
    assert isinstance(reply, HeartbeatReply) and reply.recovering
    ((_, stale),) = receive(cluster, "n1", Heartbeat(Term(0), Index(2), Index(2), Millis(9))).send
    assert isinstance(stale, AppendReply) and stale.recovering


def test_a_recovering_replica_queries_all_terms_repeatedly() -> None:
    cluster = wiped()
    requested = [envelope.to for envelope in cluster.in_flight if isinstance(envelope.message, TermQuery)]
    assert requested == ["n1", "n2"]
    receive(cluster, "n1", TermReply(Term(1), nonce(cluster)))
    cluster.in_flight.clear()
    cluster.pass_time(250)
    assert [envelope.to for envelope in cluster.in_flight if isinstance(envelope.message, TermQuery)] == ["n2"]


def test_the_largest_term_is_taken_over_with_its_vote_used_up() -> None:
    cluster = wiped()
    effects = know_the_terms(cluster, 4, 7)
    assert effects.hard_state == HardState(Term(7), VOTE_USED)
    assert cluster.nodes[N3].disk.hard_state == HardState(Term(7), VOTE_USED)


def test_the_own_term_counts_too() -> None:
    """It has received a later term meanwhile."""
    cluster = wiped()
    receive(cluster, "n1", Heartbeat(Term(9), Index(0), Index(0), Millis(9)))
    assert know_the_terms(cluster, 4, 7).hard_state == HardState(Term(9), VOTE_USED)


@pytest.mark.detects("recovery-asks-terms")
def test_all_other_replicas_must_have_reported_their_terms() -> None:
    cluster = wiped(5)
    for peer in ("n1", "n2", "n4", "n4"):
        assert receive(cluster, peer, TermReply(Term(4), nonce(cluster))).hard_state is None
    assert receive(cluster, "n5", TermReply(Term(3), nonce(cluster))).hard_state == HardState(Term(4), VOTE_USED)


def test_answers_to_an_earlier_loss_do_not_count() -> None:
    cluster = wiped()
    for peer in ("n1", "n2"):
        assert receive(cluster, peer, TermReply(Term(1), nonce(cluster) + 1)).hard_state is None


def test_every_loss_has_a_number_of_its_own() -> None:
    cluster = wiped()
    before = nonce(cluster)
    cluster.crash("n3")
    cluster.start("n3")
    assert nonce(cluster) != before


def test_a_term_is_reported_only_when_it_is_on_disk() -> None:
    """Otherwise the sender might lose it, campaign in it again, and request a vote that was already granted."""
    cluster = wiped()
    cluster.nodes[N2].holds_disk = True
    receive(cluster, "n1", Heartbeat(Term(5), Index(0), Index(0), Millis(9)), to="n2")
    effects = receive(cluster, "n3", TermQuery(1), to="n2")
    assert not effects.send and effects.send_after_fsync == [(N3, TermReply(Term(5), 1))]


def test_the_leader_answers_when_the_others_have_confirmed_it() -> None:
    """Also under a lease: the lease depends on the followers, and the recovering replica is one of them."""
    cluster = wiped()
    assert cluster["n1"].has_lease(cluster.clock(cluster.nodes[N1]))
    cluster.in_flight.clear()
    effects = receive(cluster, "n3", RecoveryQuery(Term(1), 5), to="n1")
    assert not any(isinstance(m, RecoveryReply) for _, m in effects.send)
    round_of_it = max(m.context for _, m in effects.send if isinstance(m, Heartbeat))
    two = Index(2)
    late = HeartbeatReply(Term(1), Millis(1), Millis(1), round_of_it, two, two, two)
    assert not any(isinstance(m, RecoveryReply) for _, m in receive(cluster, "n3", late, to="n1").send), "not by itself"
    effects = receive(cluster, "n2", late, to="n1")
    assert RecoveryReply(Term(1), 5, Index(2)) in [m for _, m in effects.send]


def test_the_leader_distrusts_the_replica_from_its_query_on() -> None:
    cluster = wiped()
    now = cluster.clock(cluster.nodes[N1])
    receive(cluster, "n3", RecoveryQuery(Term(1), 5), to="n1")
    receive(cluster, "n3", AppendReply(Term(1), Index(2), now, Millis(1)), to="n1")
    assert cluster["n1"].followers()[1].recovering and cluster["n1"].replicas_with(Index(2)) == 2


def test_a_follower_does_not_answer() -> None:
    cluster = wiped()
    effects = receive(cluster, "n3", RecoveryQuery(Term(1), 5), to="n2")
    assert not effects.send and not effects.send_after_fsync


def reported(upto: int, term: int = 1, *, number: int | None = None) -> tuple[RaftCluster, Effects]:
    """n3 has two entries of term 1 in memory, and gets the index that it must reach."""
    cluster = wiped()
    know_the_terms(cluster, 1, 1)
    cluster.nodes[N3].holds_disk = True
    cluster.run(110)
    assert cluster["n3"].last.index == 2 and cluster["n3"].recovery is not None
    return cluster, receive(
        cluster, "n1", RecoveryReply(Term(term), nonce(cluster) if number is None else number, Index(upto))
    )


@pytest.mark.detects("recovery-waits-for-entries")
def test_a_replica_is_a_voter_when_its_disk_has_the_index_that_the_leader_named() -> None:
    cluster, effects = reported(2)
    assert effects.voter_status is None, "it has it in memory only"
    cluster.sync("n3")
    assert cluster["n3"].voter_status is VoterStatus.VOTER


def test_a_replica_is_no_voter_before_its_disk_has_that_index() -> None:
    cluster, effects = reported(3)
    cluster.sync("n3")
    assert effects.voter_status is None and cluster["n3"].voter_status is VoterStatus.RECOVERING


def test_the_reply_to_an_earlier_loss_does_not_make_a_voter() -> None:
    cluster, _ = reported(2, number=1)
    cluster.sync("n3")
    assert cluster["n3"].voter_status is VoterStatus.RECOVERING


def test_the_reply_of_another_leader_does_not_make_a_voter() -> None:
    cluster, _ = reported(2)
    receive(cluster, "n2", Heartbeat(Term(2), Index(0), Index(0), Millis(9)))
    cluster.sync("n3")
    assert cluster["n3"].voter_status is VoterStatus.RECOVERING
    cluster.in_flight.clear()
    cluster.pass_time(250)
    cluster.sync("n3")
    assert [(m.to, m.message) for m in cluster.in_flight if m.sender == N3] == [
        (N2, RecoveryQuery(Term(2), nonce(cluster)))
    ]


def test_a_recovered_voter_grants_no_vote_for_an_election_timeout() -> None:
    cluster, _ = reported(2)
    cluster.sync("n3")
    cluster.now += 400
    effects = receive(cluster, "n2", VoteRequest(Term(5), LogPosition(Term(9), Index(9))))
    assert effects.hard_state is None and not effects.send_after_fsync


def test_replies_as_a_voter_wait_until_the_voter_status_is_on_disk() -> None:
    cluster, _ = reported(2)
    cluster.nodes[N3].disk.sync()
    cluster.in_flight.clear()
    cluster.notify("n3")
    assert (
        cluster["n3"].voter_status is VoterStatus.VOTER
        and cluster.nodes[N3].disk.voter_status is VoterStatus.RECOVERING
    )
    before = [m.message for m in cluster.in_flight if isinstance(m.message, AppendReply)]
    assert before and all(reply.recovering for reply in before), "acknowledged while it was recovering"
    cluster.settle()
    cluster.now += 1  # later than what the leader distrusts
    cluster.propose("n1", "b")
    cluster.settle()
    assert not cluster.in_flight and cluster["n1"].followers()[1].recovering, "the answer waits"
    cluster.sync("n3")
    cluster.settle()
    assert not cluster["n1"].followers()[1].recovering


def recovered_in_memory() -> RaftCluster:
    """n4 is to replace n2, and n3 has lost its disk. The learner n4 has recovered, but its slow disk lacks that."""
    laws = RaftInvariants()
    cluster = RaftCluster(["n1", "n2", "n3", "n4"], voters=3, watch=laws)
    cluster.elect("n1")
    laws.disk_lost(N3)
    cluster.wipe("n3")
    cluster.step("n1", PeerDown(N3))

    cluster.change("n1", "n4:learner")
    learner = cluster.nodes[NodeId("n4")]
    learner.holds_disk = True
    while learner.alive.recovery is not None:
        cluster.sync("n4", 1)
        cluster.run(1)
    assert learner.disk.voter_status is VoterStatus.RECOVERING
    return cluster


@pytest.mark.detects("recovered-counts-from-disk")
def test_a_power_cut_after_a_promotion_leaves_the_new_voters_a_majority() -> None:
    cluster = recovered_in_memory()
    cluster.run(300)

    promotion = cluster.change("n1", "n4:voter n2:removed", joint=True)
    cluster.settle()
    for name in cluster.names:
        cluster.crash(name)
        cluster.start(name)
    cluster.nodes[NodeId("n4")].holds_disk = False
    cluster.run(5_000)

    assert any(cluster[name].is_leader for name in cluster.names), cluster.describe()
    assert all(cluster[name].recovery is None for name in cluster.names), cluster.describe()
    assert promotion.refused


def test_an_idle_group_promotes_a_learner_once_its_recovery_is_on_disk() -> None:
    cluster = recovered_in_memory()
    cluster.run(2_000)
    assert cluster.change("n1", "n4:voter n2:removed", joint=True).refused

    cluster.sync("n4")
    cluster.settle()
    assert cluster.change("n1", "n4:voter n2:removed", joint=True).accepted


@pytest.mark.detects("recovered-counts-from-disk")
def test_a_rejection_does_not_end_the_recovery_for_the_leader() -> None:
    cluster = recovered_in_memory()
    cluster.run(300)

    rejection = AppendReply(Term(1), Index(2), cluster.clock(cluster.nodes[N1]), Millis(1), rejected=Index(3))
    receive(cluster, "n4", rejection, to="n1")
    assert cluster["n1"].followers()[-1].recovering


def test_a_single_voter_recovers_without_queries() -> None:
    laws = RaftInvariants()
    cluster = RaftCluster(["n1"], watch=laws)
    laws.disk_lost(N1)
    cluster.wipe("n1")
    cluster.start("n1")
    cluster.run(3_000)
    assert cluster["n1"].voter_status is VoterStatus.RECOVERING and not cluster["n1"].is_leader
