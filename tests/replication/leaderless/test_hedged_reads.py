"""A read does not wait for a late replica: it queries one more, and the first responses count, once each."""

from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.events import PeerDown, TimePassed
from kvstore.replication.leaderless.effects import ReadDone
from kvstore.replication.leaderless.hedging import RESERVE
from kvstore.replication.leaderless.messages import Fetch
from tests.support.leaderless.cluster import LeaderlessCluster

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
KEY = b"k"


def written(count: int = 3) -> LeaderlessCluster:
    cluster = LeaderlessCluster(count)
    cluster.write(N1, KEY, b"v", needed=count)
    cluster.settle()
    return cluster


def requested(cluster: LeaderlessCluster) -> list[NodeId]:
    return [to for _, to, message in cluster.in_flight if isinstance(message, Fetch)]


def wait(cluster: LeaderlessCluster, ms: int) -> None:
    cluster.now += ms
    cluster.handle_event(N1, TimePassed())


def test_one_more_replica_is_queried_when_a_response_is_late_and_the_first_ones_count() -> None:
    cluster = written()
    read = cluster.read(N1, KEY)
    assert requested(cluster) == [N2] and cluster.replicas[N1].reads.wake_at == cluster.now + 5
    wait(cluster, 4)
    assert requested(cluster) == [N2]
    wait(cluster, 1)
    assert requested(cluster) == [N2, N3]
    cluster.deliver(1)
    cluster.deliver(1)
    assert cluster.found(read).values == [b"v"]
    answer = cluster.answers[read]
    assert isinstance(answer, ReadDone) and answer.answered == 2
    counts = cluster.replicas[N1].state.hedging.counts
    assert (counts.reads, counts.asked, counts.won, counts.refused) == (1, 1, 1, 0)
    cluster.settle()  # a late response belongs to no read


def test_the_same_replica_never_counts_twice() -> None:
    cluster = written(5)
    read = cluster.read(N1, KEY, needed=3)
    assert requested(cluster) == [N2, N3]
    wait(cluster, 5)
    assert requested(cluster) == [N2, N3, NodeId("n4")]
    cluster.in_flight = [each for each in cluster.in_flight if each[1] == N2] * 3
    while cluster.in_flight:
        cluster.deliver()
    assert read not in cluster.answers, "n1 and n2 are two"


def test_the_timer_fires_on_time_and_only_while_a_read_waits() -> None:
    cluster = written()
    cluster.run(100)  # it has looked through its records for deleted ones
    replica = cluster.replicas[N1]
    idle = replica.step(cluster.instant(), TimePassed()).wake_at
    cluster.read(N1, KEY)
    assert replica.step(cluster.instant(), TimePassed()).wake_at == cluster.now + 5
    cluster.settle()
    wait(cluster, 5)
    after = replica.step(cluster.instant(), TimePassed()).wake_at
    assert after is not None and after >= cluster.now + 100 and (idle is None or idle >= cluster.now + 100)


def test_a_read_of_all_replicas_is_not_hedged() -> None:
    cluster = written()
    cluster.read(N1, KEY, needed=3)
    assert cluster.replicas[N1].reads.wake_at > cluster.now + 10_000


def test_a_replica_that_is_often_late_is_queried_last() -> None:
    cluster = written()
    for _ in range(12):
        cluster.read(N1, KEY)
        wait(cluster, 20)
        cluster.drop(to=N2)
        cluster.settle()
    cluster.in_flight.clear()
    cluster.read(N1, KEY)
    assert requested(cluster) == [N3]


def test_when_the_budget_is_used_up_a_read_waits_for_its_retry() -> None:
    cluster = written()
    reads = [cluster.read(N1, KEY) for _ in range(int(RESERVE) + 50)]
    cluster.in_flight.clear()
    wait(cluster, 5)
    counts = cluster.replicas[N1].state.hedging.counts
    assert len(requested(cluster)) == counts.asked == RESERVE and counts.refused == 50
    cluster.run(300)
    assert all(read in cluster.answers for read in reads)


def test_a_lost_request_is_sent_to_another_replica_once_for_each_loss() -> None:
    cluster = written()
    cluster.replicas[N1].state.hedging.begin()
    while cluster.replicas[N1].state.hedging.acquire():
        pass
    read = cluster.read(N1, KEY)
    cluster.in_flight.clear()
    wait(cluster, 200)
    assert requested(cluster) == [N3]
    cluster.handle_event(N1, PeerDown(N3))
    cluster.settle()
    cluster.run(300)
    assert cluster.found(read).values == [b"v"]


def test_differing_records_are_fetched_in_full_and_hedged_as_well() -> None:
    cluster = written()
    cluster.write(N2, KEY, b"newer", cluster.tables[N2].known(KEY).context, needed=1)
    cluster.in_flight = [each for each in cluster.in_flight if each[1] == N3]
    cluster.settle()
    read = cluster.read(N1, KEY)
    cluster.deliver()  # the question for digests
    cluster.deliver()  # the answer, which differs
    assert requested(cluster) == [N2]
    wait(cluster, 5)
    cluster.drop(to=N2)
    assert requested(cluster) == [N3]
    cluster.settle()
    assert cluster.found(read).values == [b"newer"]


def test_a_pause_of_the_coordinator_does_not_stop_a_read() -> None:
    cluster = written()
    read = cluster.read(N1, KEY)
    cluster.now += 3_000
    cluster.replicas[N1].step(Instant(Millis(cluster.now), Millis(cluster.now)), TimePassed())
    cluster.settle()
    assert cluster.found(read).values == [b"v"]
