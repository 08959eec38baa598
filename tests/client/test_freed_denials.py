"""A call for a keyspace without any right frees its value without a garbage collection."""

from contextlib import suppress

from kvstore.client.rpc.routing import ClusterMap
from kvstore.core.errors import PermissionDenied
from kvstore.testing import SimCluster
from tests.garbage import no_values_in_cycles


def test_a_denied_put_frees_its_value(monkeypatch):
    async def put(db):
        with suppress(PermissionDenied):
            await db.keyspace("hidden").put("k", bytes(1 << 20))

    monkeypatch.setattr(ClusterMap, "denial", lambda self, name: PermissionDenied(name))
    with SimCluster(seed=1) as cluster:
        db = cluster.async_client()
        with no_values_in_cycles():
            cluster.run(put(db))
