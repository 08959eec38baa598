"""Makes the copy of one node stale, as the manual of the console does."""

from contextlib import contextmanager

from kvstore.client.sync.client import Client
from kvstore.local.process import wait_until

NODES = ["n1", "n2", "n3"]


@contextmanager
def stale_copy(cluster, db, node):
    """Yield a new keyspace in which this node has missed the last write of `cart`. That key has a lost value, too."""
    name = db.create_keyspace(f"stale-{node}", mode="leaderless", conflicts="lww", partitions=1).name
    space = db.keyspace(name).with_options(write="all")
    absent = space.read("cart")
    for value in (b"bread", b"milk"):
        space.put("cart", value, context=absent)

    cluster.set_repair_paused(True)
    try:
        cluster.partition([node])
        with Client(cluster.url, keyspace=name, timeout=60) as writer:
            writer.route_to(node=next(other for other in NODES if other != node))
            writer.put("cart", b"milk, tea")
        # Until then the write is sent again, and would arrive after the cut.
        assert wait_until(lambda: space.replicas("cart")[node].hints_on, 60)
        cluster.heal()
        assert wait_until(lambda: db.status().healthy, 60)
        yield space
    finally:
        cluster.heal()
        cluster.set_repair_paused(False)
        db.drop_keyspace(name)
