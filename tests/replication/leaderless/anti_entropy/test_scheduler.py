"""When replicas are compared, the handling of missing and invalid responses, and convergence."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.clocks.encoding import encode
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.replication.leaderless.anti_entropy.scheduler import ExchangeScheduler, size_of
from kvstore.replication.leaderless.messages import (
    CompareTrees,
    FetchHashes,
    HashesFetched,
    LeavesListed,
    ListLeaves,
    Pull,
    Pulled,
    Repair,
    Repaired,
    TreesCompared,
)
from kvstore.replication.leaderless.settings import ExchangeSettings, Throttle
from tests.support.leaderless.exchange_cluster import (
    N1,
    N2,
    N3,
    START,
    ExchangeCluster,
    Map,
    filled,
    key,
    union,
    versions_of,
)
from tests.support.wire.messages import LEADERLESS


def has_synced(exchanger, since):
    """Whether the replica has everything that each peer had at some time after `since`."""
    return all(exchanger.synced.get(peer, -1) >= since for peer in exchanger._peers)


@settings(max_examples=15)
@given(seed=st.integers(0, 1 << 30), count=st.integers(2, 5))
def test_all_replicas_converge_on_schedule(seed: int, count: int) -> None:
    cluster = ExchangeCluster(count, seed, loss=0.1, doubling=0.1, lateness=0.1, interval_ms=3_000, retry_ms=1_000)
    for position, name in enumerate(cluster.names):
        cluster.fill([name], {key(i): versions_of(position + 1, i + 1) for i in range(position, 100, 3)})
    known = union(cluster)
    cluster.run(120_000)
    assert cluster.is_converged
    assert cluster.maps[N1].records == known
    assert sum(each.counts.refused for each in cluster.exchangers.values()) == 0


def test_without_loss_nothing_is_repaired_twice() -> None:
    """Five replicas on their schedules: exchanges do not overlap, so no replica gets a record twice."""
    for seed in range(10):
        cluster = ExchangeCluster(5, seed, interval_ms=500)
        for position, name in enumerate(cluster.names):
            cluster.fill([name], {key(i): versions_of(position + 1, i + 1) for i in range(position, 200, 4)})
        cluster.run(60_000)
        assert cluster.is_converged
        assert sum(each.counts.false_repairs for each in cluster.exchangers.values()) == 0


@pytest.mark.detects("exchanges-take-turns")
@pytest.mark.parametrize(("asker", "peer"), [(N1, N3), (N2, N3), (N3, N2)])
@pytest.mark.parametrize("differing", [N2, N3])
def test_a_peer_that_compares_often_does_not_keep_a_replica_from_others(asker, peer, differing) -> None:
    cluster = filled(10, count=3, interval_ms=1_000)
    cluster.maps[differing].tree.change(1, 0, 1)  # as under constant writes, its root never equals another
    cluster.run(10_000)

    cluster.execute_effects(asker, cluster.exchangers[asker].request_exchanges(cluster.instant, 7, peers=[peer]))
    cluster.run(30_000)
    assert [outcome.failed for _, outcome in cluster.outcomes if outcome.ticket == 7] == [""]


def test_a_wiped_replica_detects_when_it_is_complete() -> None:
    cluster = filled(300, count=3, interval_ms=10_000_000)
    cluster.fill([N1], {b"young": versions_of(2, 1, timestamp_ms=START + 10_000)})
    wiped = Map()
    wiped.recovering = True
    cluster.maps[N3] = wiped
    cluster.exchangers[N3] = cluster._made(N3)
    cluster.now = 5_000
    exchanger = cluster.exchangers[N3]
    cluster.execute_effects(N3, exchanger.recover(cluster.instant))
    while not has_synced(exchanger, Millis(5_000)):
        cluster.one()
    assert cluster.maps[N3].records == cluster.maps[N1].records
    assert set(exchanger.synced) == {N1, N2}
    assert cluster.now < 30_000


def test_matching_another_that_recovers_proves_nothing() -> None:
    cluster = filled(0)
    cluster.maps[N1].recovering = cluster.maps[N2].recovering = True
    (outcome,) = cluster.request_exchanges()
    assert outcome.peer_recovering
    assert not has_synced(cluster.exchangers[N1], Millis(0))


def test_a_check_is_no_sync_but_an_equal_pair_is() -> None:
    cluster = filled(10)
    cluster.request_exchanges(check=True)
    assert not has_synced(cluster.exchangers[N1], Millis(0))
    cluster.request_exchanges()
    assert has_synced(cluster.exchangers[N1], Millis(0))
    assert not has_synced(cluster.exchangers[N1], Millis(cluster.now + 1))


def test_a_request_is_repeated_and_then_given_up() -> None:
    cluster = filled(10, loss=1.0)
    (outcome,) = cluster.request_exchanges()
    assert outcome.failed == "n2 does not answer"
    assert cluster.sent == cluster.settings.tries_max
    assert cluster.now == cluster.settings.tries_max * cluster.settings.timeout_ms
    assert cluster.exchangers[N1].counts.given_up == 1
    cluster.loss = 0
    cluster.run(cluster.settings.retry_ms * 2)
    assert cluster.exchangers[N1].counts.exchanges == 1


def test_a_peer_that_is_down_gets_no_requests() -> None:
    cluster = filled(10)
    exchanger = cluster.exchangers[N1]
    cluster.execute_effects(N1, exchanger.on_peer_down(cluster.instant, N2))
    assert exchanger.wake_at is None
    (outcome,) = cluster.request_exchanges()
    assert outcome.failed == "n2 is down"
    cluster.execute_effects(N1, exchanger.on_peer_up(cluster.instant, N2))
    cluster.run(cluster.settings.after_up_ms * 2)
    assert exchanger.counts.exchanges == 1


def test_a_peer_that_goes_down_ends_its_exchange() -> None:
    cluster = filled(10)
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 5))
    cluster.execute_effects(N1, cluster.exchangers[N1].on_peer_down(cluster.instant, N2))
    assert [(o.ticket, o.failed) for _, o in cluster.outcomes] == [(5, "n2 is down")]


def test_one_exchange_at_a_time() -> None:
    cluster = filled(10, count=3)
    for position, name in enumerate(cluster.names):
        cluster.fill([name], {b"own": versions_of(5 + position, 1)})
    for name in (N1, N2, N3):
        cluster.execute_effects(name, cluster.exchangers[name].request_exchanges(cluster.instant, 1))
    cluster.run(30_000)
    assert cluster.is_converged
    assert [o.failed for _, o in cluster.outcomes if o.ticket] == [""] * 6
    assert sum(each.counts.false_repairs for each in cluster.exchangers.values()) == 0


def test_unknown_nodes_are_not_answered() -> None:
    cluster = filled(10)
    assert cluster.exchangers[N2].on_message(cluster.instant, NodeId("n9"), CompareTrees(1, 10, 0)).send == []


BAD_ANSWERS = [
    (1, TreesCompared(0, 10, hashes=[1, 2]), "2 hashes for 256 nodes"),
    (1, Repaired(0, 0), ""),
    (2, HashesFetched(0, [1]), "1 hashes for"),
    (4, LeavesListed(0, [], [], b""), ""),
    (5, Pulled(0, []), "0 records for 1 keys"),
    (5, Pulled(0, [b"x"] * 3), "3 records for 1 keys"),
    (5, Pulled(0, [b"no versions"]), "these are no versions of a key"),
    (6, Repaired(0, 9), "9 of 2 records repaired"),
]


@pytest.mark.parametrize(("nth", "bad", "failed"), BAD_ANSWERS)
def test_an_invalid_response_does_no_harm(nth: int, bad: TreesCompared | HashesFetched | Pulled, failed: str) -> None:
    """The nth response is replaced: the exchange fails or continues, and the next one repairs everything."""
    cluster = filled(10)
    cluster.fill([N1], {b"a": versions_of(2, 1), key(1): versions_of(2, 2)})
    cluster.fill([N2], {key(1): versions_of(3, 2)})
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    answers = 0
    while not cluster.outcomes:
        if cluster.in_flight and cluster.in_flight[0][2] == N2:
            answers += 1
            if answers == nth:
                at, number, sender, to, message = cluster.in_flight.pop()
                forged = type(bad)(message.id, *[getattr(bad, f) for f in bad.__struct_fields__[1:]])
                cluster.in_flight.append((at, number, sender, to, forged))
        cluster.one()
    assert answers >= nth
    assert failed in cluster.outcomes[0][1].failed and bool(failed) == bool(cluster.outcomes[0][1].failed)
    cluster.request_exchanges()
    assert cluster.is_converged
    assert not cluster.in_flight


def test_a_listing_that_makes_no_progress_ends_the_exchange() -> None:
    cluster = filled(10, page_keys=3)
    cluster.fill([N1], {b"a": versions_of(2, 1)})
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    while not cluster.outcomes:
        if cluster.in_flight and isinstance(cluster.in_flight[0][4], LeavesListed):
            at, number, sender, to, message = cluster.in_flight.pop()
            cluster.in_flight.append((at, number, sender, to, LeavesListed(message.id, [], [], key(3))))
        cluster.one()
    assert "a listing from" in cluster.outcomes[0][1].failed


def test_only_the_queried_peer_can_respond() -> None:
    cluster = filled(10, count=3)
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    _, _, _, to, question = cluster.in_flight.pop()
    assert to == N2
    cluster.execute_effects(
        N1, cluster.exchangers[N1].on_message(cluster.instant, N3, TreesCompared(question.id, 10, equal=True))
    )
    assert cluster.outcomes == []
    cluster.execute_effects(
        N1, cluster.exchangers[N1].on_message(cluster.instant, N2, TreesCompared(question.id, 10, equal=True))
    )
    assert [outcome.peer for _, outcome in cluster.outcomes] == [N2]


def test_a_requested_exchange_that_waits_ends_when_its_peer_goes_down() -> None:
    cluster = filled(10, count=3)
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    cluster.execute_effects(N1, cluster.exchangers[N1].on_peer_down(cluster.instant, N3))
    assert [(outcome.peer, outcome.failed) for _, outcome in cluster.outcomes] == [(N3, "n3 is down")]


def test_a_lost_disk_resets_the_matched_peers() -> None:
    cluster = filled(10)
    cluster.request_exchanges()
    assert has_synced(cluster.exchangers[N1], Millis(0))
    cluster.exchangers[N1].recover(cluster.instant)
    assert not has_synced(cluster.exchangers[N1], Millis(0))


def test_scanning_keys_is_throttled_too() -> None:
    """A thousand keys are scanned for one that differs, which costs as much as sending a hundred."""
    cluster = filled(1_000, keys_per_s=100, page_keys=100)
    cluster.fill([N2], {key(5): versions_of(2, 1)})
    cluster.request_exchanges()
    assert 1_000 < cluster.now < 2_500


def test_the_work_of_other_replicas_delays_a_request() -> None:
    """The throttle is that of all replicas of a node."""
    cluster = filled(10)
    cluster.exchangers[N1]._throttle.charge(Millis(0), 0, cluster.settings.bytes_per_s * 7)
    cluster.request_exchanges()
    assert 7_000 <= cluster.now < 7_100


def test_an_unsolicited_response_is_ignored() -> None:
    cluster = filled(10)
    for answer in (TreesCompared(7, 10), Pulled(7, [b"x"]), Repaired(7, 1), LeavesListed(7, [b"k"], [1], b"")):
        assert cluster.exchangers[N1].on_message(cluster.instant, N2, answer).send == []


def test_a_repair_that_comes_twice_is_answered_twice_alike() -> None:
    cluster = filled(10)
    repair = Repair(7, [(b"new", encode(versions_of(2, 1)))])
    answers = [cluster.exchangers[N2].on_message(cluster.instant, N1, repair).send for _ in range(2)]
    assert answers == [[(N1, Repaired(7, 1))]] * 2


def test_the_throttle_stretches_an_exchange() -> None:
    times = []
    for keys_per_s in (100_000, 1_000):
        cluster = filled(0, keys_per_s=keys_per_s, page_keys=100)
        cluster.fill([N2], {key(i): versions_of(1, i + 1) for i in range(1_000)})
        cluster.request_exchanges()
        assert cluster.is_converged
        times.append(cluster.now)
    assert times[0] < 1_000 < 1_400 < times[1] < 3_000


def test_bytes_are_throttled_too() -> None:
    cluster = filled(0, bytes_per_s=10_000, settle_ms=0, batch_bytes=1_000)
    cluster.fill([N2], {key(i): versions_of(1, i + 1, b"x" * 1_000) for i in range(50)})
    cluster.request_exchanges()
    assert 5_000 < cluster.now < 10_000


def test_exchanges_are_spread_and_repeated() -> None:
    cluster = filled(10, interval_ms=1_000)
    cluster.run(20_000)
    assert 15 <= cluster.exchangers[N1].counts.exchanges <= 30
    assert cluster.exchangers[N2].counts.exchanges == 0, "of a pair, the smaller name asks"


def test_a_single_replica_has_no_exchanges() -> None:
    settings_, now = ExchangeSettings(), Instant(Millis(0), Millis(0))
    alone = ExchangeScheduler(N1, [], Map(), settings_, Throttle(settings_), Random(0), now)
    assert alone.wake_at is None
    assert alone.request_exchanges(now, 1).finished == []
    assert has_synced(alone, Millis(0))


@given(st.one_of(LEADERLESS[kind] for kind in (CompareTrees, FetchHashes, ListLeaves, Pull, Repaired, Pulled)))
def test_sizes_grow_with_what_is_in_a_message(message: CompareTrees | FetchHashes | ListLeaves | Pull) -> None:
    assert size_of(message) >= 16


def test_the_scheduler_counts_its_work() -> None:
    cluster = filled(10)
    cluster.fill([N2], {b"new": versions_of(2, 1)})
    cluster.request_exchanges()
    assert str(cluster.exchangers[N1]) == "1 exchanges, 0 equal, 1 pulled, 0 pushed, 0 false"


def test_a_tree_that_does_not_count_everything_yet_is_not_compared() -> None:
    cluster = filled(10)
    cluster.fill([N2], {b"new": versions_of(2, 1)})
    cluster.maps[N1].is_complete = False
    assert cluster.exchangers[N1].wake_at is None
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    assert cluster.sent == 0
    cluster.maps[N1].is_complete, cluster.maps[N2].is_complete = True, False
    cluster.run(5_000)
    assert cluster.outcomes == []
    cluster.maps[N2].is_complete = True
    cluster.run(5_000)
    assert [outcome.ticket for _, outcome in cluster.outcomes] == [1]
    assert cluster.is_converged


@pytest.mark.parametrize("broken", [N1, N2])
def test_a_rebuilt_tree_ends_the_exchange_in_progress(broken: NodeId) -> None:
    cluster = filled(10)
    cluster.fill([N2], {b"new": versions_of(2, 1)})
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    for _ in range(4):
        cluster.one()
    assert cluster.exchangers[N1].wake_at is not None
    cluster.maps[broken].is_complete = False
    while not cluster.outcomes:
        cluster.one()
    assert [outcome.failed for _, outcome in cluster.outcomes] == [
        "the tree of this replica is being rebuilt" if broken == N1 else "n2 does not answer"
    ]


def test_regular_exchanges_of_many_replicas_begin_at_few_instants() -> None:
    """So a node with many idle replicas wakes up once for many exchanges, and sends them in one frame."""
    instants = set()
    for seed in range(20):
        cluster = ExchangeCluster(2, seed, interval_ms=30_000)
        for _ in range(2):
            instants.add(cluster.exchangers[N1].wake_at)
            cluster.run(40_000)
        assert cluster.exchangers[N1].counts.exchanges >= 2
    assert len(instants) > 10 and {instant % 1_000 for instant in instants} == {0}


@pytest.mark.detects("repeated-repairs-are-checked")
def test_a_repeated_repair_has_the_present_tag_and_no_record_that_was_removed():
    cluster = filled(0)
    cluster.fill([N1], {key(number): versions_of(1, number + 1) for number in range(2)})
    ours, theirs = cluster.maps[N1], cluster.maps[N2]
    theirs.collected = 1
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    while not cluster.exchangers[N2].counts.refused:
        cluster.one()
    ours.gc_epoch = 1
    del ours.records[key(0)]
    cluster.run(2 * cluster.settings.timeout_ms)
    assert list(theirs.records) == [key(1)] and not cluster.exchangers[N1].counts.given_up


@pytest.mark.detects("repairs-are-read-late")
def test_a_record_that_is_removed_while_the_batch_before_it_is_sent_is_not_sent():
    cluster = ExchangeCluster(batch_bytes=1)
    cluster.fill([N1], {key(number): versions_of(1, number + 1) for number in range(2)})
    ours, theirs = cluster.maps[N1], cluster.maps[N2]
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    while not theirs.records:
        cluster.one()
    ours.gc_epoch = theirs.collected = 1
    del ours.records[key(1)]
    cluster.run(2 * cluster.settings.timeout_ms)
    assert list(theirs.records) == [key(0)]
