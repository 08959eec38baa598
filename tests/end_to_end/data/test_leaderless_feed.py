"""A leaderless watch and a consumer group on real processes, whose recent log entries are only in the journal."""

import pytest

from kvstore import EventKind
from kvstore.testing import LocalCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]


def receive(watch, keys):
    missing = set(keys)
    while missing:
        event = next(watch)
        assert event.kind in (EventKind.PUT, EventKind.LAGGING), f"{len(missing)} keys did not arrive"
        missing.discard(event.key)


def test_readers_outlast_a_bulk_write_and_the_crash_of_each_node():
    photos = {b"photo:%d" % number: bytes(10_000) for number in range(2_000)}
    with LocalCluster(nodes=3) as cluster:
        client = cluster.client(timeout=60)
        client.create_keyspace("photos", mode="leaderless", conflicts="lww", partitions=1)
        db = client.keyspace("photos")
        with db.watch(progress=60) as watch:
            db.put_many(photos)
            receive(watch, photos)
            with db.watch(group="workers"):
                nodes = [node.id for node in client.nodes()]
            for node in nodes:
                db.put(node, b"")
                cluster.kill(node)
                cluster.start(node)
            receive(watch, map(str.encode, nodes))
        with db.watch(group="workers", progress=60) as group:
            receive(group, map(str.encode, nodes))
