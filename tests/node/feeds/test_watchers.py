"""Watches on a partition in leader mode: all writes in order, from any position, at any leader."""

import pytest

from kvstore.clocks.encoding import encode_context
from kvstore.clocks.session_token import LOG, decode_position
from kvstore.core.errors import FeedCompacted, InvalidRequest
from kvstore.crdt import updates
from kvstore.data_model.change_feed import decode_changes, log_position
from kvstore.data_model.commands import Command, Condition, encode
from kvstore.node.config import RaftConfig
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.step.requests import Failure, FeedFound, FeedRequest
from tests.support.node.three_nodes import SteppedCluster
from tests.support.node.watched import DELETE, FOUNDED_MS, PUT, UPDATE, Watched, changes, cluster, watched

__all__ = ["cluster", "watched"]  # fixtures


def test_writes_are_delivered_in_order(watched: Watched) -> None:
    for number in range(5):
        watched.put(b"k%d" % (number % 2), b"%d" % number)
    assert watched.poll_changes() == [(b"k%d" % (number % 2), b"%d" % number) for number in range(5)]
    assert watched.poll_changes() == [], "nothing comes twice"


def test_a_waiting_poll_is_answered_at_once_and_only_for_its_keys(watched: Watched) -> None:
    cluster, after = watched.cluster, watched.position
    wishes = {"all": (b"", False), "users": (b"user:", False), "one": (b"user:1", True), "other": (b"u", True)}
    waiting = {
        name: cluster.request(
            watched.leader, FeedRequest(watched.partition_id, after, *options, wait_ms=60_000), deadline_ms=90_000
        )
        for name, options in wishes.items()
    }
    watched.put(b"cart:1", b"milk")
    assert [name for name, request_id in waiting.items() if request_id in cluster.answers] == ["all"]
    watched.put(b"user:10", b"Eve")
    assert [name for name, request_id in waiting.items() if request_id in cluster.answers] == ["all", "users"]
    watched.put(b"user:1", b"Ada")
    assert [name for name, request_id in waiting.items() if request_id in cluster.answers] == ["all", "users", "one"]
    reported = cluster.answers[waiting["one"]]
    assert isinstance(reported, FeedFound) and [change.value for change in changes(reported)] == [b"Ada"]


def test_a_long_poll_ends_with_the_current_position(watched: Watched) -> None:
    watched.put(b"cart:1", b"milk")
    found = watched.request(watched.position, b"user:")
    assert (changes(found), found.behind_ms) == ([], 0)
    assert found.position != watched.position
    watched.position = found.position
    assert watched.poll_changes() == [], "the cart was looked at, though it did not matter"


def test_only_applied_writes_are_delivered_and_only_once(watched: Watched) -> None:
    first = Command(500, PUT, b"a", b"1")
    watched.write(first)
    watched.write(Command(501, PUT, b"a", b"refused", Condition.ABSENT.value))
    watched.write(Command(502, DELETE, b"absent"))
    watched.write(Command(503, PUT, b"a", b"2", Condition.TIMESTAMP.value, 7), Command(504, DELETE, b"a"))
    watched.write(first)  # a retry
    assert watched.poll_changes() == [(b"a", b"1"), (b"a", None)]


def test_an_atomic_batch_arrives_whole_or_not_at_all(watched: Watched) -> None:
    pair = [Command(500, PUT, b"a", b"1"), Command(501, PUT, b"b", b"1")]
    watched.write(*pair, atomic=True)
    watched.write(Command(502, PUT, b"a", b"2"), Command(503, PUT, b"b", b"2", Condition.ABSENT.value), atomic=True)
    found = watched.request(watched.position)
    assert [[change.key for change in together] for _, together in decode_changes(found.feed)] == [[b"a", b"b"]]


def test_every_position_of_an_answer_can_be_resumed(watched: Watched) -> None:
    watched.write(*(Command(500 + i, PUT, b"%d" % i, b"x") for i in range(5)))
    watched.put(b"last", b"x")
    reported = decode_changes(watched.request(watched.position).feed)
    keys = [change.key for _, together in reported for change in together]
    for nth, (position, _) in enumerate(reported, 1):
        assert [change.key for change in changes(watched.request(position))] == keys[nth:]


def test_crdts_are_delivered_with_their_new_state(watched: Watched) -> None:
    add = updates.encode(updates.Update(updates.Type.COUNTER, updates.Verb.ADD, (2,)))
    for sequence in (500, 501):
        watched.write(Command(sequence, UPDATE, b"visits", add))
    (first, second) = [change.value for change in changes(watched.request(watched.position))]
    state = watched.cluster.nodes[watched.leader].replicas.get(watched.partition_id).state  # type: ignore[union-attr]
    assert first != second and state.rows.read(b"visits")[1] == second  # type: ignore[union-attr, index]


