"""Errors of administration calls, and of requests to partitions that an operator has given up."""

import pytest

from kvstore.core.errors import InvalidRequest, Unavailable
from kvstore.testing import SimCluster

CALLS = {
    "create": lambda db, name: db.create_keyspace(name),
    "conflicts": lambda db, name: db.create_keyspace("carts", conflicts=name),
    "alter": lambda db, name: db.alter_keyspace(name, ttl=5),
    "drop": lambda db, name: db.drop_keyspace(name),
    "drain": lambda db, name: db.cluster.drain(name),
    "leave": lambda db, name: db.cluster.leave(name),
    "set_replicas": lambda db, name: db.cluster.set_replicas(name, 2),
    "move": lambda db, name: db.cluster.move(1, [name]),
    "plan_recovery": lambda db, name: db.cluster.plan_recovery(name),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("name", ["a\udcff", 7])
def test_a_name_that_is_no_text_is_refused(call, name):
    with SimCluster(1) as cluster, pytest.raises(InvalidRequest, match="must be text that UTF-8 can encode"):
        CALLS[call](cluster.client(), name)


@pytest.mark.parametrize("mode", ["leader", "multileader", "leaderless"])
def test_a_request_to_a_partition_whose_only_replica_was_removed_names_the_way_out(mode):
    with SimCluster(4) as cluster:
        db = cluster.client()
        db.create_keyspace("weak", mode=mode, replicas=1, partitions=1)
        weak = db.keyspace("weak")
        (node,) = weak.partitions()[0].replicas
        cluster.kill(node)
        cluster.sleep(5)
        db.cluster.leave(node)
        db.cluster.commit(force=True)
        cluster.sleep(5)
        with pytest.raises(Unavailable, match="drop the keyspace, or run kvstore cluster recover"):
            weak.get("k")
