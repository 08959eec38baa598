"""Rights and limits on real processes, with ordinary clients and an offline leader."""

import asyncio
import time

import pytest

import kvstore
from kvstore.core.errors import Overloaded, PermissionDenied
from kvstore.testing import LocalCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
PASSWORD = "a-long-secret"
ROOT = {"user": "root", "password": PASSWORD, "timeout": 30}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(3) as cluster:
        db = cluster.client(timeout=30)
        for mode in ("leader", "leaderless", "multileader"):
            db.create_keyspace(mode, mode=mode)
        db.access.add_user("root", PASSWORD, roles=["root"])
        db.access.enable()
        yield cluster


def add_user(cluster, name, keyspace, **limits):
    """Add a user with the prefix NAME: and return its login."""
    access = cluster.client(**ROOT).access
    access.add_role(name)
    access.grant(name, ["read", "write"], keyspace, f"{name}:")
    access.add_user(name, PASSWORD, roles=[name], **limits)
    return {"user": name, "password": PASSWORD}


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_watches_at_all_nodes_end_within_a_second_of_a_revocation(cluster, mode):
    login = add_user(cluster, mode, mode)

    async def scenario():
        spaces = [cluster.async_client(near=node, timeout=30, **login).keyspace(mode) for node in cluster.nodes]
        watches = [space.watch(prefix=f"{mode}:") for space in spaces]
        for watch in watches:
            await watch.begin()
        await cluster.async_client(**ROOT).access.revoke(mode, ["read", "write"], mode, f"{mode}:")
        revoked_at = time.monotonic()
        errors = await asyncio.gather(*map(anext, watches), return_exceptions=True)
        seconds = time.monotonic() - revoked_at
        errors += await asyncio.gather(*(space.get(f"{mode}:1") for space in spaces), return_exceptions=True)
        assert all(isinstance(error, PermissionDenied) for error in errors), errors
        assert seconds < 1

    cluster.run(scenario())


def test_a_client_keeps_to_its_rate_or_gets_the_time_to_wait(cluster):
    cluster.client(**ROOT).create_keyspace("single", partitions=1)
    client = cluster.client(timeout=30, **add_user(cluster, "slow", "single", operations_per_s=20))
    client.route_to(node="n1")  # each node has a bucket of its own, and the leader may change
    db = client.keyspace("single")
    began = time.monotonic()
    for _ in range(60):
        db.get("slow:1")
    assert time.monotonic() - began > 1.9
    with db.batch(atomic=True) as batch:
        for number in range(2_000):
            batch.put(f"slow:{number}", b"")
    with pytest.raises(Overloaded, match="limited to 20 operations a second") as caught:
        db.get("slow:1")
    assert caught.value.retry_after_ms > 30_000


def test_an_offline_leader_pauses_while_its_right_is_taken_away(cluster, tmp_path):
    add_user(cluster, "ada", "multileader")
    root, url = cluster.client(**ROOT), cluster.url.replace("://", f"://ada:{PASSWORD}@")
    notes, grant = root.keyspace("multileader"), ("ada", ["read", "write"], "multileader", "ada:")
    notes.put("bob:1", b"secret", write="all")
    with pytest.raises(PermissionDenied), kvstore.open(tmp_path / "all", join=url, keyspace="multileader") as db:
        db.sync(timeout=30)
    with kvstore.open(tmp_path / "own", join=url, keyspace="multileader", prefix="ada:") as db:
        db.sync(timeout=30)
        root.access.revoke(*grant)
        db.put("ada:1", b"later")
        with pytest.raises(PermissionDenied):
            db.sync(timeout=30)
        assert notes.get("ada:1") is None
        root.access.grant(*grant)
        db.sync(timeout=30)
        assert [record.key for record in db.scan_records(prefix="ada:")] == [b"ada:1"]


def test_the_retries_of_a_user_are_exact_when_a_leader_is_killed(cluster):
    login = add_user(cluster, "counter", "leader")
    leader = cluster.client(**ROOT).keyspace("leader").where("counter:1").leader

    async def scenario():
        counter = cluster.async_client(timeout=60, **login).keyspace("leader").counter("counter:1")

        async def count():
            for _ in range(100):
                await counter.add(1)

        await counter.add(1)
        await asyncio.gather(*(count() for _ in range(8)), asyncio.to_thread(cluster.kill, leader))
        return await counter.value()

    assert cluster.run(scenario(), patience=120) == 801
    cluster.start(leader)