def test_a_new_leader_continues_where_the_old_one_stopped(watched: Watched) -> None:
    watched.put(b"a", b"1")
    old, cluster = watched.leader, watched.cluster
    assert watched.poll_changes() == [(b"a", b"1")]
    waiting = cluster.request(
        old, FeedRequest(watched.partition_id, watched.position, wait_ms=60_000), deadline_ms=90_000
    )
    cluster.cut.add(old)
    cluster.run(FOUNDED_MS)
    assert isinstance(cluster.answers[waiting], Failure), "it may not know what is written now"
    watched.put(b"a", b"2")
    cluster.cut.clear()
    cluster.run(500)
    assert watched.poll_changes() == [(b"a", b"2")]


def test_a_leader_with_a_damaged_state_delivers_nothing(watched: Watched) -> None:
    """The damage may be detected when a waiting poll gets its position."""
    cluster = watched.cluster
    waiting = [
        cluster.request(
            watched.leader, FeedRequest(watched.partition_id, watched.position, wait_ms=wait_ms), deadline_ms=90_000
        )
        for wait_ms in (500, 2_500)
    ]
    host = cluster.nodes[watched.leader].replicas.partition(watched.partition_id)
    assert isinstance(host, LeaderPartition)
    host.raft_group._drop_state()
    cluster.run(2_000)
    assert all(isinstance(cluster.answers[request_id], Failure) for request_id in waiting)


def test_any_node_forwards_a_poll(watched: Watched) -> None:
    watched.put(b"a", b"1")
    for node in watched.cluster.names:
        assert [change.value for change in changes(watched.request(watched.position, node=node))] == [b"1"]


def test_a_restart_changes_nothing(watched: Watched) -> None:
    watched.write(Command(500, PUT, b"a", b"1"))
    watched.write(Command(501, PUT, b"a", b"refused", Condition.ABSENT.value))
    watched.write(Command(502, PUT, b"a", b"2"))
    cluster = watched.cluster
    for name in cluster.names:
        cluster.crash(name)
    for name in cluster.names:
        cluster.start(name)
    cluster.run(FOUNDED_MS)
    assert watched.poll_changes() == [(b"a", b"1"), (b"a", b"2")]


def test_a_compacted_log_is_reported() -> None:
    cluster = SteppedCluster(raft=RaftConfig(log_entries_max=16))
    cluster.run(FOUNDED_MS)
    watched = Watched(cluster)
    for number in range(60):
        watched.put(b"a", b"%d" % number)
    cluster.run(60_000)
    for number in range(60):
        watched.put(b"a", b"%d" % number)
    cluster.run(60_000)
    answer = cluster.answer(watched.leader, FeedRequest(watched.partition_id, watched.position))
    assert isinstance(answer, Failure) and isinstance(answer.error(), FeedCompacted)


@pytest.mark.detects("unknown-cursors-ask")
def test_a_leader_that_is_cut_off_leaves_an_unknown_position_to_its_successor(watched: Watched) -> None:
    """Its lease is still valid by its clock, which may have stood still while a successor issued the position."""
    cluster, leader = watched.cluster, watched.leader
    cluster.cut.add(leader)
    request_id = cluster.request(leader, FeedRequest(watched.partition_id, encode([(0, 1_000_000)])))
    cluster.run(2_000)
    answer = cluster.answers[request_id]
    assert isinstance(answer, Failure) and answer.code in ("NoLeader", "NotLeader")


def test_a_position_of_another_history_is_refused(watched: Watched) -> None:
    ahead = encode([(0, 1_000_000)])
    answer = watched.cluster.answer(watched.leader, FeedRequest(watched.partition_id, ahead))
    assert isinstance(answer, Failure) and isinstance(answer.error(), InvalidRequest)


@pytest.mark.detects("positions-never-go-back")
def test_an_outdated_leader_does_not_move_a_position_back_to_the_start_of_its_entry(watched: Watched) -> None:
    """A successor has delivered the first write of the next entry, which would then come twice."""
    cluster, leader = watched.cluster, watched.leader
    watched.put(b"a", b"1")
    end = decode_position(watched.request(watched.position).position)[LOG]
    cluster.cut.add(leader)
    request_id = cluster.request(leader, FeedRequest(watched.partition_id, encode_context(log_position(end, 1))))
    cluster.run(2_000)
    answer = cluster.answers[request_id]
    assert isinstance(answer, Failure) and answer.code in ("NoLeader", "NotLeader")
