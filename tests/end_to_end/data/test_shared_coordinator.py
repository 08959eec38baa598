"""Clients of real nodes agree on the coordinator of a partition, also after its death and its return."""

import pytest

from kvstore.client.rpc import connection_pool, proximity
from kvstore.local.process import wait_until
from kvstore.testing import LocalCluster

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("patient_clients")]

TIMEOUT_S = 60.0


def test_clients_share_a_coordinator_unless_their_zone_has_another_replica(monkeypatch):
    # On a slow machine, a node must not count as busy or distant.
    monkeypatch.setattr(connection_pool, "SPILL_S_MIN", 0)
    monkeypatch.setattr(proximity, "NEAR_S", TIMEOUT_S)

    with LocalCluster(mode="multileader", conflicts="lww", partitions=1) as cluster:
        clients = [cluster.client(timeout=TIMEOUT_S) for _ in range(8)]

        def coordinators():
            return {db.write("key", b"v").receipt.node for db in clients}

        assert wait_until(lambda: len(coordinators() | coordinators()) == 1, TIMEOUT_S)
        (preferred,) = coordinators()

        other = next(node for node in cluster.nodes if node != preferred)
        near_other = cluster.client(near=other, timeout=TIMEOUT_S)
        assert wait_until(lambda: near_other.write("key", b"v").receipt.node == other, TIMEOUT_S)

        cluster.kill(preferred)
        assert wait_until(lambda: len(coordinators()) == 1, TIMEOUT_S)

        cluster.start(preferred)
        assert wait_until(lambda: coordinators() == {preferred}, TIMEOUT_S)
