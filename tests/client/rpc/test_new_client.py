"""A client that connects, reads a key and closes opens few connections: each costs a node more than ten calls."""

import socket

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc import connection_pool, framed_transport, ring_updater
from kvstore.server.runtime import NodeRuntime
from kvstore.transport import python_channel
from kvstore.wire.rings import RingFeed
from tests.support.client.listeners import swallowing
from tests.support.server.real_nodes import TIMEOUT_S, running_cluster, until


def set_head_start(monkeypatch, seconds):
    for module in (connection_pool, ring_updater):
        monkeypatch.setattr(module, "HEAD_START_S", seconds)


@pytest.fixture
def dialled(monkeypatch, patient_clients):
    """The ports of all connections. The client's delays last as long as on a machine that answers at once."""

    def counted(protocol, host, port, tls):
        ports.append(port)
        return connect(protocol, host, port, tls)

    ports, connect = [], python_channel.connect
    monkeypatch.setattr(python_channel, "connect", counted)
    monkeypatch.setattr(framed_transport, "connect", counted)
    set_head_start(monkeypatch, 1e9)
    monkeypatch.setattr(framed_transport, "MOVE_AFTER_S", 1e9)
    monkeypatch.setattr("random.Random.shuffle", lambda *_: None)
    return ports


def client_of(*addresses, **options):
    return AsyncClient(f"kv://{','.join(addresses)}", timeout=TIMEOUT_S, **options)


def port_of(address):
    return int(address.rpartition(":")[2])


async def test_it_dials_one_endpoint_and_the_leader_and_later_the_other_endpoints(tmp_path, dialled, monkeypatch):
    async with running_cluster(tmp_path, 3) as cluster:
        addresses = [member.client for member in cluster.members]
        async with client_of(*addresses) as db:
            await db.put("key", b"1")

        for first in range(3):
            dialled.clear()
            async with client_of(*addresses[first:], *addresses[:first]) as db:
                served_by = (await db.read("key")).receipt.node
                leader = db._runtime.cluster_map.nodes[served_by].client_address
            assert dialled == list(dict.fromkeys([port_of(addresses[first]), port_of(leader)]))

        dialled.clear()
        monkeypatch.setattr(connection_pool, "_has_head_start", lambda seed, _: connection_pool._is_dialling(seed))
        set_head_start(monkeypatch, 0)
        async with client_of(*addresses) as db:
            await db.connect()
            await until(lambda: set(dialled) == set(map(port_of, addresses)), "the client depends on one node")


async def test_a_first_endpoint_that_is_cut_off_hides_no_change(tmp_path, dialled, monkeypatch):
    async with running_cluster(tmp_path, 3) as cluster:
        addresses = [member.client for member in cluster.members]
        async with client_of(*addresses[1:]) as admin:
            await admin.create_keyspace("carts", partitions=1)
            cut_off = cluster.runtimes["n1"]
            await until(lambda: any(each.name == "carts" for each in cut_off.node.ring.keyspaces), "the node lags")
            outdated = cut_off.client_ring
            await admin.drop_keyspace("carts")
            await admin.create_keyspace("carts", partitions=1)
            await admin.keyspace("carts").put("key", b"new")

        # Its sessions get the ring from before these changes, without leaders.
        encode = RingFeed.encode
        monkeypatch.setattr(
            NodeRuntime, "client_ring", property(lambda self: outdated if self is cut_off else self.node.ring)
        )
        monkeypatch.setattr(
            RingFeed,
            "encode",
            lambda self, ring, leader_of, only: encode(self, ring, (lambda _: None) if ring is outdated else leader_of),
        )
        async with client_of(*addresses) as db:
            assert await db.keyspace("carts").get("key") == b"new"


async def test_a_few_calls_move_the_session_at_once(tmp_path, dialled):
    async with running_cluster(tmp_path, 1) as cluster, client_of(cluster.members[0].client, transport="auto") as db:
        for _ in range(framed_transport.MOVE_AFTER_REQUESTS):
            await db.get("key")
        await until(lambda: cluster.listeners["n1"].framed.port in dialled, "the session did not move")


async def test_a_refused_connection_ends_the_head_start(tmp_path, dialled):
    async with running_cluster(tmp_path, 1) as cluster:
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            async with client_of(f"127.0.0.1:{refusing.getsockname()[1]}", cluster.members[0].client) as db:
                await db.connect()


async def test_a_silent_endpoint_delays_the_next_one_only_by_its_head_start(tmp_path, dialled, monkeypatch):
    set_head_start(monkeypatch, 0.02)
    monkeypatch.setattr("kvstore.client.rpc.grpc_transport.WELCOME_TIMEOUT_S", 1e9)
    async with running_cluster(tmp_path, 1) as cluster:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            async with client_of(f"127.0.0.1:{silent.getsockname()[1]}", cluster.members[0].client) as db:
                await db.connect()


async def test_it_also_dials_a_mapped_port_which_may_be_the_only_way_to_a_node(tmp_path, dialled):
    async with running_cluster(tmp_path, 1) as cluster:
        address = cluster.members[0].client
        async with swallowing(address) as (mapped, _), client_of(address, mapped) as db:
            await db.connect()
            await until(lambda: port_of(mapped) in dialled, "the mapped port was not dialled")
