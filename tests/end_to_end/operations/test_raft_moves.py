"""Real nodes: a Raft group moves to other nodes, by snapshots, while a client writes and watches."""

from itertools import islice

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster]

ROWS = {f"row:{number}": b"%04d" % number * 500 for number in range(1_000)}
"""More than a new replica gets from the log."""


def test_a_group_grows_and_shrinks_to_a_new_replica_without_losing_writes_or_cursors(tmp_path):
    with (
        ProcessCluster.create(Topology.plain(3, name="moves"), folder=tmp_path / "moves") as cluster,
        Client(cluster.url, timeout=60) as db,
    ):
        db.cluster.set_balancing(False)
        db.create_keyspace("moving", replicas=1, partitions=1)
        space = db.keyspace("moving")
        space.put_many(ROWS)
        with space.watch("count") as events:
            space.put("count", b"0")
            cursor = next(events).cursor
        where, count = space.where("count"), 0
        first, second, last = sorted(cluster.nodes, key=lambda node: node != where.leader)
        for replicas in ([first, second, last], [last]):
            db.cluster.move(where.group, replicas)
            while not db.cluster.plan().is_settled:
                count += 1
                space.put("count", b"%d" % count)
        cluster.kill(first)
        cluster.kill(last)
        cluster.start(last)
        assert space.get_many(list(ROWS)) == ROWS
        with space.watch("count", since=cursor) as events:
            assert [int(event.value) for event in islice(events, count)] == list(range(1, count + 1))
        assert count and space.where("count").leader == last
