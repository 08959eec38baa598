"""In leaderless and multi-leader mode, a slow or paused node undoes no write."""

import asyncio

import pytest

from kvstore.client.routes.routing import ClusterMap
from kvstore.faults import ClientWeather, NetworkFaults, Weather, between
from kvstore.testing import SimCluster

both_modes = pytest.mark.parametrize("mode", ["leaderless", "multileader"])


def client_of(cluster, node):
    """Return a client that prefers this node, and is connected to it."""
    db = cluster.client(near=node)
    db.get("k")
    return db


def delay_replication(cluster, node, ms):
    others = [name for name in cluster.nodes if name != node]
    cluster.inject(Weather(NetworkFaults(delay_us_min=ms * 1000, delay_us_max=ms * 1000), between([node], others)))


def values_everywhere(cluster):
    cluster.heal()
    cluster.sleep(3)
    return {cluster.client(near=node).get("k") for node in cluster.nodes}


@both_modes
@pytest.mark.parametrize("ms", [150, 1000])
@pytest.mark.detects("reads-wait-for-slow-writes")
def test_an_element_that_was_added_at_a_slow_node_stays_removed(mode, ms):
    with SimCluster(mode=mode, conflicts="crdt:set", partitions=1) as cluster:
        tags = client_of(cluster, 1).set("k")
        cluster.slow(1, ms)
        tags.add("a")
        tags.remove("a")
        cluster.sleep(4)
        assert not tags.value()


@both_modes
@pytest.mark.detects("writes-are-not-hedged")
def test_a_write_stays_at_a_slow_node_and_later_ones_go_elsewhere(mode):
    with SimCluster(mode=mode, conflicts="lww", partitions=1) as cluster:
        db = client_of(cluster, 1)
        cluster.sleep(1)
        cluster.slow(1, 300)
        first, *later = (db.write("k", b"%d" % number).receipt for number in range(20))
        assert first.node == "n1" and not first.repeated
        assert all(each.node != "n1" for each in later[10:])
        assert db.get("k") == b"19"
        cluster.heal()
        cluster.sleep(15)
        assert db.write("k", b"back").receipt.node == "n1"


@both_modes
@pytest.mark.parametrize("conflicts", ["lww", "siblings"])
@pytest.mark.detects("attempts-expire")
def test_a_paused_node_refuses_a_write_that_went_to_another_node(mode, conflicts):
    with SimCluster(mode=mode, conflicts=conflicts, partitions=1) as cluster:
        db = client_of(cluster, 1)
        cluster.pause(1)
        delay_replication(cluster, "n1", 800)
        assert db.write("k", b"old", write=1, timeout=1).receipt.repeated
        assert db.delete("k", context=db.read("k"))  # without a context, it could wait for n1
        cluster.resume(1)
        assert values_everywhere(cluster) == {None}


@both_modes
@pytest.mark.parametrize("newer", [b"new", None])
@pytest.mark.detects("retries-keep-their-time")
def test_a_retry_loses_against_what_was_written_since_the_first_attempt(mode, newer):
    async def overwrite_before_the_retry():
        first, second = cluster.async_client(near=1), cluster.async_client(near=2)
        await first.put("k", b"before", write="all")
        cluster.pause(1)
        old = asyncio.create_task(first.write("k", b"old"))
        await asyncio.sleep(0.5)
        await (second.put("k", newer) if newer else second.delete("k"))
        assert (await old).receipt.repeated
        cluster.resume(1)

    with SimCluster(mode=mode, conflicts="lww", partitions=1) as cluster:
        cluster.run(overwrite_before_the_retry())
        assert values_everywhere(cluster) == {newer}


@both_modes
@pytest.mark.detects("forwarded-writes-wait")
def test_a_forwarded_write_is_not_executed_after_its_retry(mode, monkeypatch):
    with SimCluster(4, mode=mode, conflicts="lww", partitions=1, replicas=3) as cluster:
        db = cluster.client()
        replicas = {each.id for each in db.where("k").replicas}
        (outsider,) = set(cluster.nodes) - replicas
        with monkeypatch.context() as patch:
            patch.setattr(ClusterMap, "preferred_node", lambda *_: outsider)
            patch.setattr(ClusterMap, "nodes_to_try", lambda *_, **__: [outsider])
            replica = db.write("k", b"before", write="all").receipt.node
            cluster.pause(replica)

            # A replica that got the retry first would recognise the forwarded copy.
            delay = NetworkFaults(delay_us_min=2_800_000, delay_us_max=2_800_000)
            cluster.inject(Weather(delay, between([replica], sorted(replicas - {replica}))))
            assert db.write("k", b"old", write=1, timeout=10).receipt.repeated
            db.put("k", b"new")
        cluster.resume(replica)
        cluster.sleep(4)
        assert values_everywhere(cluster) == {b"new"}


@both_modes
def test_a_write_for_a_chosen_node_has_all_of_its_timeout(mode):
    with SimCluster(mode=mode, partitions=1) as cluster:
        db = client_of(cluster, 1)
        db.route_to(node="n1")
        cluster.inject(ClientWeather(NetworkFaults(delay_us_min=6_000_000, delay_us_max=6_000_000)))
        assert db.write("k", b"v", timeout=15).receipt.node == "n1"
