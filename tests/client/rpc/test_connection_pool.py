"""Calls about the cluster find a node that can answer them."""

import asyncio

import pytest

from kvstore.client.rpc.grpc_transport import session_error
from kvstore.core.errors import KvError, NotConnected, NotReady, Overloaded
from kvstore.transport.call_status import CallFailed, StatusCode
from kvstore.transport.http2 import CLOSED
from tests.support.client.fake_cluster import FakeTransport
from tests.support.client.virtual_client import play


def fail_with(monkeypatch, cluster, errors):
    """Let each node raise its errors in turn, and then answer. Return the nodes that are called."""
    answer, called = FakeTransport.call_admin, []

    async def call_admin(self, request, timeout_s):
        called.append(name := cluster.node_at(self.address).name)
        if errors[name]:
            raise errors[name].pop(0)
        return await answer(self, request, timeout_s)

    monkeypatch.setattr(FakeTransport, "call_admin", call_admin)
    return called


@pytest.mark.parametrize("ready", ["n1", "n2", "n3"])
def test_the_first_node_that_becomes_ready_gets_the_call(monkeypatch, ready):
    async def scenario(cluster, db):
        errors = {name: [NotReady()] * 100 for name in cluster.nodes} | {ready: [NotReady()] * 2}
        called = fail_with(monkeypatch, cluster, errors)
        await db.create_keyspace("orders")
        assert "orders" in cluster.keyspaces and called[-1] == ready

    play(scenario)


def test_a_node_that_is_too_busy_for_logins_is_dialled_less_and_less_often():
    async def scenario(cluster, db):
        for node in cluster.nodes.values():
            node.refusal = Overloaded("the node checks too many passwords", retry_after_ms=500)
        with pytest.raises(KvError):
            await db.put("key", b"value", timeout=60)
        assert all(3 <= len(node.hellos) <= 15 for node in cluster.nodes.values())
        for node in cluster.nodes.values():
            node.refusal = None
        await db.put("key", b"value", timeout=17)

    play(scenario)


def test_a_call_that_ends_before_any_welcome_names_the_dialled_addresses(monkeypatch):
    async def scenario(cluster, db):
        with pytest.raises(NotConnected, match=": no response yet"):
            await db.get("key", timeout=0.5)

    monkeypatch.setattr(FakeTransport, "open", lambda *_: None)
    play(scenario)


@pytest.mark.parametrize(
    ("details", "was_closed"),
    [(CLOSED, True), ("Socket closed", True), ("Connection reset by peer", True), ("Connection refused", False)],
)
def test_only_a_closed_connection_points_to_a_full_port_whatever_its_host_is_called(monkeypatch, details, was_closed):
    def lose(self, hello, listener):
        error = session_error(CallFailed(StatusCode.UNAVAILABLE, details), "closed-beta:1")
        asyncio.get_running_loop().call_soon(listener.on_lost, error)

    async def scenario(cluster, db):
        with pytest.raises(NotConnected) as raised:
            await db.get("key", timeout=0.5)
        assert ("limits.connections_max" in str(raised.value)) == was_closed

    monkeypatch.setattr(FakeTransport, "open", lose)
    play(scenario)


@pytest.mark.parametrize("reconnects_first", [False, True])
def test_the_chosen_node_is_found_after_the_nodes_have_exchanged_their_addresses(reconnects_first):
    async def scenario(cluster, db):
        async def read_at(name):
            await db.route_to(node=name)
            return (await db.read("key", consistency="follower")).receipt.node

        await db.put("key", b"value")
        assert [await read_at(name) for name in cluster.nodes] == list(cluster.nodes)
        first, *others = cluster.addresses
        for node, address in zip(cluster.nodes.values(), [*others, first], strict=True):
            node.address = address
            for link in list(node.links):
                link.disconnect_abruptly(NotConnected("connection reset"))
        cluster.epoch += 1
        await asyncio.sleep(5 if reconnects_first else 0)
        assert [await read_at(name) for name in cluster.nodes] == list(cluster.nodes)

    play(scenario)
