"""Flow control, lost and late messages, and log matching."""

import pytest

from kvstore.core.ids import Index, Millis, NodeId, Term
from kvstore.data_model.log_entries import LOG_START, Entry, LogPosition
from kvstore.replication.raft.effects import Persisted, ProposalRequested, Received, TransferLeadership
from kvstore.replication.raft.messages import AppendReply, AppendRequest
from tests.support.raft.invariants import RaftInvariants
from tests.support.raft.raft_cluster import RaftCluster
from tests.support.raft.steps import appends, led_by_n1

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def rejection(rejected: int, hint: LogPosition, match: int = 0) -> Received:
    return Received(N2, AppendReply(Term(1), Index(match), Millis(1), Millis(1), Index(rejected), hint))


@pytest.mark.detects("follower-acks-its-disk")
def test_messages_are_limited_in_bytes() -> None:
    cluster = led_by_n1(append_bytes_max=10)
    cluster.propose("n1", "a" * 4, "b" * 4, "c" * 4, "d" * 40)
    assert [len(request.entries) for request in appends(cluster, "n2")] == [2, 1, 1]


@pytest.mark.parametrize(("size", "is_announced"), [(9, False), (10, True)])
def test_followers_get_a_large_commit_without_a_heartbeat(size: int, is_announced: bool) -> None:
    cluster = led_by_n1(announce_bytes_min=10)
    cluster.propose("n1", "a" * size)
    cluster.settle()
    assert [cluster[name].commit == cluster["n1"].commit for name in ("n2", "n3")] == [is_announced] * 2


@pytest.mark.detects("leader-counts-its-disk")
def test_a_commit_is_also_announced_if_the_leaders_disk_completes_the_majority():
    cluster = led_by_n1(announce_bytes_min=1)
    leader, now = cluster["n1"], cluster.now
    leader.step(now, ProposalRequested((b"a",)))
    assert not leader.step(now, Received(N2, AppendReply(Term(1), leader.last.index, now, now))).committed
    sent = leader.step(now, Persisted(leader.last)).send
    assert [(peer, request.commit) for peer, request in sent] == [(N2, leader.last.index), (N3, leader.last.index)]


def test_an_append_that_only_brings_the_commit_index_is_answered_when_it_is_repeated():
    cluster = led_by_n1()
    cluster.propose("n1", "a")
    cluster.settle()
    follower, last = cluster["n2"], cluster["n1"].last
    request = Received(N1, AppendRequest(last.term, last, (), last.index, cluster.now, None))
    first, second = (follower.step(cluster.now, request) for _ in range(2))
    assert follower.commit == last.index
    assert not first.send and not first.send_after_fsync
    assert [reply.match for _, reply in second.send_after_fsync] == [last.index]


def test_bytes_in_flight_are_limited() -> None:
    cluster = led_by_n1(append_bytes_max=1, inflight_bytes_max=8)
    cluster.propose("n1", *["aaaa"] * 5)
    assert len(appends(cluster, "n2")) == 2
    cluster.settle()
    assert cluster["n2"].last.index == 6


def test_messages_in_flight_are_limited() -> None:
    cluster = led_by_n1(inflight_appends_max=3)
    for _ in range(5):
        cluster.propose("n1", "a")
    assert len(appends(cluster, "n2")) == 3
    cluster.settle()
    assert cluster["n2"].last.index == 6


def test_entries_that_waited_share_a_message() -> None:
    cluster = led_by_n1(inflight_appends_max=1)
    for _ in range(5):
        cluster.propose("n1", "a")
    cluster.in_flight.sort(key=lambda envelope: envelope.to)
    for _ in range(3):
        cluster.deliver(cluster.in_flight[0])
    assert max(len(request.entries) for request in appends(cluster, "n2") + appends(cluster, "n3")) == 4


def test_uncommitted_bytes_are_limited_and_freed_by_commits() -> None:
    cluster = led_by_n1(uncommitted_bytes_max=10)
    assert cluster.propose("n1", "a" * 10).accepted == (1, 2)
    effects = cluster.propose("n1", "b")
    assert effects.refused and effects.overloaded
    for _ in range(5):
        cluster.settle()
        assert not cluster.propose("n1", "a" * 10).refused


def test_what_an_earlier_leader_left_uncommitted_is_freed_as_well() -> None:
    cluster = led_by_n1(uncommitted_bytes_max=10)
    cluster.cut(["n1", "n2"], ["n3"])
    cluster.nodes[N1].holds_disk = True
    cluster.propose("n1", "a" * 10)
    cluster.settle()
    cluster.crash("n1")
    cluster.heal()
    cluster.elect("n2")
    for _ in range(5):
        assert not cluster.propose("n2", "a" * 9).refused
        cluster.settle()


def test_a_rejection_in_stream_makes_the_leader_probe_at_the_hint() -> None:
    cluster = led_by_n1()
    for _ in range(4):
        cluster.propose("n1", "a")
    cluster.in_flight.clear()
    effects = cluster.step("n1", rejection(4, LogPosition(Term(1), Index(2)), match=1))
    ((to, request),) = effects.send
    assert to == N2 and isinstance(request, AppendRequest) and request.previous == (1, 2)
    assert cluster["n1"].followers()[0].pace == "probe"


