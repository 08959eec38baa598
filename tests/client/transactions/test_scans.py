"""Leaders merge the pages of a transaction's scan, and its commit still finds every change of the range."""

import asyncio
from random import Random

import pytest

from kvstore.client.rpc.read_requests import ScanPageCall
from kvstore.core.errors import TransactionConflict
from kvstore.faults import NetworkFaults, SlowDisk, Weather, between
from kvstore.testing import SimCluster

KEYS = [b"key:%04d" % number for number in range(0, 1_200, 2)]


@pytest.fixture
def pages(monkeypatch):
    """The number of rows in each page that a client has received."""
    received = []
    settle = ScanPageCall.settle

    def counted(call, reply):
        settle(call, reply)
        rows, _ = call.futures[0].result() or ([], b"")
        received.append(len(rows))

    monkeypatch.setattr(ScanPageCall, "settle", counted)
    return received


@pytest.fixture
def cluster():
    with SimCluster(seed=1, partitions=16) as cluster:
        cluster.client().put_many(dict.fromkeys(KEYS, b"old"))
        yield cluster


def divide(cluster):
    """Give each node's Raft group about a third of the partitions."""
    db = cluster.client()
    for number, partition in enumerate(db.partitions()[:10]):
        db.hand_over(partition.group, partition.replicas[1 + number % 2])
    cluster.sleep(1)


@pytest.mark.parametrize("options", [{}, {"level": "snapshot"}, {"strategy": "pessimistic"}], ids=str)
def test_a_page_of_twenty_is_one_request_for_twenty_keys(cluster, pages, options):
    with cluster.client().transaction(**options) as tx:
        assert list(tx.scan("key:", limit=20, keys_only=True)) == KEYS[:20]
    assert pages == [20]


def test_a_scan_and_its_validations_ask_each_leader_once(cluster, pages):
    divide(cluster)
    with cluster.client().transaction() as tx:
        assert list(tx.scan("key:", limit=20, keys_only=True)) == KEYS[:20]
        assert len(pages) == 3 and sum(pages) <= 3 * 20
    assert len(pages) == 3 + 2 * 3, "it validates the present, and a later snapshot"


def test_a_plain_scan_of_the_past_is_merged(cluster, pages):
    db = cluster.client()
    version = db.put(KEYS[0], b"then")
    db.put_many({KEYS[1]: b"later", b"key:0001": b"later"})
    db.delete(KEYS[2])
    assert list(db.scan(limit=3, as_of=version)) == [(KEYS[0], b"then"), (KEYS[1], b"old"), (KEYS[2], b"old")]
    assert pages == [3]


@pytest.mark.detects("scans-are-checked-in-empty-partitions")
@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("groups", [1, 3])
def test_a_commit_conflicts_exactly_if_the_scanned_range_has_changed(cluster, groups, writes):
    if groups > 1:
        divide(cluster)
    db = cluster.client()
    other = cluster.client()
    rng = Random(groups)
    stored = set(KEYS)

    for limit in [1, 3, 20, None] * 5:
        first = rng.randrange(100)
        start, end = b"key:%04d" % first, b"key:%04d" % (first + rng.choice([1, 9, 1_100]))
        expected = sorted(key for key in stored if start <= key < end)[:limit]
        last = int(expected[-1][4:]) if len(expected) == limit else int(end[4:]) - 1
        number = rng.choice([max(0, first - 1), first, rng.randint(first, last), last, last + 1])
        changed = b"key:%04d" % number

        has_conflict = False
        try:
            with db.transaction() as tx:
                assert list(tx.scan(start=start, end=end, limit=limit, keys_only=True)) == expected
                other.delete(changed) if changed in stored else other.put(changed, b"new")
                stored ^= {changed}
                tx.put("other", b"") if writes else tx.get_for_update("other")  # either needs a validation
        except TransactionConflict:
            has_conflict = True
        assert has_conflict == (first <= number <= last), (start, end, limit, changed)


@pytest.mark.detects("scans-of-several-pages-are-validated")
def test_a_scan_of_the_present_in_several_pages_is_validated(cluster):
    with pytest.raises(TransactionConflict), cluster.client().transaction(strategy="pessimistic") as tx:
        assert len(list(tx.scan())) == len(KEYS)
        cluster.client().put(KEYS[0], b"new")


@pytest.mark.detects("merged-snapshots-await-writes")
def test_a_snapshot_has_a_write_in_progress_in_any_partition(cluster):
    async def work(db, key):
        async with db.transaction() as tx:  # the log now closes timestamps ahead, so that the next scan need not wait
            await tx.get("other")
        put = asyncio.create_task(db.put(key, b"new"))
        await asyncio.sleep(0.01)

        async with db.transaction() as tx:
            found = dict([row async for row in tx.scan(limit=4)])
            await put
            assert found[key] == await tx.get(key) == b"new"

    db = cluster.async_client()
    for node in cluster.nodes:
        cluster.inject(SlowDisk(node, 50_000, 51_000))
    for key in KEYS[:4]:
        cluster.run(work(db, key))


@pytest.mark.detects("merged-snapshots-await-decisions")
def test_a_snapshot_has_a_commit_whose_decision_is_on_its_way_to_any_partition(cluster):
    async def work(db, key):
        async with db.transaction() as tx:
            await tx.keyspace("far").put(key, b"new")
            await tx.put(key, b"new")
        async with db.transaction(level="snapshot") as tx:
            assert (key, b"new") in [row async for row in tx.scan(limit=4)]

    db = cluster.async_client()
    cluster.run(db.create_keyspace("far", partitions=1))
    far = cluster.run(db.keyspace("far").where("any")).leader
    assert far != cluster.run(db.where("any")).leader
    others = [name for name in cluster.nodes if name != far]
    cluster.inject(Weather(NetworkFaults(delay_us_min=100_000, delay_us_max=101_000), between([far], others)))
    for key in KEYS[:4]:
        cluster.run(work(db, key))
