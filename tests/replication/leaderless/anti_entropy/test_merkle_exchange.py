"""Any two replicas converge to the union of their records, with few messages and no needless ones."""

from collections.abc import Callable
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.clocks.causality import Versions, merged
from kvstore.clocks.encoding import encode
from kvstore.core.ids import NodeId
from kvstore.partitioning.hashing import key_hash
from kvstore.replication.leaderless.anti_entropy import merkle_exchange
from kvstore.replication.leaderless.messages import HashesFetched, ListLeaves, Pull, Pulled, Repair
from kvstore.replication.merkle import Tree
from tests.support.leaderless.exchange_cluster import (
    N1,
    N2,
    START,
    ExchangeCluster,
    filled,
    key,
    leaf_of,
    union,
    versions_of,
)


def test_equal_replicas_exchange_one_hash() -> None:
    cluster = filled(500)
    (outcome,) = cluster.request_exchanges()
    assert cluster.sent == 2
    assert (outcome.failed, outcome.differing, outcome.leaves) == ("", 0, 0)
    assert outcome.bytes < 100
    assert cluster.exchangers[N1].counts.equal == 1


def test_both_sides_are_repaired() -> None:
    cluster = filled(500)
    cluster.fill([N1], {b"ours": versions_of(2, 1), key(3): versions_of(2, 2)})
    cluster.fill([N2], {b"theirs": versions_of(3, 1), key(4): versions_of(3, 2)})
    cluster.fill([N1], {b"both": versions_of(2, 3)})
    cluster.fill([N2], {b"both": versions_of(3, 3)})
    known = union(cluster)
    (outcome,) = cluster.request_exchanges()
    assert cluster.maps[N1].records == cluster.maps[N2].records == known
    assert (outcome.differing, outcome.pulled, outcome.pushed, outcome.false_repairs) == (5, 4, 4, 0)
    assert outcome.complete and outcome.phantom == 0
    (again,) = cluster.request_exchanges()
    assert again.differing == 0


def test_a_lagging_replica_is_not_asked_for_records_that_it_lacks() -> None:
    """n2 has an older version: it gets that of n1, after one fetch of its own."""
    cluster = filled(10)
    newer = Versions({1: 1, 2: 1}, versions_of(2, 1).siblings)
    cluster.fill([N1], {key(0): newer})
    (outcome,) = cluster.request_exchanges()
    assert (outcome.pulled, outcome.pushed, outcome.false_repairs) == (0, 1, 0)
    assert cluster.maps[N2].record(key(0)) == encode(newer)


def test_checking_only_counts() -> None:
    cluster = filled(100)
    cluster.fill([N2], {key(i): versions_of(2, i + 1) for i in range(90, 130)})
    before = dict(cluster.maps[N1].records), dict(cluster.maps[N2].records)
    (outcome,) = cluster.request_exchanges(check=True)
    assert (outcome.differing, outcome.pulled, outcome.pushed) == (40, 0, 0)
    assert before == (cluster.maps[N1].records, cluster.maps[N2].records)
    assert not outcome.complete


@pytest.mark.parametrize("wiped", [N1, N2])
def test_an_empty_replica_is_filled(wiped: NodeId) -> None:
    cluster = filled(3_000, page_keys=100, pull_keys=70, batch_bytes=1_000)
    cluster.maps[wiped].tree, cluster.maps[wiped].records = Tree(10), {}
    (outcome,) = cluster.request_exchanges()
    assert cluster.is_converged
    assert outcome.pulled + outcome.pushed == outcome.differing == 3_000
    assert outcome.false_repairs == 0


def test_few_differences_among_many_keys_cost_little() -> None:
    cluster = filled(20_000, bits=16)
    cluster.fill([N2], {key(i): versions_of(2, i + 1) for i in range(0, 20_000, 400)})
    (outcome,) = cluster.request_exchanges()
    assert cluster.is_converged
    assert outcome.differing == outcome.pulled == 50
    assert outcome.bytes < 40_000
    assert cluster.sent < 50


KEYS = st.sampled_from([bytes([letter]) * length for letter in b"abcdef" for length in (1, 2, 480)])


WRITES = st.lists(st.tuples(KEYS, st.integers(1, 2), st.binary(max_size=20) | st.none()), max_size=30)


