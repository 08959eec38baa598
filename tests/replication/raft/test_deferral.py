"""A busy leader sends entries at once only to the followers of its last quorum."""

import pytest

from kvstore.replication.raft.effects import TransferLeadership
from kvstore.replication.spare_replicas import REST_BYTES, REST_INTERVALS
from tests.support.raft.steps import appends, led_by_n1

DEFER_MS = 10


def busy_leader(count=3):
    """Return a cluster just after a tick and a commit, whose quorum had the first followers."""
    cluster = led_by_n1(count, defer_ms=DEFER_MS)
    cluster.run(cluster["n1"].wake_at - cluster.clock(cluster.nodes["n1"]) + DEFER_MS)
    cluster.propose("n1", "first")
    cluster.settle()
    return cluster


def commit_steadily(cluster, ms, payload="a"):
    for _ in range(ms // 5):
        cluster.propose("n1", payload)
        assert receivers(cluster) == ["n2"]
        cluster.settle()
        cluster.pass_time(5)


def receivers(cluster):
    return [name for name in cluster.nodes if appends(cluster, name)]


def is_committed(cluster):
    return cluster["n1"].commit == cluster["n1"].last.index


@pytest.mark.parametrize(("count", "quorum"), [(2, ["n2"]), (3, ["n2"]), (4, ["n2", "n3"]), (5, ["n2", "n3"])])
def test_the_quorum_commits_without_the_others(count, quorum):
    cluster = busy_leader(count)
    cluster.propose("n1", "a")
    assert receivers(cluster) == quorum
    cluster.settle()
    assert is_committed(cluster)


def test_a_spare_follower_gets_the_entries_in_one_message_when_the_commits_pause():
    cluster = busy_leader()
    for payload in "abc":
        cluster.propose("n1", payload)
        cluster.settle()
        cluster.pass_time(3)
    cluster.pass_time(DEFER_MS - 4)
    assert not receivers(cluster)
    cluster.pass_time(1)
    (request,) = appends(cluster, "n3")
    assert [entry.payload for entry in request.entries] == [b"a", b"b", b"c"]
    cluster.settle()
    assert cluster["n3"].commit == cluster["n1"].commit


def test_the_reply_of_a_spare_follower_does_not_fetch_deferred_entries():
    cluster = busy_leader()
    cluster.pass_time(DEFER_MS)
    cluster.propose("n1", "for all")
    late = next(envelope for envelope in cluster.in_flight if envelope.to == "n3")
    cluster.in_flight.remove(late)
    cluster.settle()
    cluster.propose("n1", "deferred")
    cluster.in_flight.append(late)
    cluster.settle()
    assert cluster["n3"].last.index == cluster["n1"].last.index - 1


@pytest.mark.detects("stalls-end-a-rest")
def test_a_stalled_follower_delays_one_commit():
    cluster = busy_leader()
    cluster.cut(["n1", "n3"], ["n2"])
    cluster.propose("n1", "a")
    cluster.run(DEFER_MS - 1, step_ms=1)
    assert not is_committed(cluster)
    cluster.run(1)
    assert is_committed(cluster)
    for payload in "bc":
        cluster.propose("n1", payload)
        cluster.settle()
        assert is_committed(cluster)


def test_a_stall_during_a_long_rest_delays_a_commit_no_longer():
    cluster = busy_leader()
    commit_steadily(cluster, 2 * DEFER_MS)
    cluster.cut(["n1", "n3"], ["n2"])
    cluster.propose("n1", "b")
    cluster.run(DEFER_MS, step_ms=1)
    assert is_committed(cluster)


def test_large_entries_shorten_the_rest():
    cluster = busy_leader()
    commit_steadily(cluster, DEFER_MS, "x" * (REST_BYTES // 2))
    cluster.propose("n1", "b")
    assert receivers(cluster) == ["n2", "n3"]


def test_nothing_is_deferred_after_a_slow_commit():
    cluster = busy_leader()
    cluster.pass_time(DEFER_MS)
    cluster.propose("n1", "slow")
    cluster.pass_time(DEFER_MS)
    cluster.settle()
    for payload in "ab":
        cluster.propose("n1", payload)
    assert [len(appends(cluster, name)) for name in ("n2", "n3")] == [2, 2]


def test_a_faster_follower_takes_the_place_in_the_quorum():
    cluster = busy_leader()
    commit_steadily(cluster, REST_INTERVALS * DEFER_MS)
    cluster.propose("n1", "b")
    assert receivers(cluster) == ["n2", "n3"]
    cluster.in_flight.reverse()
    cluster.settle()
    cluster.propose("n1", "c")
    assert receivers(cluster) == ["n3"]


def test_both_followers_get_entries_at_once_while_the_disk_of_the_leader_is_slow():
    cluster = busy_leader()
    cluster.nodes["n1"].holds_disk = True
    cluster.propose("n1", "a")
    cluster.run(DEFER_MS, step_ms=1)
    for payload in "bc":
        cluster.propose("n1", payload)
        cluster.settle()
        assert is_committed(cluster)


def test_an_entry_for_all_replicas_takes_the_deferred_ones_along():
    cluster = busy_leader()
    cluster.propose("n1", "a")
    cluster.propose("n1", "b", may_defer=False)
    cluster.settle()
    assert cluster["n1"].stored_on_all == cluster["n1"].last.index


def test_a_change_of_members_is_not_deferred():
    cluster = busy_leader()
    cluster.change("n1", "n2:removed")
    cluster.settle()
    assert is_committed(cluster)


def test_deferred_entries_are_sent_before_they_are_compacted():
    cluster = busy_leader()
    cluster.propose("n1", "a")
    cluster.settle()
    cluster.compact("n1")
    assert cluster["n1"].log_start == cluster["n1"].last
    assert [entry.payload for request in appends(cluster, "n3") for entry in request.entries] == [b"a"]


def test_a_transfer_to_a_spare_follower_does_not_wait():
    cluster = busy_leader()
    cluster.propose("n1", "a")
    cluster.step("n1", TransferLeadership("n3"))
    cluster.settle()
    assert cluster["n3"].is_leader


def test_rare_entries_are_not_deferred():
    cluster = busy_leader()
    for payload in "abc":
        cluster.pass_time(DEFER_MS)
        cluster.propose("n1", payload)
        assert receivers(cluster) == ["n2", "n3"]
        cluster.settle()
