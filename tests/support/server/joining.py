"""Adds nodes to a cluster that runs in the test's process."""

from dataclasses import replace

from kvstore.local.ports import free_ports
from kvstore.server.peers.joining import join_cluster
from tests.support.server.real_nodes import config_of, members_on, until


def new_node(cluster, name, ports=None):
    line = replace(members_on(ports or free_ports(3))[0], id=name)
    config = config_of(line, (line,), cluster.folder / name)
    return replace(config, cluster=replace(config.cluster, join=(cluster.members[0].client,)))


async def joined(cluster, config):
    runtime = await cluster.start(config.node.id, config)
    await join_cluster(runtime)
    await until(lambda: runtime.node.is_ready, "the node has not joined")
    return runtime
