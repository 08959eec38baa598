"""Keeps the peers of a node equal to the members of the cluster, from its join to its removal.

The metadata has the member list (`placement/member_list.py`). A node that was down may not know the leader of group 0
any more, and would refuse its frames. So heartbeats have the epoch of the sender's list, and from time to time the list
itself, if the receiver is down or has an older one. The receiver adopts it, even from a node that it does not know.

Frames of nodes that are no peers are refused. Their heartbeats are answered with the list, from which a removed node
finds out that it must end.

A node with an empty disk opens its replicas when it has a list. It is new if the list has its incarnation. Otherwise it
had another disk before, and its replicas recover (`liveness.py`).
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from kvstore.core import format_levels
from kvstore.core.ids import METADATA_GROUP, Incarnation, Millis, NodeId, TimelineId, has_same_origin
from kvstore.core.log_entries import GROUPS_LEVEL
from kvstore.node.config import NodeConfig
from kvstore.node.effects import NODE_LEVEL, ClusterFormation, NodeHeartbeat
from kvstore.node.members.address_book import AddressBook
from kvstore.node.members.liveness import Identity, Liveness
from kvstore.node.metadata.joining import on_address_report, with_location
from kvstore.node.replicas.replica_factory import description_of, founders_of
from kvstore.node.requests.cluster_requests import AddressReport, JoinRequest
from kvstore.node.step_output import StepOutput
from kvstore.placement.member_list import MemberList
from kvstore.storage.engine import Engine
from kvstore.storage.group_metadata import load_metadata

if TYPE_CHECKING:
    from kvstore.node.node import Node

REPEAT_MS = 500
"""Interval at which the list is sent to peers that may lack it, and new addresses are reported."""


def create_liveness(config: NodeConfig, identity: Identity, engine: Engine) -> Liveness:
    """Return the peers of a node at its start. A node that has to join has none. Raises Corruption."""
    listed = identity.member_list
    # The manifest of a cluster with one node has no founding.
    must_join = bool(config.cluster.join) and not identity.founded and load_metadata(engine, METADATA_GROUP) is None
    peers = () if must_join or listed is not None else tuple(NodeId(member.id) for member in config.peers)
    raft = config.raft
    liveness = Liveness(
        identity,
        peers,
        raft.heartbeat_ms,
        raft.election_timeout_ms_max,
        must_join=must_join,
        clock_ahead_ms_max=config.limits.clock_ahead_ms_max,
    )
    if listed is not None:
        liveness.follow(listed)
    return liveness


class MemberTracker:
    """Adopts and distributes the member list. `open_replicas` is called when a list founds the node."""

    def __init__(self, node: "Node", open_replicas: Callable[[StepOutput], None]) -> None:
        self._node, self._identity, self._liveness = node, node.identity, node.liveness
        self._open_replicas = open_replicas
        self._repeat_at = Millis(0)
        self.addresses = AddressBook(founders_of(node.config), node.liveness)

    @property
    def must_ask(self) -> bool:
        """Whether the node is configured to join a cluster, and has no proof that it is a member of that one."""
        return bool(self._node.config.cluster.join) and self._identity.member_list is None

    def join_request(self) -> JoinRequest | None:
        """Return the request for a member at `cluster.join`; None while a founded node does not know its timeline."""
        node = self._node
        timeline = node.replicas.metadata.timeline
        if self._identity.founded and not timeline:
            return None
        return JoinRequest(
            node.config.cluster.id,
            description_of(node.config),
            self._identity.incarnation,
            timeline,
            format_levels.NEWEST_LEVEL,
            [str(each.function) for each in node.functions],
        )

    def follow_metadata(self, out: StepOutput) -> None:
        listed = self._node.replicas.metadata.member_list
        if listed is not None and listed.epoch > self._identity.members_epoch:
            self._adopt(out, listed)

    def send_heartbeats(self, out: StepOutput) -> None:
        """Send a heartbeat to each peer, and what is repeated until it has arrived."""
        listed, liveness = self._identity.member_list, self._liveness
        is_due, liveness.timeline = out.now.monotonic >= self._repeat_at, self._timeline
        for name, peer in liveness.peers.items():
            heartbeat = liveness.heartbeat_for(name, out.now)
            if is_due and listed is not None and (not peer.up or peer.members_epoch < listed.epoch):
                heartbeat = msgspec.structs.replace(heartbeat, member_list=listed)
            out.send(NODE_LEVEL, name, heartbeat)
        if is_due:
            self._repeat_at = Millis(out.now.monotonic + REPEAT_MS)
            self._end_if_removed(out)
            self._report_addresses(out)

    def on_heartbeat(self, out: StepOutput, sender: NodeId, heartbeat: NodeHeartbeat) -> None:
        """Take the list of a heartbeat. Answer a node that is no peer, if its list is older."""
        identity = self._identity
        if heartbeat.member_list is not None:
            self.on_member_list(out, sender, heartbeat.member_list)
        if heartbeat.members_epoch < identity.members_epoch and sender not in self._liveness.peers:
            answer = NodeHeartbeat(
                identity.incarnation,
                identity.boot,
                out.now.wall,
                identity.founded,
                Incarnation(0),
                members_epoch=identity.members_epoch,
                member_list=identity.member_list,
            )
            out.send(NODE_LEVEL, sender, answer)

    def refuses(self, sender: NodeId, heartbeat: NodeHeartbeat) -> bool:
        """Return whether a peer is of another cluster with the same id. Its frames are ignored from then on."""
        if not heartbeat.timeline or not self._is_foreign(heartbeat.timeline):
            return False
        self._liveness.peers[sender].foreign_incarnation = heartbeat.incarnation
        self._node.refused_peers[sender] = (
            f"{sender} belongs to another cluster with the id {self._node.config.cluster.id!r}: one of the two was "
            "founded on empty data directories. Start all nodes on the directories of one cluster"
        )
        return True

    def on_member_list(self, out: StepOutput, sender: NodeId | None, listed: MemberList) -> None:
        """Handle the list of another node. `sender` is None for the answer to a `JoinRequest`."""
        identity, timeline = self._identity, self._timeline
        if self._is_foreign(listed.timeline):
            self._on_foreign_list(out, sender)
        elif listed.epoch <= identity.members_epoch:
            return
        elif listed.get(identity.me) is None:
            out.effects.failure = (
                f"{identity.me} is no member of this cluster, and nodes are not added by editing cluster.nodes: "
                "start it with an empty data directory and --join HOST:PORT"
            )
        # Without a timeline, a node that took part in a founding may be in another cluster than an unknown sender.
        elif timeline or not identity.founded or identity.wiped or sender in self._liveness.peers:
            self._adopt(out, listed)

    @property
    def _timeline(self) -> TimelineId:
        listed = self._identity.member_list
        return self._node.replicas.metadata.timeline if listed is None else listed.timeline

    def _is_foreign(self, timeline: TimelineId) -> bool:
        """Return whether a timeline is of another founding. False as long as this node has none."""
        own = self._timeline
        return bool(own) and not has_same_origin(own, timeline)

    def _on_foreign_list(self, out: StepOutput, sender: NodeId | None) -> None:
        me, cluster = self._identity.me, self._node.config.cluster.id
        problem = (
            f"{sender} belongs to another cluster with the id {cluster!r}, which has a node {me} at this address. If "
            f"{me} has lost its disk and founded a new cluster, start it with an empty data directory and --join "
            "HOST:PORT"
        )
        if not self._liveness.peers and self._identity.member_list is None:
            out.effects.failure = problem
        elif sender is not None:
            self._node.refused_peers[sender] = problem

    def _adopt(self, out: StepOutput, listed: MemberList) -> None:
        """Take a newer list. The manifest has it before any other effect of this step is carried out."""
        node, identity, own = self._node, self._identity, listed.get(self._identity.me)
        assert own is not None, "nodes stay in the list"
        was_founded, identity.member_list = identity.founded, listed
        if not was_founded:
            is_new = own.joined_as == identity.incarnation
            identity.set_members({identity.me: identity.incarnation if is_new else 0})
        if was_founded or not own.is_removed:
            out.effects.founding = ClusterFormation(identity.members, listed)
        self._end_if_removed(out)
        for peer in self._liveness.follow(listed):
            node.replicas.on_peer_down(out, peer)
            node.forwards.fail_requests_to(out, peer)
        node.refused_peers.clear()
        if not was_founded:
            self._open_replicas(out)

    def _end_if_removed(self, out: StepOutput) -> None:
        listed, me = self._identity.member_list, self._identity.me
        if listed is not None and me in listed.removed:
            out.effects.removal = (
                f"{me} was removed from cluster {self._node.config.cluster.id!r}, which does not use its data any "
                "more. To use this machine again, join with another node.id and an empty data directory"
            )

    def _report_addresses(self, out: StepOutput) -> None:
        """Report the addresses of this node if they are new, after those of peers that moved with it and are down."""
        node = self._node
        ring = node.ring
        if ring is None or node.me not in ring.nodes or node.config.is_embedded or ring.level < GROUPS_LEVEL:
            return
        own = with_location(ring.nodes[node.me], description_of(node.config))
        moved = [each for each in (*self.addresses.corrections(ring), own) if each != ring.nodes[each.id]]
        if not moved:
            return
        report = AddressReport(moved[0])
        group = node.replicas.metadata_group
        if group.raft.is_leader:
            node.replicas.touch(METADATA_GROUP)
            on_address_report(out, group, report)
        elif group.raft.leader is not None:
            node.forwards.notify(out, report, group.raft.leader)
