"""The response of a replica depends only on the request; invalid requests get none."""

import pytest

from kvstore.clocks.encoding import encode
from kvstore.core.ids import Millis
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.leaderless.anti_entropy.responder import respond_to
from kvstore.replication.leaderless.messages import (
    Answer,
    CompareTrees,
    FetchHashes,
    HashesFetched,
    LeavesListed,
    ListLeaves,
    Pull,
    Pulled,
    Question,
    Repair,
    Repaired,
    TreesCompared,
)
from kvstore.replication.leaderless.settings import ExchangeSettings
from tests.support.leaderless.exchange_cluster import N1, N2, START, Map, filled, key, leaf_of, versions_of

NONSENSE = [
    FetchHashes(1, 8, [256], 10),
    FetchHashes(1, 8, [0], 12),
    FetchHashes(1, 10, [0], 8),
    FetchHashes(1, 0, [0] * 1_000, 10),
]


@pytest.mark.parametrize("question", NONSENSE)
def test_an_invalid_request_is_counted_and_not_answered(question: FetchHashes) -> None:
    cluster = filled(10)
    out = cluster.exchangers[N2].on_message(cluster.instant, N1, question)
    assert out.send == []
    assert cluster.exchangers[N2].counts.refused == 1


def answer(known: Map, question: Question, **changed: int) -> Answer:
    return respond_to(question, known, ExchangeSettings(**changed), Millis(START))  # type: ignore[arg-type]


def known(keys: int, timestamp_ms: int = 0) -> Map:
    found = Map()
    for i in range(keys):
        found.put(key(i), versions_of(1, i + 1, b"x" * 100, timestamp_ms))
    return found


def test_the_hashes_of_nodes_and_of_what_is_below_them() -> None:
    ours = known(50)
    assert answer(ours, FetchHashes(1, 0, [0], 0)) == HashesFetched(1, [ours.tree.root])
    assert answer(ours, FetchHashes(1, 0, [0], 8)) == HashesFetched(1, ours.tree.hashes(8, range(256)))
    assert answer(ours, FetchHashes(1, 8, [7, 3], 10)) == HashesFetched(
        1, ours.tree.hashes(10, [7, 263, 519, 775, 3, 259, 515, 771])
    )


def test_a_listing_ends_where_its_scan_stopped() -> None:
    ours = known(50)
    first = answer(ours, ListLeaves(1, [], b"", 20))
    assert isinstance(first, LeavesListed)
    assert (first.keys, first.upto) == ([key(i) for i in range(20)], key(20))
    last = answer(ours, ListLeaves(1, [], key(40), 20))
    assert isinstance(last, LeavesListed)
    assert (last.keys, last.upto) == ([key(i) for i in range(40, 50)], b"")
    assert answer(ours, ListLeaves(1, [], b"", 1 << 30), page_keys=5).upto == key(5)  # type: ignore[union-attr]


def test_a_listing_covers_the_requested_leaves() -> None:
    ours = known(50)
    leaf = leaf_of(ours.tree, key_hash(key(7)))
    listed = answer(ours, ListLeaves(1, [leaf], b"", 100))
    assert isinstance(listed, LeavesListed)
    assert key(7) in listed.keys and len(listed.keys) < 5


def test_a_pull_returns_as_many_missing_records_as_fit() -> None:
    ours = known(10)
    digest = record_digest(key_hash(key(1)), ours.record(key(1)))
    keys = [b"unknown", key(1), key(2), key(3), key(4)]
    pulled = answer(ours, Pull(1, keys, [0, digest, 0, 7, 0]), batch_bytes=250)
    assert pulled == Pulled(1, [b"", b"", ours.record(key(2)), ours.record(key(3))])
    assert answer(ours, Pull(1, [key(2), key(3)], [0, 0]), batch_bytes=1) == Pulled(1, [ours.record(key(2))])


def test_young_records_are_pulled_only_by_a_recovering_replica() -> None:
    ours = known(1, timestamp_ms=START)
    assert answer(ours, Pull(1, [key(0)], [0])) == Pulled(1, [b""])
    assert answer(ours, Pull(1, [key(0)], [0], young=True)) == Pulled(1, [ours.record(key(0))])


def test_a_repair_counts_what_it_changed() -> None:
    ours = known(2)
    records = [(key(0), ours.record(key(0))), (b"new", encode(versions_of(2, 1)))]
    assert answer(ours, Repair(1, records)) == Repaired(1, 1)
    assert answer(ours, Repair(2, records)) == Repaired(2, 0)


def test_a_tree_of_another_depth_is_only_reported() -> None:
    assert answer(known(5), CompareTrees(1, 12, 0)) == TreesCompared(1, 10)
