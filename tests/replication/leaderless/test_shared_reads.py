"""Reads that begin together share their messages, and each gets the answer that it would have got alone."""

import pytest

from kvstore.core.errors import QuorumUnreachable
from kvstore.core.ids import Millis, NodeId
from kvstore.replication.events import PeerDown, TimePassed
from kvstore.replication.leaderless.effects import ReadRequested, ReadsRequested
from kvstore.replication.leaderless.messages import Fetch
from tests.support.leaderless.cluster import LeaderlessCluster

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
KEYS = (b"a", b"b", b"c")


def written():
    """Return a cluster in which each key is its own value."""
    cluster = LeaderlessCluster()
    for key in KEYS:
        cluster.write(N1, key, key, needed=3)
    cluster.settle()
    return cluster


def read_together(cluster, *keys_of_reads, quorums=(2, 2, 2)):
    reads = []
    for keys, needed in zip(keys_of_reads or [[key] for key in KEYS], quorums, strict=True):
        cluster.last_request_id += 1
        reads.append(ReadRequested(cluster.last_request_id, keys, needed, Millis(cluster.now + 5_000)))
    cluster.handle_event(N1, ReadsRequested(reads))
    return [read.request_id for read in reads]


def fetches(cluster):
    return [(to, message.keys) for _, to, message in cluster.in_flight if isinstance(message, Fetch)]


def values(cluster, reads):
    return [cluster.found(read).values for read in reads]


def wait(cluster, ms):
    cluster.now += ms
    cluster.handle_event(N1, TimePassed())


def test_one_message_serves_all_reads_and_each_gets_its_own_records():
    cluster = written()
    reads = read_together(cluster, [b"a", b"absent"], [b"c"], [b"a"])
    assert fetches(cluster) == [(N2, [b"a", b"absent", b"c", b"a"])]

    cluster.settle()
    rows = cluster.tables[N1].rows
    assert [cluster.answers[read].records for read in reads] == [[rows[b"a"], b""], [rows[b"c"]], [rows[b"a"]]]
    assert cluster.replicas[N1].state.hedging.counts.reads == 3


@pytest.mark.detects("shared-reads-keep-their-quorums")
def test_only_reads_with_the_same_quorum_share_a_message():
    cluster = written()
    reads = read_together(cluster, quorums=(2, 3, 2))
    assert fetches(cluster) == [(N2, [b"a", b"c"]), (N2, [b"b"]), (N3, [b"b"])]

    cluster.settle()
    assert [cluster.answers[read].answered for read in reads] == [2, 3, 2]


def test_only_the_read_of_a_key_that_differs_waits_for_its_repair():
    cluster = written()
    cluster.misses = N1
    cluster.write(N2, b"b", b"new", cluster.tables[N2].known(b"b").context)
    cluster.settle()

    reads = read_together(cluster)
    cluster.deliver()
    cluster.deliver()
    assert [read in cluster.answers for read in reads] == [True, False, True]
    assert fetches(cluster) == [(N2, [b"b"])]

    cluster.settle()
    assert values(cluster, reads) == [[b"a"], [b"new"], [b"c"]]
    assert [cluster.answers[read].repaired for read in reads] == [(), (N1,), ()]


def test_the_answers_wait_for_the_disk_of_the_coordinator():
    cluster = written()
    cluster.write(N1, b"other", b"v")
    cluster.in_flight.clear()

    reads = read_together(cluster)
    cluster.deliver()
    cluster.deliver()
    assert not cluster.answers.keys() & reads
    assert set(reads) <= set(cluster.replicas[N1].data_request_ids())

    cluster.sync(N1)
    assert values(cluster, reads) == [[b"a"], [b"b"], [b"c"]]


@pytest.mark.parametrize("event", [TimePassed(), PeerDown(N2)], ids=["late", "down"])
def test_one_message_goes_to_another_replica_instead_of_a_silent_one(event):
    cluster = written()
    reads = read_together(cluster)
    cluster.in_flight.clear()

    cluster.now += 5
    cluster.handle_event(N1, event)
    assert fetches(cluster) == [(N3, list(KEYS))]

    cluster.settle()
    assert values(cluster, reads) == [[b"a"], [b"b"], [b"c"]]


@pytest.mark.parametrize(("damaged_at", "is_known_at_first"), [(N1, True), (N1, False), (N2, True)])
def test_a_damaged_row_does_not_fail_the_reads_of_other_keys(damaged_at, is_known_at_first):
    cluster = written()
    cluster.crash(N3)  # so the row cannot be repaired
    if is_known_at_first:
        cluster.tables[damaged_at].damaged.add(b"b")
    first, _, last = read_together(cluster)
    cluster.tables[damaged_at].damaged.add(b"b")

    cluster.run(300)
    assert values(cluster, [first, last]) == [[b"a"], [b"c"]]


def test_a_response_still_counts_after_the_reads_were_repeated_separately():
    cluster = written()
    cluster.crash(N3)
    reads = read_together(cluster)
    cluster.deliver()
    late = cluster.in_flight.pop()

    wait(cluster, 200)
    assert fetches(cluster) == [(N2, [key]) for key in KEYS]
    cluster.in_flight = [late]
    cluster.deliver()
    assert values(cluster, reads) == [[b"a"], [b"b"], [b"c"]]

    wait(cluster, 200)
    assert not cluster.replicas[N1].reads._separated


def test_each_read_is_refused_without_a_quorum():
    cluster = written()
    cluster.crash(N2)
    cluster.crash(N3)
    reads = read_together(cluster)
    assert all(isinstance(cluster.answers[read].error, QuorumUnreachable) for read in reads)


@pytest.mark.detects("recovering-shares-no-read")
def test_a_coordinator_that_lost_its_disk_does_not_count_for_reads_that_begin_together():
    cluster = written()
    cluster.wipe(N1)
    cluster.start(N1, recovering=True)
    cluster.in_flight.clear()

    read_together(cluster)
    assert sorted(fetches(cluster)) == [(peer, [key]) for peer in (N2, N3) for key in KEYS]
