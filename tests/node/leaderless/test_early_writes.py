"""A write with the version that a put has returned replaces that value, also at a replica that lacks it."""

import pytest

from kvstore.faults import NetworkFaults, Weather, between
from kvstore.testing import SimCluster


def values_of(db):
    return {each.value for each in db.read("k", read="all").siblings}


@pytest.mark.parametrize("replacement", [b"second", None])
@pytest.mark.detects("named-values-are-fetched")
def test_a_lagging_coordinator_replaces_the_named_value_alone(replacement):
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        here, there = cluster.client(near=1), cluster.client(near=3)
        here.put("k", b"other", write="all")
        cluster.inject(Weather(NetworkFaults(delay_us_min=80_000, delay_us_max=80_000), between(["n1"], ["n3"])))
        first = here.put("k", b"first")
        written = there.write("k", replacement, context=first) if replacement else there.erase("k", context=first)
        assert written.receipt.node == "n3"
        assert values_of(here) == {b"other", replacement} - {None}


def test_a_version_can_be_used_after_its_tombstone_is_collected():
    with SimCluster(mode="leaderless", partitions=1, settings={"leaderless": {"collect_after_ms": 100}}) as cluster:
        db = cluster.client(near=1)
        db.put("k", b"other")
        first = db.put("k", b"first")
        db.delete("k")
        cluster.sleep(2)
        db.put("k", b"second", context=first, timeout=0.1)
        assert values_of(db) == {b"second"}


def test_a_replica_that_is_cut_off_still_accepts_a_write_for_one_disk():
    with SimCluster(mode="leaderless", partitions=1) as cluster:
        here, there = cluster.client(near=1), cluster.client(near=3)
        here.put("k", b"other", write="all")
        cluster.partition([3])
        first = here.put("k", b"first")
        assert there.write("k", b"second", context=first, write=1).receipt.node == "n3"