@pytest.mark.parametrize(
    ("late", "why"),
    [
        (rejection(1, LOG_START), "that is on its disk by now"),
        (rejection(4, LOG_START, match=0), "it has had more since"),
    ],
)
def test_late_rejections_in_stream_change_nothing(late: Received, why: str) -> None:
    cluster = led_by_n1()
    for _ in range(4):
        cluster.propose("n1", "a")
    effects = cluster.step("n1", late)
    assert not effects.send and cluster["n1"].followers()[0].pace == "stream", why


def test_late_rejections_of_another_probe_change_nothing() -> None:
    cluster = led_by_n1()
    for _ in range(4):
        cluster.propose("n1", "a")
    cluster.step("n1", rejection(4, LogPosition(Term(1), Index(2)), match=1))
    effects = cluster.step("n1", rejection(5, LogPosition(Term(1), Index(1)), match=1))
    assert not effects.send and cluster["n1"].followers()[0].next == 3


def test_every_message_after_a_lost_one_is_rejected_and_only_the_first_rejection_counts() -> None:
    """Otherwise each of them would make the leader send the whole window again."""
    cluster = led_by_n1(inflight_appends_max=64, append_bytes_max=1)
    cluster.cut(["n1", "n2"], ["n3"])
    for _ in range(30):
        cluster.propose("n1", "a")
    cluster.in_flight.pop(0)  # the first one to n2
    sent = 0
    while cluster.in_flight:
        sent += cluster.in_flight[0].to == "n2"
        cluster.deliver(cluster.in_flight[0])
    assert cluster["n2"].last.index == 31
    assert sent <= 29 + 30 + 3, f"{sent} messages for 30 entries"


@pytest.mark.detects("commits-what-matches", "acks-what-matches")
def test_a_long_divergence_is_found_with_few_probes() -> None:
    cluster = led_by_n1()
    cluster.cut(["n1"], ["n2", "n3"])
    for _ in range(200):
        cluster.propose("n1", "lost")
    cluster.in_flight.clear()
    cluster.elect("n2")
    for _ in range(100):
        cluster.propose("n2", "kept")
    cluster.settle()
    cluster.step("n2", TransferLeadership(N3))
    cluster.settle()  # its first question is about the end of what n2 wrote
    cluster.heal()
    requested = 0
    for _ in range(400):
        cluster.pass_time(5)
        while cluster.in_flight:
            envelope = cluster.in_flight[0]
            requested += isinstance(envelope.message, AppendReply) and envelope.message.rejected > 1
            cluster.deliver(envelope)
    assert cluster["n1"].last == cluster["n2"].last and cluster["n3"].is_leader
    assert 1 <= requested <= 2


def test_a_gap_is_rejected_at_once() -> None:
    cluster = RaftCluster(watch=RaftInvariants())
    entry = Entry(Term(1), Index(5), b"x")
    request = AppendRequest(Term(1), LogPosition(Term(1), Index(4)), (entry,), Index(0), Millis(7))
    effects = cluster.step("n1", Received(N2, request))
    assert not effects.append and not effects.send_after_fsync
    ((_, reply),) = effects.send
    assert isinstance(reply, AppendReply) and (reply.rejected, reply.hint, reply.sent_at) == (4, LOG_START, 7)


def test_one_reply_acknowledges_all_earlier_entries() -> None:
    """Several appends on disk with one sync: the last reply covers all, and older ones change nothing."""
    cluster = led_by_n1()
    cluster.nodes[N2].holds_disk = True
    cluster.crash("n3")
    for _ in range(3):
        cluster.propose("n1", "a")
    cluster.settle()
    cluster.sync("n2")
    replies = [envelope for envelope in cluster.in_flight if isinstance(envelope.message, AppendReply)]
    cluster.deliver(replies[-1])
    assert cluster["n1"].commit == 4
    cluster.settle()
    assert cluster["n1"].followers()[0].match == 4


def test_an_empty_proposal_is_accepted_and_does_nothing() -> None:
    cluster = led_by_n1()
    effects = cluster.step("n1", ProposalRequested(()))
    assert effects.accepted == (1, 2) and not effects.append and not effects.send


def test_a_follower_that_is_down_is_not_flooded() -> None:
    """Nothing but heartbeats goes to one that does not answer a probe."""
    cluster = led_by_n1()
    cluster.cut(["n1", "n2"], ["n3"])
    for envelope in list(cluster.in_flight):
        cluster.deliver(envelope)
    cluster.step("n1", Received(N3, AppendReply(Term(1), Index(1), Millis(1), Millis(1), Index(9), LOG_START)))
    for _ in range(200):
        cluster.propose("n1", "a")
        cluster.settle()
    sent = cluster["n1"].followers()[1]
    assert sent.inflight <= cluster.settings.inflight_appends_max
