"""CRDTs on real processes: both sides of a network partition update them, and all updates count."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from tests.support.network_sides import TIMEOUT_S, beside

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("patient_clients")]

SETTINGS = {"leaderless": {"exchange_interval_ms": 1_000}}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="merging", settings=SETTINGS), folder=tmp_path / "made") as made:
        yield made


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_both_sides_of_a_network_partition_update_counters_and_sets(cluster: ProcessCluster, mode: str) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        db.create_keyspace("baskets", mode=mode, conflicts="crdt", partitions=2)
        baskets = db.keyspace("baskets")
        baskets.set("42").add("milk", "tea")
        with beside(cluster, "n1") as left, beside(cluster, "n2") as right:
            for side in (left, right):
                assert wait_until(lambda side=side: side.set("42").value() == {"milk", "tea"}, TIMEOUT_S)
            cluster.partition([1], [2, 3])
            for _ in range(50):
                left.counter("visits").add(1)
                right.counter("visits").add(100)
            assert (left.counter("visits").value(), right.counter("visits").value()) == (50, 5000)
            assert left.set("42").remove("milk", "tea")
            right.set("42").add("tea", "salt")
            cluster.heal()
            for side in (left, right):
                assert wait_until(lambda side=side: side.counter("visits").value() == 5050, TIMEOUT_S)
                assert wait_until(lambda side=side: side.set("42").value() == {"tea", "salt"}, TIMEOUT_S)
        cluster.kill("n1")
        cluster.start("n1")
        assert baskets.counter("visits").value() == 5050 and baskets.get("42") == b'["salt","tea"]'
        assert baskets.read("visits").siblings[0].value == b"5050"


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_renewal_brings_back_what_the_other_side_has_taken_for_expired(cluster: ProcessCluster, mode: str) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        db.create_keyspace("baskets", mode=mode, conflicts="crdt", partitions=1)
        db.keyspace("baskets").set("42").add("tea")
        with beside(cluster, "n1") as left, beside(cluster, "n2") as right:
            assert wait_until(lambda: left.exists("42") and right.exists("42"), TIMEOUT_S)
            cluster.partition([1], [2, 3])
            assert left.expire("42", 0.1)
            assert wait_until(lambda: not left.exists("42"), TIMEOUT_S)
            left.set("42").add("jam")
            assert right.expire("42", 3600)

            cluster.heal()
            assert wait_until(lambda: left.get("42") == right.get("42") == b'["jam","tea"]', TIMEOUT_S)
