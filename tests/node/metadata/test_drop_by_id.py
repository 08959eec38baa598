"""A drop that is retried or delayed spares a newer keyspace of the same name."""

import pytest

from kvstore.core.errors import NoLeader, OutcomeUnknown, UnknownKeyspace
from kvstore.server.admin.api import AdminApi
from kvstore.testing import SimCluster
from kvstore.v1 import admin_pb2


@pytest.mark.detects("drops-name-the-id")
def test_a_retry_spares_the_keyspace_that_another_client_has_created(monkeypatch):
    drop, requests = AdminApi.drop_keyspace, []

    async def lose_first_reply(self, request, deadline_ms):
        requests.append(request)
        await drop(self, request, deadline_ms)
        if len(requests) == 1:
            await self.create_keyspace(admin_pb2.CreateKeyspaceRequest(name="jobs", partitions=2), deadline_ms)
            raise OutcomeUnknown("the reply was lost")

    with SimCluster(3) as cluster:
        db = cluster.client()
        db.create_keyspace("jobs", partitions=1)
        monkeypatch.setattr(AdminApi, "drop_keyspace", lose_first_reply)
        db.drop_keyspace("jobs", if_exists=True)
        assert len(requests) == 2 and len(db.keyspace("jobs").partitions()) == 2


@pytest.mark.parametrize("exists", [False, True])
def test_a_delayed_attempt_spares_the_keyspace_that_was_created_after_the_call(monkeypatch, exists):
    drop, delayed = AdminApi.drop_keyspace, []

    async def delay_first_attempt(self, request, deadline_ms):
        if not delayed:
            delayed.append(drop(self, request, deadline_ms))
            raise OutcomeUnknown("the node did not answer")
        await drop(self, request, deadline_ms)

    with SimCluster(3) as cluster:
        db = cluster.client()
        if exists:
            db.create_keyspace("jobs")
        monkeypatch.setattr(AdminApi, "drop_keyspace", delay_first_attempt)
        db.drop_keyspace("jobs", if_exists=True)
        db.create_keyspace("jobs")
        db.keyspace("jobs").put("k", b"v")
        with pytest.raises(UnknownKeyspace, match="was created after this drop began"):
            cluster.run(delayed[0])
        assert db.keyspace("jobs").get("k") == b"v"


def test_a_client_with_an_outdated_ring_drops_the_present_keyspace():
    with SimCluster(3) as cluster:
        db, outdated = cluster.client(), cluster.client(near="n3")
        db.create_keyspace("jobs")
        outdated.keyspace("jobs").put("k", b"v")
        cluster.partition(["n3"], ["n1", "n2"])
        cluster.sleep(3)
        db.drop_keyspace("jobs")
        db.create_keyspace("jobs")
        cluster.heal()
        outdated.drop_keyspace("jobs", if_exists=True)
        assert [info.name for info in db.list_keyspaces(latest=True)] == ["default"]


def test_a_drop_without_a_majority_says_that_nothing_was_dropped():
    with SimCluster(3) as cluster:
        db = cluster.client(near="n1")
        cluster.kill("n2", "n3")
        cluster.sleep(5)
        with pytest.raises(NoLeader, match="nothing was dropped"):
            db.drop_keyspace("default")
