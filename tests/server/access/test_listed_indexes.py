"""A user who may only read a collection cannot make the replicas build indexes of its own choice."""

import pytest
from msgspec import structs

from kvstore import errors
from kvstore.indexing.entry_pages import EntryRange
from kvstore.layers.documents.causal import index_in
from kvstore.v1 import kv_pb2 as pb
from tests.support.server.locked_cluster import add_user, error_of, may, shares_the_loop

pytestmark = [shares_the_loop, pytest.mark.parametrize("mode", ["leaderless", "multileader"])]


def built_indexes(cluster, mode):
    replicas = (each.node.replicas for each in cluster.runtimes.values())
    states = (each.partition(number).state for each in replicas for number in partitions(cluster, mode))
    return sum(len(beside) for state in states for beside in state.indexes.by_collection.values())


def partitions(cluster, mode):
    return [partition.id for partition in cluster.one.node.ring.keyspace(mode).partitions]


async def orders_of(cluster, mode, rights):
    user = await add_user(cluster, *may(rights, mode, b"orders/"))
    return user, (await user.client()).keyspace(mode).with_options(write="all").documents("orders/", dict)


async def test_a_reader_uses_the_indexes_that_a_writer_has_created_and_no_others(cluster, mode):
    (_, writing), (reader, reading) = await orders_of(cluster, mode, "rw"), await orders_of(cluster, mode, "r")
    await writing.put("a", {"status": "open"})
    await writing.create_index("status")

    await reading.create_index("status")
    assert list(await reading.find(status="open")) == [b"a"]
    built = built_indexes(cluster, mode)

    with pytest.raises(errors.PermissionDenied, match="write on key"):
        await reading.create_index("other")

    (listed,) = [index_in(*row) async for row in cluster.root.keyspace(mode).scan("orders/indexes/")]
    for index in structs.replace(listed, id="0" * 16), structs.replace(listed, sorted_bytes=99):
        page = pb.Page(start=b"orders/doc/", end=b"orders/doc0", index=EntryRange(index, b"", b"").encode())
        assert isinstance(error_of(await reader.call(partitions(cluster, mode)[0], page=page)), errors.NotReady)
    assert built_indexes(cluster, mode) == built


async def test_a_reader_uses_an_index_at_a_node_that_has_no_replica_of_the_catalog(cluster, mode):
    name = f"spread-{mode}"
    await cluster.root.create_keyspace(name, mode=mode, partitions=4, replicas=1)
    writing = cluster.root.keyspace(name).documents("orders/", dict)
    await writing.put_many({str(number): {"status": "open"} for number in range(20)})
    await writing.create_index("status")

    for node in cluster.runtimes:
        reader = await add_user(cluster, *may("r", name, b"orders/"), node=node)
        reading = (await reader.client()).keyspace(name).documents("orders/", dict)
        assert len(await reading.find(status="open")) == 20
