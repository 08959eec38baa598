"""Calls about the cluster find a node that can answer them."""

import pytest

from kvstore.core.errors import NotReady, NotYetAvailable
from tests.client.fake_cluster import FakeTransport
from tests.client.virtual_client import play

LACKS = NotYetAvailable("an older version", lacks_call=1)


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


@pytest.mark.parametrize("new", ["n1", "n2", "n3"])
def test_the_only_node_that_has_a_call_gets_it_although_all_are_not_ready_at_first(monkeypatch, new):
    async def scenario(cluster, db):
        errors = {name: [NotReady(), LACKS, LACKS] for name in cluster.nodes} | {new: [NotReady()] * 4}
        called = fail_with(monkeypatch, cluster, errors)
        await db.create_keyspace("orders")
        assert "orders" in cluster.keyspaces and called[-1] == new

    play(scenario)


def test_a_call_that_all_nodes_lack_fails_after_each_was_asked(monkeypatch):
    async def scenario(cluster, db):
        called = fail_with(monkeypatch, cluster, {name: [LACKS] * 2 for name in cluster.nodes})
        with pytest.raises(NotYetAvailable):
            await db.create_keyspace("orders")
        assert set(called) == set(cluster.nodes)

    play(scenario)
