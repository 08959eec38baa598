"""The metadata commands that found the cluster, describe its nodes and raise its format level.

Every node applies them through `apply_command`. The functions are pure: they return new metadata, whose `epoch` (its
version) is higher if anything has changed. The format level says which formats nodes may write; it rises once all nodes
can read them.
"""

import msgspec
from msgspec.structs import replace

from kvstore.core.ids import ClusterId, Incarnation, TimelineId
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.nodes import NodeInfo


class FormCluster(msgspec.Struct, frozen=True, tag="form"):
    """Form the cluster. The first leader of group 0 writes this."""

    cluster: ClusterId
    timeline: TimelineId
    nodes: tuple[NodeInfo, ...]


class SetNode(msgspec.Struct, frozen=True, tag="node"):
    """Add a node, or replace the description of the one with its name."""

    node: NodeInfo
    joined_as: Incarnation = Incarnation(0)
    """The incarnation of a node that has asked to join."""


class RaiseLevel(msgspec.Struct, frozen=True, tag="raise"):
    """Raise the format level of the cluster. There is no way back."""

    level: int


def formed(command: FormCluster) -> Metadata:
    return Metadata(epoch=1, cluster=command.cluster, timeline=command.timeline, nodes=command.nodes)


def with_node(state: Metadata, node: NodeInfo) -> Metadata:
    """Return the state with a new or changed node. The voters are recorded, so that a new node is not one."""
    nodes = {each.id: each for each in state.nodes} | {node.id: node}
    return replace(state, epoch=state.epoch + 1, nodes=tuple(nodes.values()), voters=state.ring().voters)


def with_level(state: Metadata, level: int) -> Metadata:
    if level <= state.level:
        return state
    return replace(state, epoch=state.epoch + 1, level=level)
