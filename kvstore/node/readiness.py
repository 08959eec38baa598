"""Which keyspaces a node can serve, with its own replicas or with other nodes that it reaches."""

from collections.abc import Collection
from typing import TYPE_CHECKING

from kvstore.core.ids import NodeId
from kvstore.node.liveness import Liveness
from kvstore.placement.keyspaces import Keyspace, Partition, majority_of

if TYPE_CHECKING:
    from kvstore.node.node import Node


def can_serve(node: "Node", keyspace: Keyspace) -> bool:
    """Whether every partition has as many replicas up as the keyspace needs for reads and writes.

    A node that is cut off from the majority cannot serve a keyspace in leader mode. It can still serve one in
    multileader mode, and a leaderless one with small enough quorums.
    """
    return not node.open_requests.stopping and all(
        _is_served(node, keyspace, partition) for partition in keyspace.partitions
    )


def reaches_majority(replicas: Collection[NodeId], liveness: Liveness) -> bool:
    """Whether more than half of these replicas are up; this node counts as up."""
    up = sum(replica == liveness.identity.me or liveness.is_up(replica) for replica in replicas)
    return up >= majority_of(len(replicas))


def _is_served(node: "Node", keyspace: Keyspace, partition: Partition) -> bool:
    settings, host = keyspace.settings, node.groups.raft_group(partition.carrier or partition.group)
    if host is not None:
        return host.raft.leader is not None
    up = sum(replica == node.me or node.liveness.is_up(replica) for replica in partition.replicas)
    if settings.mode == "leader":
        return reaches_majority(partition.replicas, node.liveness)
    if settings.sloppy:
        nodes = 1 + sum(peer.up for peer in node.liveness.peers.values())
        return up >= settings.r and nodes >= settings.w
    return up >= max(settings.r, settings.w)
