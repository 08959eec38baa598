"""Readers write the state of their watch groups only up to a quota, and leave room for the groups of others."""

from itertools import count

import pytest

from kvstore.core.errors import StorageFull
from kvstore.data_model import watch_groups
from kvstore.data_model.commands import PutBatch, encode
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.node.step.requests import WriteRequest
from kvstore.server.access.admin_rules import CREATE_WATCH_GROUPS
from tests.support.server.gated_simulation import GatedCluster
from tests.support.server.locked_cluster import may


def test_the_state_of_watch_groups_has_a_quota_that_an_administrator_can_raise(monkeypatch):
    monkeypatch.setattr(watch_groups, "WATCH_GROUPS_BYTES", 10_000)
    with GatedCluster(1, partitions=1) as cluster:
        cluster.lock(*may("r", "default"))
        node = cluster["n1"]
        cluster.run(node.call("app", CREATE_WATCH_GROUPS))
        partition_id, watched = node.node.ring.partition_of(WATCH_GROUPS, b"").id, node.node.ring.keyspace("default").id

        def put(number):
            batch = PutBatch(7, 0, number, [b"%d/group%d/member/a" % (watched, number)], [bytes(11_000)])
            cluster.run(node.submit("app", WriteRequest(partition_id, encode(batch))))
            cluster.sleep(8)

        put(1)
        with pytest.raises(StorageFull, match="quota of 10,000"):
            put(2)
        cluster.client().alter_keyspace(WATCH_GROUPS, quota_bytes=50_000)
        cluster.sleep(0.2)
        put(3)


@pytest.mark.detects("readers-fill-only-their-share")
@pytest.mark.parametrize(("nodes", "partitions"), [(1, 1), (3, 2)])
def test_a_reader_that_fills_the_quota_stops_only_the_groups_that_it_may_use(nodes, partitions):
    with GatedCluster(nodes, partitions=1) as cluster:
        db = cluster.client()
        db.create_keyspace(WATCH_GROUPS, partitions=partitions, quota_bytes=64_000)
        db.create_keyspace("orders", partitions=1)
        cluster.lock(*may("r", "default", b"mail/"))
        node = cluster["n1"]
        numbers = count(1)

        def store(group, size):
            key = b"%d/%s/%d" % (db.info().id, group, number := next(numbers))
            request = encode(PutBatch(7, 0, number, [key], [bytes(size)]))
            cluster.run(node.submit("app", WriteRequest(node.node.ring.partition_of(WATCH_GROUPS, key).id, request)))

        def first_key(keyspace, group):
            db.keyspace(keyspace).put("key", b"value")
            with db.keyspace(keyspace).watch(group=group, snapshot=True, timeout=5, outage=5) as events:
                return next(event.key for event in events if event.key)

        store(b"mail:junk", 70_000)
        cluster.sleep(8)
        with pytest.raises(StorageFull):
            store(b"mail:another", 10)
        assert first_key("orders", "billing") == first_key("default", "audit") == b"key"

        # The room beyond the quota has a bound, too.
        rows = db.keyspace(WATCH_GROUPS)
        prefix = f"{db.describe_keyspace('orders').id}/large/"
        rows.put(f"{prefix}first", bytes(4_000))
        cluster.sleep(8)
        with pytest.raises(StorageFull):
            rows.put(f"{prefix}second", b"value")
        rows.delete(f"{prefix}first")
        cluster.sleep(8)
        rows.put(f"{prefix}second", b"value")


def test_the_right_to_a_group_includes_its_state_from_before_a_split():
    with GatedCluster(1, mode="leaderless", partitions=1) as cluster:
        cluster.lock(*may("r", "default"))
        node = cluster["n1"]
        cluster.run(node.call("app", CREATE_WATCH_GROUPS))
        former = node.node.ring.keyspace("default").id
        cluster.client().alter_keyspace("default", partitions=2)
        key = b"%d/mailer/partition/1" % former
        request = WriteRequest(
            node.node.ring.partition_of(WATCH_GROUPS, key).id, encode(PutBatch(7, 0, 1, [key], [b"v"]))
        )
        cluster.run(node.submit("app", request))
        assert cluster.client().keyspace(WATCH_GROUPS).get(key) == b"v"
