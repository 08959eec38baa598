"""A replica that is late is not waited for: one more is asked, whoever answers first counts, and only once."""

from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.events import PeerDown, TimePassed
from kvstore.replication.leaderless.effects import ReadDone
from kvstore.replication.leaderless.hedging import RESERVE
from kvstore.replication.leaderless.messages import Fetch
from tests.replication.leaderless.cluster import Lab

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
KEY = b"k"


def written(count: int = 3) -> Lab:
    lab = Lab(count)
    lab.write(N1, KEY, b"v", needed=count)
    lab.settle()
    return lab


def asked(lab: Lab) -> list[NodeId]:
    return [to for _, to, message in lab.wire if isinstance(message, Fetch)]


def wait(lab: Lab, ms: int) -> None:
    lab.now += ms
    lab.hear(N1, TimePassed())


def test_one_more_is_asked_when_an_answer_is_late_and_the_first_ones_count() -> None:
    lab = written()
    read = lab.read(N1, KEY)
    assert asked(lab) == [N2] and lab.replicas[N1].reads.wake_at == lab.now + 5
    wait(lab, 4)
    assert asked(lab) == [N2]
    wait(lab, 1)
    assert asked(lab) == [N2, N3]
    lab.deliver(1)
    lab.deliver(1)
    assert lab.found(read).values == [b"v"]
    answer = lab.answers[read]
    assert isinstance(answer, ReadDone) and answer.answered == 2
    counts = lab.replicas[N1].hedging.counts
    assert (counts.reads, counts.asked, counts.won, counts.refused) == (1, 1, 1, 0)
    lab.settle()  # what comes late is nobody's


def test_the_same_replica_never_counts_twice() -> None:
    lab = written(5)
    read = lab.read(N1, KEY, needed=3)
    assert asked(lab) == [N2, N3]
    wait(lab, 5)
    assert asked(lab) == [N2, N3, NodeId("n4")]
    lab.wire = [each for each in lab.wire if each[1] == N2] * 3
    while lab.wire:
        lab.deliver()
    assert read not in lab.answers, "n1 and n2 are two"


def test_the_alarm_comes_when_it_is_time_and_only_while_somebody_waits() -> None:
    lab = written()
    lab.run(100)  # it has looked through its records for deleted ones
    replica = lab.replicas[N1]
    idle = replica.step(lab.instant(), TimePassed()).wake_at
    lab.read(N1, KEY)
    assert replica.step(lab.instant(), TimePassed()).wake_at == lab.now + 5
    lab.settle()
    wait(lab, 5)
    after = replica.step(lab.instant(), TimePassed()).wake_at
    assert after is not None and after >= lab.now + 100 and (idle is None or idle >= lab.now + 100)


def test_a_read_of_all_replicas_has_nobody_else_to_ask() -> None:
    lab = written()
    lab.read(N1, KEY, needed=3)
    assert lab.replicas[N1].reads.wake_at > lab.now + 10_000


def test_a_replica_that_is_late_again_and_again_is_asked_last() -> None:
    lab = written()
    for _ in range(12):
        lab.read(N1, KEY)
        wait(lab, 20)
        lab.drop(to=N2)
        lab.settle()
    lab.wire.clear()
    lab.read(N1, KEY)
    assert asked(lab) == [N3]


def test_when_the_budget_is_used_up_a_read_waits_for_its_retry() -> None:
    lab = written()
    reads = [lab.read(N1, KEY) for _ in range(int(RESERVE) + 50)]
    lab.wire.clear()
    wait(lab, 5)
    counts = lab.replicas[N1].hedging.counts
    assert len(asked(lab)) == counts.asked == RESERVE and counts.refused == 50
    lab.run(300)
    assert all(read in lab.answers for read in reads)


def test_a_lost_question_is_asked_of_somebody_else_and_no_more_often_than_it_was_lost() -> None:
    lab = written()
    lab.replicas[N1].hedging.begin()
    while lab.replicas[N1].hedging.acquire():
        pass
    read = lab.read(N1, KEY)
    lab.wire.clear()
    wait(lab, 200)
    assert asked(lab) == [N3]
    lab.hear(N1, PeerDown(N3))
    lab.settle()
    lab.run(300)
    assert lab.found(read).values == [b"v"]


def test_what_differs_is_asked_for_in_full_and_hedged_as_well() -> None:
    lab = written()
    lab.write(N2, KEY, b"newer", lab.tables[N2].known(KEY).context, needed=1)
    lab.wire = [each for each in lab.wire if each[1] == N3]
    lab.settle()
    read = lab.read(N1, KEY)
    lab.deliver()  # the question for digests
    lab.deliver()  # the answer, which differs
    assert asked(lab) == [N2]
    wait(lab, 5)
    lab.drop(to=N2)
    assert asked(lab) == [N3]
    lab.settle()
    assert lab.found(read).values == [b"newer"]


def test_a_pause_of_our_own_does_not_stop_a_read() -> None:
    lab = written()
    read = lab.read(N1, KEY)
    lab.now += 3_000
    lab.replicas[N1].step(Instant(Millis(lab.now), Millis(lab.now)), TimePassed())
    lab.settle()
    assert lab.found(read).values == [b"v"]
