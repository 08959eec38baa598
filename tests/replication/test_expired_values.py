"""Expired values free their space while a member is down, and nothing returns with that member."""

import pytest
from msgspec.structs import replace

from kvstore.clocks.causality import Sibling, Versions, merged
from kvstore.clocks.encoding import encode
from kvstore.clocks.hybrid_clock import HybridClock
from kvstore.core.ids import Instant
from kvstore.replication.expired_values import ExpiredValues
from kvstore.testing import SimCluster
from tests.support.leaderless.cluster import DictTable

VALUE = Sibling(1, 1, 5, b"value", expires=50_000)
LASTING = Sibling(2, 1, 5, b"lasting")
WHOLE = Versions({1: 1, 2: 1}, (VALUE, LASTING))
REDUCED = Versions(WHOLE.context, (replace(VALUE, value=None), LASTING))


def test_the_tombstone_of_an_expired_value_wins_in_both_directions():
    assert merged(WHOLE, REDUCED) == merged(REDUCED, WHOLE) == REDUCED


@pytest.mark.detects("expiry-allows-for-clocks")
@pytest.mark.parametrize(
    "wall, is_checked, expected", [(59_999, True, []), (60_000, True, [(b"k", REDUCED)]), (900_000, False, [])]
)
def test_a_value_stays_while_the_clock_may_be_wrong(wall, is_checked, expected):
    table = DictTable()
    table.put(b"k", encode(WHOLE))
    clock = HybridClock()
    expired = ExpiredValues(table, clock, 1_000)
    expired.follow(Instant(0, 0), is_blocked=True)
    clock.is_wall_checked = is_checked
    assert list(expired.pop_reduced(Instant(wall, wall))) == expected


def stored_bytes(cluster):
    """Return the size of the records of each running replica."""
    nodes = [machine.node for machine in cluster._cluster.up()]
    hosts = [
        host
        for node in nodes
        for host in (*node.replicas.leaderless_partitions(), *node.replicas.multileader_partitions())
    ]
    return [sum(len(record) for _, record in host.state.page(b"", b"", 100, 1 << 30)[0]) for host in hosts]


@pytest.mark.each_value_once
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_values_shrink_during_an_outage_and_go_after_it(mode, conflicts):
    settings = {"leaderless": {"collect_after_ms": 1_000}}
    with SimCluster(seed=1, settings=settings, mode=mode, conflicts=conflicts, partitions=1) as cluster:
        db = cluster.client(near="n2")
        old = db.put("replaced", b"old", write="all")
        db.put("everywhere", bytes(10_000), ttl=3, write="all")
        cluster.kill("n1")
        db.put("replaced", bytes(10_000), context=old, ttl=1)
        cluster.sleep(15)
        db.put_many({f"later{number}": bytes(10_000) for number in range(5)}, ttl=1)
        cluster.sleep(13)
        cluster.kill("n3")
        cluster.start("n3")
        cluster.sleep(13)  # a leaderless replica frees again what it had not flushed
        assert [0 < size < 1_000 for size in stored_bytes(cluster)] == [True, True]
        cluster.start("n1")
        cluster.sleep(40)
        assert not list(cluster.client(near="n1").scan())
        assert stored_bytes(cluster) == [0, 0, 0]
