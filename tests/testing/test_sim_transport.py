"""The simulated transport: faults of messages, and how the client handles them."""

import asyncio

import pytest

from kvstore.core.errors import DeadlineExceeded, KvError, NotConnected
from kvstore.core.ids import NodeId
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import SimCluster


def test_writes_on_breaking_connections_happen_once() -> None:
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        cluster.inject(ClientWeather(NetworkFaults(reset_per_mille=150, repeat_per_mille=200)))
        for _ in range(30):
            db.counter("sum").add()
        assert db.counter("sum").value() == 30


def test_a_crashed_node_refuses_and_an_isolated_one_times_out() -> None:
    with SimCluster(nodes=1) as cluster:
        db = cluster.client(near="n1")
        cluster.kill("n1")
        began = cluster.now
        with pytest.raises(NotConnected, match="n1 refuses the connection"):
            db.connect(timeout=10)
        assert cluster.now - began < 0.5
        cluster.start("n1")
        cluster.pause("n1")
        with pytest.raises(NotConnected, match="did not respond"):
            cluster.client().connect(timeout=10)
        assert cluster.now - began > 2


def test_messages_sent_during_a_short_partition_arrive_after_it() -> None:
    with SimCluster(nodes=1) as cluster:
        db = cluster.client()
        patient = cluster.async_client()
        db.put("a", b"1")
        cluster.run(patient.get("a"))
        cluster.pause("n1")
        with pytest.raises(DeadlineExceeded) as late:
            db.put("a", b"2", timeout=0.5)

        async def put_across_the_pause():
            asyncio.get_running_loop().call_later(0.5, cluster.resume, "n1")
            return await patient.write("b", b"2")

        assert not cluster.run(put_across_the_pause()).receipt.repeated
        assert late.value.maybe_applied and db.get("a") == b"1", "a node begins no call after its deadline"


def test_a_long_cut_breaks_connections() -> None:
    with SimCluster(seed=2) as cluster:
        db = cluster.client(near="n1", timeout=40)
        db.put("a", b"1")
        cluster.partition(["n1"])
        with pytest.raises(KvError):
            db.put("a", b"2")
        cluster.heal()
        db.put("a", b"3")
        assert db.get("a") == b"3"


def test_a_node_that_sends_no_ring_is_given_up_in_time() -> None:
    with SimCluster(nodes=1) as cluster:
        db = cluster.client()
        assert db.status().healthy
        cluster.pause(NodeId("n1"))
        began = cluster.now
        with pytest.raises(KvError):
            db.create_keyspace("new", timeout=3)
        assert 2.5 < cluster.now - began < 4
