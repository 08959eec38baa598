"""Without a single leader, an increment returns the sum that its own addition has made."""

import asyncio

import pytest

from kvstore import codecs
from kvstore.errors import NumberOutOfRange
from kvstore.replication import write_rules
from kvstore.testing import SimCluster

MODES = ["leaderless", "multileader"]
INCREMENTS = [
    lambda db: db.increment("rate", ttl=10),
    lambda db: db.counter("tickets").increment(),
    lambda db: db.counter("window", ttl=10).increment(),
    lambda db: db.map("page").counter("views").increment(),
]


@pytest.mark.parametrize("mode", MODES)
def test_concurrent_increments_at_one_replica_get_consecutive_sums(mode):
    async def sums(increment):
        return sorted(await asyncio.gather(*map(increment, clients * 2)))

    with SimCluster(mode=mode, conflicts="crdt", partitions=1) as cluster:
        clients = [cluster.async_client(near=1) for _ in range(2)]
        assert [cluster.run(sums(each)) for each in INCREMENTS] == [[1, 2, 3, 4]] * 4
        cluster.sleep(11)
        assert [cluster.run(sums(each)) for each in INCREMENTS] == [[1, 2, 3, 4], [5, 6, 7, 8]] * 2


def test_the_sum_at_a_distant_replica_includes_acknowledged_additions():
    with SimCluster(mode="leaderless", conflicts="crdt", partitions=1) as cluster:
        for node in (1, 2):
            cluster.set_distance(cluster.zone_of(node), cluster.zone_of(3), round_trip_ms=160)
        here, far = cluster.client(near=1), cluster.client(near=3)
        for increment in INCREMENTS:
            assert [increment(db) for db in (here, far, here, far.session())] == [1, 2, 3, 4]


@pytest.mark.parametrize("mode", MODES)
def test_the_client_reads_the_sum_if_the_node_returns_none(mode, monkeypatch):
    monkeypatch.setattr(write_rules, "_sum_after", lambda *_: None)
    with SimCluster(1, mode=mode, conflicts="crdt", partitions=1) as cluster:
        db = cluster.client()
        assert [increment(db) for increment in INCREMENTS * 2] == [1] * 4 + [2] * 4


def test_a_session_increments_without_the_read_quorum():
    with SimCluster(mode="leaderless", conflicts="crdt", partitions=1, read_quorum=3, write_quorum=1) as cluster:
        session = cluster.client(near=1).session()
        cluster.stop("n3")
        assert [session.increment("visits") for _ in range(2)] == [1, 2]


WITH_LEADER = [lambda db: db.increment("hits"), lambda db: db.run_transaction(lambda tx: tx.increment("hits"))]


@pytest.mark.parametrize("increment", WITH_LEADER)
@pytest.mark.parametrize("mode", ["leader", "leaderless"])
def test_the_sum_of_a_copied_counter_stays_within_64_bits(mode, increment):
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.create_keyspace("source", mode=mode, **({} if mode == "leader" else {"conflicts": "crdt"}))
        source = db.keyspace("source")
        source.counter("hits").add(2**63 - 2)
        db.space(codec=codecs.stored).put("hits", source.space(codec=codecs.stored).get("hits"))

        assert increment(db) == 2**63 - 1
        with pytest.raises(NumberOutOfRange):
            increment(db)
        assert db.counter("hits").value() == 2**63 - 1


@pytest.mark.parametrize("increment", [*WITH_LEADER, lambda db: db.counter("hits").increment()])
def test_a_counter_keeps_its_sum_and_its_expiry_in_its_last_second(increment):
    with SimCluster(1) as cluster:
        db = cluster.client()
        cluster.sleep(1.1 - cluster.utcnow().microsecond / 1e6)
        db.counter("hits").add(10)
        db.expire("hits", 0.8)
        expires = db.read("hits").expires
        assert increment(db) == 11 and db.read("hits").expires == expires
