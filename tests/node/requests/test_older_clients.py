"""Nodes refuse and remember older clients. `tests/upgrade/test_released_programs.py` has the released code itself."""

import asyncio

import pytest

from kvstore.client.rpc.connection import NodeConnection
from kvstore.core.errors import InvalidRequest, SplitCancelled, VersionSkew
from kvstore.node.requests.older_clients import DISCONNECTED_MAX, OlderClient, OlderClients, check_offline_copy
from kvstore.partitioning.keyspace_table import KeyspaceTable
from kvstore.partitioning.keyspaces import Keyspace, Partition, Settings
from kvstore.testing import SimCluster

MINUTE = 60_000
SHOP = OlderClient("10.0.0.7:5000", "kvstore-python", "shop")


def keyspace(number, **settings):
    """Return a keyspace whose only partition has the same number."""
    return Keyspace(number, Settings(f"space{number}", replicas=1, **settings), (Partition(number, ("n1",)),))


@pytest.fixture
def clients():
    return OlderClients(lambda: KeyspaceTable([keyspace(1), keyspace(2), keyspace(3, hash_tags=True)]))


def test_a_client_counts_while_it_is_connected_and_for_15_minutes(clients):
    session = clients.connect(SHOP)
    session.use(1)
    assert "'kvstore-python' at 10.0.0.7:5000 as user 'shop'" in clients.obstacle(1, 100 * MINUTE)
    assert not clients.obstacle(2, 100 * MINUTE)
    clients.disconnect(session, 100 * MINUTE)
    assert "in 15 min" in clients.obstacle(1, 100 * MINUTE)
    assert "in 1 min" in clients.obstacle(1, 115 * MINUTE - 1)
    assert not clients.obstacle(1, 115 * MINUTE)


def test_a_user_without_rights_neither_prevents_a_split_nor_learns_a_name(clients):
    session = clients.connect(SHOP, sees=lambda name: False)
    session.use(1)
    session.use(3)
    assert not clients.obstacle(1, 0)


def test_only_the_latest_disconnected_clients_are_kept(clients):
    for port in range(100):
        clients.admit_single_call(SHOP._replace(address=f"host:{port}"), 1, port)
    assert clients.obstacle(1, 100).count("host:9") == DISCONNECTED_MAX == clients.obstacle(1, 100).count("host:")


def test_dropped_keyspaces_are_forgotten():
    present = []
    clients = OlderClients(lambda: KeyspaceTable(present))
    session = clients.connect(SHOP)
    for number in range(1, 100):
        present[:] = [keyspace(number)]
        session.use(number)
        clients.admit_single_call(SHOP, number, 0)
    assert [number for number in range(100) if clients.obstacle(number, 0)] in ([99], [98, 99])


def test_an_offline_leader_can_send_its_writes_after_the_only_partition_got_hash_tags():
    assert check_offline_copy(keyspace(1, hash_tags=True), knows_id=True, has_hash_tags=False) is None


@pytest.fixture
def as_older(monkeypatch):
    """Return a function that makes a client announce no level, before its first call."""
    runtimes = []
    usual_hello = NodeConnection._hello

    def hello(connection):
        message = usual_hello(connection)
        if connection._runtime in runtimes:
            message.ClearField("level")
        return message

    def mark(client):
        runtimes.append(getattr(client, "_inner", client)._runtime)
        return client

    monkeypatch.setattr(NodeConnection, "_hello", hello)
    return mark


@pytest.mark.detects("older-clients-get-no-hash-tags", "older-commits-are-checked-whole")
def test_a_commit_is_refused_if_any_of_its_keyspaces_has_hash_tags(as_older):
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", hash_tags=True)
        with pytest.raises(VersionSkew, match="'carts' has hash tags"), as_older(cluster.client()).transaction() as tx:
            tx.put("a", b"")
            tx.keyspace("carts").put("{ann}:cart", b"")
        assert db.get("a") is None


@pytest.mark.detects("splits-wait-for-older-clients", "older-clients-may-reconnect")
def test_a_split_waits_for_an_older_client_of_any_node(as_older, monkeypatch):
    monkeypatch.setattr("kvstore.node.requests.older_clients.REMEMBERED_MINUTES", 0.1)
    with SimCluster(mode="leaderless") as cluster:
        db = cluster.client()
        with as_older(cluster.client()) as old:
            old.route_to(node=cluster.add_node())  # it has no replica
            old.put("a", b"old")
            with pytest.raises(InvalidRequest, match=r"n4.* older version use the keyspace"):
                db.alter_keyspace("default", partitions=2)
        with pytest.raises(InvalidRequest, match="may connect again"):
            db.alter_keyspace("default", partitions=2)
        cluster.sleep(6)
        assert db.alter_keyspace("default", partitions=2).partitions == 2


@pytest.mark.detects("splits-wait-for-older-clients")
def test_an_older_client_that_appears_during_a_split_is_served_and_cancels_it(as_older):
    with SimCluster(mode="multileader") as cluster:
        db = cluster.async_client()
        old = as_older(cluster.async_client())
        replicas = cluster._cluster.machines["n1"].node.replicas

        async def scenario():
            await old.list_keyspaces()
            split = asyncio.ensure_future(db.alter_keyspace("default", partitions=2))
            while replicas.metadata.split is None:  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0.001)
            await old.put("a", b"old")
            with pytest.raises(SplitCancelled, match="older version use the keyspace"):
                await split
            assert (await db.describe_keyspace("default")).partitions == 1

        cluster.run(scenario())


@pytest.mark.detects("older-groups-end-at-a-split")
def test_an_older_consumer_group_is_refused_after_a_split(as_older):
    with SimCluster(1, mode="multileader") as cluster:
        cluster.client().alter_keyspace("default", partitions=2)
        old = as_older(cluster.client())
        old.put("job", b"")
        with pytest.raises(VersionSkew, match="was split"), old.watch(prefix="", group="workers"):
            pass