@settings(max_examples=60)
@given(ours=WRITES, theirs=WRITES, seed=st.integers(0, 1 << 30), lossy=st.booleans(), recovering=st.booleans())
def test_any_two_maps_become_their_union(
    ours: list[tuple[bytes, int, bytes | None]],
    theirs: list[tuple[bytes, int, bytes | None]],
    seed: int,
    lossy: bool,
    recovering: bool,
) -> None:
    """With lost, repeated and late messages, within a bounded number of messages."""
    chances = {"loss": 0.2, "doubling": 0.2, "lateness": 0.1} if lossy else {}
    cluster = ExchangeCluster(2, seed, page_keys=4, pull_keys=2, batch_bytes=100, hashes_max=256, **chances)  # type: ignore[arg-type]
    cluster.maps[N1].recovering = recovering
    for name, writes, actor in ((N1, ours, 2), (N2, theirs, 3)):
        for counter, (name_of_key, shared, value) in enumerate(writes):
            mine = merged(versions_of(actor, counter + 1, value), versions_of(1, shared))
            cluster.maps[name].merge([(name_of_key, encode(mine))])
    known = union(cluster)
    for _ in range(30):
        (outcome,) = cluster.request_exchanges()
        if not outcome.failed:
            break
    assert cluster.maps[N1].records == cluster.maps[N2].records == known
    assert outcome.false_repairs == 0 or lossy
    assert cluster.sent < 5_000


def test_what_arrives_within_a_moment_is_not_repaired() -> None:
    cluster = filled(100)
    cluster.fill([N1], {b"under way": versions_of(2, 1, timestamp_ms=START)})
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    while cluster.now < 100:
        cluster.one()
        cluster.now += 1
    cluster.fill([N2], {b"under way": versions_of(2, 1, timestamp_ms=START)})
    cluster.run(2_000)
    assert [(o.leaves, o.differing, o.pushed) for _, o in cluster.outcomes] == [(0, 0, 0)]


def test_a_young_record_is_left_to_its_coordinator() -> None:
    """Its leaf is listed because of an old difference; or because it is always different, and the exchange thorough."""
    cluster = filled(100)
    cluster.fill([N1], {b"young": versions_of(2, 1, timestamp_ms=START + 500), b"old": versions_of(2, 2)})
    cluster.fill([N2], {b"young, too": versions_of(3, 1, timestamp_ms=START + 500), key(5): versions_of(3, 2)})
    cluster.fill([N2], {b"young, too": versions_of(3, 3, timestamp_ms=START + 500)})
    cluster.fill([N1], {b"young, too": versions_of(2, 9, timestamp_ms=0)})
    (outcome,) = cluster.request_exchanges()
    assert (outcome.differing, outcome.pulled, outcome.pushed, outcome.skipped) == (4, 1, 2, 2)
    assert not outcome.complete
    assert b"young" not in cluster.maps[N2].records


def test_steady_writes_cause_no_false_repairs() -> None:
    """Each write reaches the other replica 20 ms late; one of them never does, and that is repaired."""
    cluster = filled(1_000, bits=16, interval_ms=2_000)
    rng, late = Random(1), list[tuple[int, bytes, Versions]]()
    counter, next_write = 0, 0
    while cluster.now < 60_000:
        while next_write <= cluster.now:
            counter += 1
            name = key(rng.randrange(1_000)) if counter != 1_000 else b"lost"
            versions = versions_of(7, counter, timestamp_ms=START + next_write)
            cluster.maps[N1].merge([(name, encode(versions))])
            if counter != 1_000:
                late.append((next_write + 20, name, versions))
            next_write += 10
        while late and late[0][0] <= cluster.now:
            _, name, versions = late.pop(0)
            cluster.maps[N2].merge([(name, encode(versions))])
        if (
            min(at for at in (cluster.exchangers[N1].wake_at, next_write) if at is not None) < next_write
            or cluster.in_flight
        ):
            cluster.one()
        else:
            cluster.now = next_write
    reported = cluster.exchangers[N1].counts
    assert reported.exchanges > 10
    assert (reported.pushed, reported.pulled, reported.false_repairs) == (1, 0, 0)


def test_trees_of_different_depth_do_not_fit() -> None:
    cluster = filled(10)
    cluster.maps[N2].tree = Tree(12)
    (outcome,) = cluster.request_exchanges()
    assert outcome.failed == "n2 sent an invalid response: its tree has 12 bits instead of 10"


def test_a_wrong_tree_is_detected() -> None:
    cluster = filled(10)
    cluster.maps[N2].tree.change(17, 0, 5)
    (outcome,) = cluster.request_exchanges()
    assert (outcome.leaves, outcome.differing, outcome.phantom) == (1, 0, 1)


def hot(cluster: ExchangeCluster) -> Callable[[], None]:
    """Write a key on n1 alone, so that it differs at each comparison."""
    counter = 1_000

    def written() -> None:
        nonlocal counter
        counter += 1
        cluster.maps[N1].merge([(b"hot", encode(versions_of(9, counter)))])

    return written


