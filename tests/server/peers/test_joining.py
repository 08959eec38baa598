"""Joining, moving and removal over real sockets, and one command that runs several nodes."""

import asyncio
import signal
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import ConfigError, NotReady
from kvstore.core.ids import METADATA_GROUP
from kvstore.local.cluster import environment
from kvstore.local.ports import free_ports, is_free
from kvstore.node.metadata.commands.cluster import SetNode
from kvstore.node.metadata.plan_coordinator import PlanCoordinator
from kvstore.partitioning.nodes import MembershipState
from kvstore.server import REMOVED
from kvstore.server.peers import joining
from kvstore.server.peers.joining import join_cluster
from kvstore.server.process.shared_machine import configs_on_machine
from kvstore.server.storage.data_directory import make_unused
from tests.support.server.joining import joined, new_node
from tests.support.server.real_nodes import TIMEOUT_S, config_of, members_on, running_cluster, until


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    """One node, which stays the only voter and keeps all replicas."""
    monkeypatch.setattr(PlanCoordinator, "on_heartbeat", lambda *arguments: False)
    async with running_cluster(tmp_path, 1) as cluster:
        yield cluster


async def remove(cluster, name):
    node = cluster.one.node

    def propose(out):
        if node.replicas.metadata_group.can_propose:
            del node.member_tracker.follow_metadata
            removed = msgspec.structs.replace(node.ring.nodes[name], standing=MembershipState.DEAD)
            node.replicas.touch(METADATA_GROUP).propose(out, 0, SetNode(removed))

    node.member_tracker.follow_metadata = propose
    await until(lambda: name not in node.liveness.peers, "the node is still a peer")


async def test_peers_and_clients_follow_a_node_to_other_ports_until_it_is_removed(cluster):
    await joined(cluster, new_node(cluster, "n2"))
    async with AsyncClient(f"kv://{cluster.members[0].client}") as client:
        await cluster.stop("n2")
        moved = new_node(cluster, "n2")
        await joined(cluster, moved)
        nodes = client._runtime.cluster_map
        await client.put("key", b"value")
        await until(lambda: nodes.nodes["n2"].client_address == moved.listen.client, "the client has the old address")
        await cluster.stop("n2")
        await remove(cluster, "n2")
        await until(lambda: list(nodes.nodes) == ["n1"], "the client knows the removed node")
        pool = client._runtime.pool
        assert pool._first_usable([pool._connection_at(moved.listen.client)]) is None
    returned = await cluster.start("n2", moved)
    assert "n2 was removed from cluster 'stage'" in await asyncio.wait_for(returned.ended, TIMEOUT_S)
    assert returned.is_removed


async def test_a_node_that_was_stopped_after_it_was_recorded_joins_with_an_empty_directory(cluster):
    config = new_node(cluster, "n2")
    runtime = await cluster.start("n2", config)
    request = runtime.node.member_tracker.join_request()
    while "n2" not in cluster.one.node.ring.nodes:
        with suppress(NotReady):
            await joining._join_at(runtime, cluster.members[0].client, request)
    assert not runtime.identity.founded
    await cluster.stop("n2")
    make_unused(Path(config.node.data))
    await joined(cluster, config)
    await until(lambda: cluster.one.node.liveness.is_up("n2"), "the node is not admitted")


async def test_a_directory_that_founded_a_cluster_of_its_own_is_refused(cluster):
    config = new_node(cluster, "n2")
    await joined(cluster, replace(config, cluster=replace(config.cluster, join=())))
    await cluster.stop("n2")
    runtime = await cluster.start("n2", config)
    await join_cluster(runtime)
    assert "join with an empty directory" in runtime.ended.result()
    assert list(cluster.one.node.ring.nodes) == ["n1"]


async def test_an_address_without_a_client_port_is_refused(cluster, monkeypatch):
    monkeypatch.setattr(joining, "UNREACHABLE_S_MAX", 0.0)
    config = new_node(cluster, "n2")
    runtime = await cluster.start("n2", replace(config, cluster=replace(config.cluster, join=(config.listen.http,))))
    await join_cluster(runtime)
    assert f"no node answers at {config.listen.http}" in runtime.ended.result()


def test_further_nodes_of_a_machine_take_the_next_ports(tmp_path):
    members = members_on([7401, 7601, 7501])
    config = config_of(members[0], members, tmp_path / "data")
    first, _, third = configs_on_machine(replace(config, listen=replace(config.listen, redis="127.0.0.1:7301")), 3)
    assert third.listen.redis == "127.0.0.1:7303"
    assert [line.peer[-4:] for line in third.cluster.nodes] == ["7601", "7602", "7603"]
    line = third.cluster.member("n1-3")
    assert (line.id, line.peer, third.listen.client) == ("n1-3", "127.0.0.1:7603", "127.0.0.1:7403")
    assert (third.node.data, third.cluster.join) == (f"{tmp_path}/data-3", ("127.0.0.1:7401",))
    assert line.machine == first.cluster.nodes[0].machine == "n1" and not first.cluster.join
    members = members_on([7401, 7403, 7501])
    with pytest.raises(ConfigError, match="port 7403 has another use: choose ports that are at least 3 apart"):
        configs_on_machine(config_of(members[0], members, tmp_path), 3)


async def test_one_command_joins_with_two_nodes_after_a_refusal(cluster):
    ports = [port for port in free_ports(100) if port % 2 == 0 and is_free(port + 1)][:3]
    client, peer, http = (f"127.0.0.1:{port}" for port in ports)
    file = cluster.folder / "m.toml"

    async def run(cluster_id, *options):
        line = f'{{id = "m", client = "{client}", peer = "{peer}", http = "{http}"}}'
        file.write_text(f'[node]\nid = "m"\ndata = "m"\n[cluster]\nid = "{cluster_id}"\nnodes = [{line}]\n')
        command = ["-m", "kvstore", "node", "run", "--config", file, "--join", cluster.members[0].client, *options]
        process = await asyncio.create_subprocess_exec(
            sys.executable, *command, stderr=asyncio.subprocess.PIPE, env=environment()
        )
        processes.append(process)
        return process

    async def end_of(process):
        _, log = await asyncio.wait_for(process.communicate(), TIMEOUT_S)
        return process.returncode, log.decode()

    processes = []
    try:
        status, log = await end_of(await run("other"))
        assert status == 1 and "belongs to cluster 'stage', this node to 'other'" in log
        status, log = await end_of(await run("other", "--nodes", "2"))
        assert status == 1 and "ended with status 1; the other nodes are stopped" in log
        process, node = await run("stage", "--nodes", "2"), cluster.one.node
        await until(lambda: node.liveness.is_up("m") and node.liveness.is_up("m-2"), "the nodes have not joined")
        assert [node.ring.nodes[name].machine for name in ("m", "m-2")] == ["m", "m"]
        await remove(cluster, "m-2")
        await remove(cluster, "m")
        status, log = await end_of(process)
        assert status == REMOVED and "m-2 was removed from cluster 'stage'" in log
    finally:
        for process in processes:
            if process.returncode is None:
                process.send_signal(signal.SIGTERM)
                await end_of(process)
