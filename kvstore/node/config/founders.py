"""Reads the *founders*, the nodes with which a cluster first starts, from `cluster.nodes` of a configuration.

They are the first voters of the metadata group. Later members join at run time and are not taken from the file, so a
node checks at its start that the list was not edited instead.
"""

from collections.abc import Iterable

from kvstore.core.errors import ConfigError
from kvstore.core.ids import NodeId
from kvstore.node.config import NodeConfig
from kvstore.partitioning.nodes import NodeInfo


def check_founders(config: NodeConfig, founders: Iterable[str], *, must_be_all: bool = False) -> None:
    """Check that the listed nodes are those that founded the cluster: they vote on its metadata, and another list would
    have another majority.

    Without `must_be_all` some founders may be unknown yet. Raises ConfigError.
    """
    known = set(founders)
    listed = {member.id for member in config.cluster.nodes} or {config.node.id}
    if not known <= listed or (must_be_all and known != listed):
        raise ConfigError(
            f"cluster.nodes: expected the nodes that founded the cluster ({', '.join(sorted(known))}), "
            f"got {', '.join(sorted(listed))}: nodes cannot be added or removed by editing the list"
        )


def founders_of(config: NodeConfig) -> tuple[NodeInfo, ...]:
    """Return the first members for the metadata. An embedded node is the only one and has no addresses."""
    if not config.cluster.nodes:
        return (NodeInfo(NodeId(config.node.id), config.node.zone),)
    return tuple(
        NodeInfo(NodeId(member.id), member.zone, member.client, member.http, member.peer, machine=member.machine)
        for member in config.cluster.nodes
    )


def description_of(config: NodeConfig) -> NodeInfo:
    """Return this node as its configuration describes it."""
    return next(node for node in founders_of(config) if node.id == config.node.id)