def test_a_leaf_that_changes_all_the_time_is_listed_now_and_then() -> None:
    """Not every time, because writes in flight make it differ; but every eighth time, because it may hide an old
    difference.
    """
    cluster = filled(100, interval_ms=2_000)
    write = hot(cluster)
    while not cluster.outcomes or cluster.outcomes[-1][1].pushed == 0:
        write()
        cluster.one()
    reported = [(outcome.skipped, outcome.pushed) for _, outcome in cluster.outcomes]
    assert reported == [(1, 0)] * (cluster.settings.thorough_every - 1) + [(0, 1)]


# ── how much at once ─────────────────────────────────────────────────────────────────────────────────────────────────


def test_messages_have_the_configured_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merkle_exchange, "NAMED_LEAVES_MAX", 3)
    cluster = filled(0, page_keys=50, pull_keys=20, batch_bytes=500, hashes_max=256)
    cluster.fill([N1], {b"a%d" % i: versions_of(2, i + 1) for i in range(100)})
    cluster.fill([N2], {b"b%d" % i: versions_of(3, i + 1) for i in range(100)})
    cluster.request_exchanges()
    assert cluster.is_converged
    repairs = [
        sum(len(record) for _, record in each.records) for each in cluster.message_counts if isinstance(each, Repair)
    ]
    assert len(repairs) > 3 and max(repairs) <= 500
    assert max(sum(map(len, each.records)) for each in cluster.message_counts if isinstance(each, Pulled)) <= 500
    assert max(len(each.hashes) for each in cluster.message_counts if isinstance(each, HashesFetched)) <= 256
    listings = [place for place, each in enumerate(cluster.message_counts) if isinstance(each, ListLeaves)]
    pulls = [place for place, each in enumerate(cluster.message_counts) if isinstance(each, Pull)]
    assert pulls[0] < listings[-1], "repaired before everything is listed"
    named = [each.leaves for each in cluster.message_counts if isinstance(each, ListLeaves)]
    assert named == [[]] * len(listings), "all leaves, because that many need not be named"


def test_few_leaves_are_named() -> None:
    cluster = filled(100)
    cluster.fill([N2], {b"new": versions_of(3, 1)})
    cluster.request_exchanges()
    assert [each.leaves for each in cluster.message_counts if isinstance(each, ListLeaves)] == [
        [leaf_of(cluster.maps[N1].tree, key_hash(b"new"))]
    ]


# ── false repairs ────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(("late", "where", "kind"), [(N2, N1, Repair), (N1, N2, Pull)])
def test_a_record_that_arrives_during_its_repair_counts_as_a_false_repair(
    late: NodeId, where: NodeId, kind: type[Repair] | type[Pull]
) -> None:
    """An old record arrives by another path between request and response."""
    cluster = filled(100)
    cluster.fill([where], {b"news": versions_of(3, 1)})
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    while not cluster.outcomes:
        if (
            cluster.in_flight
            and isinstance(cluster.in_flight[-1][-1], kind)
            and b"news" not in cluster.maps[late].records
        ):
            if kind is Pull:  # answered, and then it arrives
                cluster.one()
            cluster.fill([late], {b"news": versions_of(3, 1)})
        cluster.one()
    reported = cluster.exchangers[N1].counts
    assert (reported.false_repairs, reported.pulled, reported.pushed) == (1, 0, 0)


def test_a_recovering_replica_does_not_wait() -> None:
    cluster = filled(100)
    cluster.maps[N1].recovering = True
    write = hot(cluster)
    cluster.fill([N2], {b"young": versions_of(3, 1, timestamp_ms=START)})
    cluster.execute_effects(N1, cluster.exchangers[N1].request_exchanges(cluster.instant, 1))
    while not cluster.outcomes:
        write()
        cluster.one()
    assert cluster.now < cluster.settings.settle_ms
    assert cluster.outcomes[0][1].complete
    assert cluster.maps[N1].record(b"young")


def test_the_comparison_with_an_empty_peer_reads_one_page_in_each_step(monkeypatch) -> None:
    cluster = ExchangeCluster(page_keys=10)
    cluster.fill([N1], {key(i): versions_of(1, i + 1) for i in range(200)})
    read_at = []
    page = cluster.maps[N1].page
    monkeypatch.setattr(cluster.maps[N1], "page", lambda *args: read_at.append(cluster.now) or page(*args))
    (outcome,) = cluster.request_exchanges(check=True)
    assert outcome.differing == 200
    assert len(set(read_at)) == 20
