"""The rights at a node that lags behind the metadata group, is cut off from it, or recovers."""

import pytest

import kvstore
from kvstore.access.actions import AddRole, AlterRole
from kvstore.core.errors import ConfigError, DeadlineExceeded, NotReady, PermissionDenied, Unavailable
from kvstore.faults import NetworkFaults, Weather
from kvstore.node.config import AuthConfig
from kvstore.node.step.requests import FeedRequest
from kvstore.v1 import admin_pb2 as pb
from tests.support.server.gated_simulation import GatedCluster
from tests.support.server.locked_cluster import PASSWORD, add_user, lock, may
from tests.support.server.real_nodes import running_cluster, until

ADMIN, READ = may("a", ""), may("r", "default")


@pytest.mark.parametrize("call", [pb.DropKeyspaceRequest(name="default"), pb.HoldLevelRequest()], ids=["drop", "hold"])
@pytest.mark.detects("admin-calls-use-latest-rights")
def test_a_node_that_lags_executes_no_admin_call_with_a_revoked_right(call):
    with GatedCluster(partitions=1) as cluster:
        cluster.lock(*ADMIN)
        late = cluster.metadata_followers()[0]
        cluster.partition([late])
        cluster.change(AlterRole("app", revoke=ADMIN))
        cluster.heal()
        assert cluster.run(cluster[late].admits_read("app", b"k"))
        with pytest.raises(PermissionDenied):
            cluster.run(cluster[late].call("app", call))


def test_a_node_that_is_cut_off_keeps_its_rights_and_can_recover_the_cluster():
    with GatedCluster(partitions=1) as cluster:
        cluster.lock(*READ)
        cluster.partition(["n1"])
        cluster.sleep(10)
        assert cluster.run(cluster["n1"].admits_read("app", b"k"))
        assert cluster.run(cluster["n1"].call("root", pb.RecoverRequest(lost_nodes=["n2", "n3"]))).plan_json
        with pytest.raises(Unavailable, match="nothing was done"):
            cluster.run(cluster["n1"].call("root", pb.DropKeyspaceRequest(name="default")))


@pytest.mark.detects("stale-rights-have-a-bound")
def test_with_a_bound_a_node_that_is_cut_off_ends_its_watches_and_admits_clients_again_later():
    with GatedCluster(mode="multileader", partitions=1, auth=AuthConfig(stale_rights_ms_max=2_000)) as cluster:
        cluster.lock(*READ)
        node = cluster[cluster.metadata_followers()[0]]
        partition_id = node.node.ring.partition_of("default", b"k").id
        position = cluster.run(node.submit("app", FeedRequest(partition_id))).position
        cluster.partition([node.node.me])
        began = cluster.now
        with pytest.raises(NotReady):
            cluster.run(node.submit("app", FeedRequest(partition_id, after=position, wait_ms=2_900)))
        assert 1.5 < cluster.now - began <= 2.3 and not cluster.run(node.admits_read("app", b"k"))
        cluster.heal()
        cluster.sleep(1.5)
        assert cluster.run(node.admits_read("app", b"k"))
    with pytest.raises(ConfigError, match="stale_rights_ms_max"):
        AuthConfig(stale_rights_ms_max=30)


@pytest.mark.parametrize("is_locked", [False, True])
@pytest.mark.detects("recovery-waits-for-peers-epoch")
def test_a_node_that_recovers_admits_clients_once_it_has_the_metadata_of_its_peers(is_locked):
    slow_catch_up = {"raft": {"append_bytes_max": 1024, "inflight_appends_max": 1}}
    with GatedCluster(5, partitions=1, settings=slow_catch_up) as cluster:
        if is_locked:
            cluster.change(*(AddRole(f"{number:064}") for number in range(50)))
            cluster.lock(*READ)
        wiped, dead, *_ = cluster.metadata_followers()
        cluster.kill(dead)  # the recovery needs the terms of all voters
        cluster.kill(wiped)
        cluster.wipe(wiped)
        cluster.inject(Weather(NetworkFaults(delay_us_min=50_000, delay_us_max=50_000)))
        cluster.start(wiped)
        for _ in range(60):
            cluster.sleep(0.05)
            assert not (is_locked and cluster.run(cluster[wiped].admits_read("", b"k")))
        assert cluster[wiped].node.replicas.metadata_group.replica_metadata.is_recovering
        assert cluster.run(cluster[wiped].admits_read("app" if is_locked else "", b"k"))


@pytest.mark.asyncio
async def test_real_nodes_with_a_bound_serve_until_they_lose_the_metadata_group(tmp_path):
    async with running_cluster(tmp_path, 2, auth=AuthConfig(stale_rights_ms_max=3_000)) as cluster:
        await until(lambda: all(each.is_ready() for each in cluster.runtimes.values()), "a node admits no client")
        await (await lock(cluster)).create_keyspace("notes", mode="multileader", partitions=1)
        user = await add_user(cluster, *may("rw", "notes"))
        url = f"kv://{cluster.config('n1').listen.client}/notes"
        async with kvstore.AsyncClient(url, user=user.name, password=PASSWORD) as db:
            await db.put("k", b"1")
            await cluster.stop("n2")
            await until(lambda: not cluster.one.is_ready("notes"), "the node still admits clients")
            # The deadline may pass between two attempts, or during one.
            with pytest.raises((NotReady, DeadlineExceeded), match="lacks the present users"):
                await db.get("k", timeout=0.5)
            await cluster.start("n2")
            assert await db.get("k", timeout=30) == b"1"
