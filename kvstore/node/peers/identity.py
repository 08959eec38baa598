"""The ids of a node, and how one with an empty disk finds out whether it bootstraps a cluster or has lost its data.

A *boot* is the random id of one start of the process; that of the data directory is an `Incarnation`. A node is
*founded* once the manifest in its directory has the incarnations of the members. `Liveness` calls `next_manifest` with
the latest heartbeats of the peers.

A node with an empty disk holds no replica until it knows why its disk is empty. Every heartbeat says whether its sender
has been founded, and has the incarnation of the receiver that is recorded on the sender's disk:

* No node has been founded, heartbeats of all founders have arrived, and this node has an operator's permit
  (`server/storage/bootstrap_permit.py`): this is the founding. The node records all incarnations and takes part.
* A founded peer has recorded this incarnation: the node was founded with it. It takes part, so one permit is enough.
* A founded peer has recorded another incarnation: the node had a disk, acknowledged writes and votes on it, and lost
  it. It is *wiped*: every replica starts as RECOVERING (see `replication/raft/recovery.py`), and votes only after that.
* A founded peer has recorded no incarnation: it was founded because another node knew it, or was wiped itself. The
  heartbeat of that other node decides. If all peers are founded and none has recorded an incarnation, the node is taken
  for wiped, which is the safe assumption.

So the first start of a cluster needs all its nodes; afterwards none of them is special. A founded node records a new
incarnation of a peer only when that peer reports that it is founded with it: then its own disk has recorded that it was
wiped. Once the members have changed, the member list decides instead (`members/member_tracker.py`).

If all nodes start with empty disks, they wait. With another permit they found a second cluster with the same id.
Heartbeats have a random id of the cluster's history, its timeline. That differs, so the new nodes and those with the
first disks ignore each other.
"""

from collections.abc import Mapping
from typing import Final

from kvstore.core.ids import Incarnation, NodeId
from kvstore.node.step.effects import ClusterFormation, NodeHeartbeat
from kvstore.partitioning.member_list import MemberList

LOST_INCARNATION: Final = 0
"""What a wiped node records as the incarnation with which it first belonged to the cluster."""
WAITING_WITHOUT_PERMIT: Final = (
    "this node has no data, and waits for the other nodes of its cluster. If its volume is not mounted, mount it and "
    "restart the node. If the cluster is new, or no node has a disk left, run `kvstore node bootstrap --config FILE`, "
    "or give --bootstrap to `node install` or `cluster install`"
)


class Identity:
    """Identity of this node, and the members at the founding as recorded on its disk (empty: not founded yet)."""

    __slots__ = ("boot", "founded", "incarnation", "may_found", "me", "member_list", "members", "place")

    def __init__(
        self,
        me: NodeId,
        incarnation: Incarnation,
        boot: int,
        members: dict[str, int],
        place: str = "",
        member_list: MemberList | None = None,
        *,
        may_found: bool = False,
    ) -> None:
        self.may_found = may_found
        """Whether the disk has the permit to found a cluster."""
        self.member_list = member_list
        self.me = me
        self.incarnation = incarnation
        self.boot = boot
        self.set_members(dict(members))
        self.place = place
        """Where the disk is; a copy of the disk is at another place."""

    def set_members(self, members: dict[str, int]) -> None:
        self.members = members
        self.founded = bool(members)

    def adopt(self, listed: MemberList) -> None:
        """Take a newer member list. It founds an empty disk, as a wiped one unless the node has joined with it."""
        own = listed.get(self.me)
        assert own is not None, "nodes stay in the list"
        self.member_list = listed
        if not self.founded:
            is_new = own.joined_as == self.incarnation
            self.set_members({self.me: self.incarnation if is_new else LOST_INCARNATION})

    def has_recorded(self, peer: NodeId, incarnation: Incarnation) -> bool:
        return self.members.get(peer) == incarnation

    @property
    def members_epoch(self) -> int:
        return 0 if self.member_list is None else self.member_list.epoch

    @property
    def wiped(self) -> bool:
        """Whether the cluster was founded with another incarnation of this node: its disk was lost since."""
        return self.founded and self.members[self.me] != self.incarnation


def next_manifest(
    identity: Identity, heartbeats: Mapping[NodeId, NodeHeartbeat], peer_count: int
) -> ClusterFormation | None:
    """Update the members of `identity` by the rules above. Return the new manifest; None if it stays the same."""
    if identity.founded:
        return _updated_members(identity, heartbeats)
    if any(heartbeat.members_epoch for heartbeat in heartbeats.values()):
        return None  # `cluster.nodes` may not have the founders any more
    known: dict[str, int] = {peer: heartbeat.incarnation for peer, heartbeat in heartbeats.items()}
    founded = [heartbeat for heartbeat in heartbeats.values() if heartbeat.formed]
    if any(heartbeat.recorded == identity.incarnation for heartbeat in founded):
        return _record(identity, {**known, identity.me: identity.incarnation})
    if any(heartbeat.recorded for heartbeat in founded) or len(founded) == peer_count:
        return _record(identity, {**known, identity.me: LOST_INCARNATION})
    if identity.may_found and not founded and len(known) == peer_count:
        return _record(identity, {**known, identity.me: identity.incarnation})
    return None


def _updated_members(identity: Identity, heartbeats: Mapping[NodeId, NodeHeartbeat]) -> ClusterFormation | None:
    """Record peers that were founded with another incarnation than the recorded one."""
    members = identity.members
    new: dict[str, int] = {}
    for peer, heartbeat in heartbeats.items():
        if heartbeat.formed and members.get(peer) != heartbeat.incarnation:
            new[peer] = heartbeat.incarnation
    return _record(identity, {**members, **new}) if new else None


def _record(identity: Identity, members: dict[str, int]) -> ClusterFormation:
    identity.set_members(members)
    return ClusterFormation(members, identity.member_list)
