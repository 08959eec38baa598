"""Member list: the part of the metadata that a node needs before it has the metadata, to find and accept its peers.

A cluster has none until a node joins, is removed or moves to another peer address; until then `cluster.nodes` of the
configuration has the peers. Each node keeps the newest list that it knows in its manifest (`member_tracker.py`).

The nodes from before the first list count as founders. `core/ids.py` explains incarnations and timelines.
"""

import msgspec

from kvstore.core.ids import Incarnation, NodeId, TimelineId
from kvstore.partitioning.ring import Ring


class ListedNode(msgspec.Struct, frozen=True, omit_defaults=True):
    """A present or former member. Defaults are omitted, so that a new field keeps the checksums of manifests."""

    id: NodeId
    peer_address: str
    is_founder: bool = False
    joined_as: Incarnation = Incarnation(0)
    """The incarnation with which it joined. Another one has lost what this one stored."""
    is_removed: bool = False


class MemberList(msgspec.Struct, frozen=True, omit_defaults=True):
    """All nodes that the cluster ever had. A list is made from committed metadata, so the higher epoch is right."""

    epoch: int
    timeline: TimelineId
    """The timeline of the cluster's first list. It distinguishes clusters with the same id."""
    nodes: tuple[ListedNode, ...]

    def get(self, name: str) -> ListedNode | None:
        return next((node for node in self.nodes if node.id == name), None)

    def peers_of(self, me: str) -> dict[NodeId, str]:
        """Return the other members with their peer addresses."""
        return {node.id: node.peer_address for node in self.nodes if node.id != me and not node.is_removed}

    @property
    def removed(self) -> frozenset[NodeId]:
        return frozenset(node.id for node in self.nodes if node.is_removed)

    @property
    def founders(self) -> tuple[NodeId, ...]:
        return tuple(node.id for node in self.nodes if node.is_founder)


def updated_list(present: MemberList | None, before: Ring, after: Ring, joined_as: Incarnation) -> MemberList | None:
    """Return the list after a change of the nodes. `joined_as` is the incarnation of a node that has asked to join."""
    founders = tuple(ListedNode(node.id, node.peer_address, is_founder=True) for node in before.nodes.values())
    listed = founders if present is None else present.nodes
    known = {node.id: node for node in listed}
    nodes = tuple(
        msgspec.structs.replace(
            known.get(node.id) or ListedNode(node.id, "", joined_as=joined_as),
            peer_address=node.peer_address,
            is_removed=not node.is_member,
        )
        for node in after.nodes.values()
    )
    if nodes == listed and not joined_as:
        return present
    return MemberList(after.epoch, after.timeline if present is None else present.timeline, nodes)
