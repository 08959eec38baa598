"""Applies the zones and distances of the nodes to this node's replicas, at each heartbeat.

Quorum reads get the distance of each peer, so that they query the nearest replicas.

Raft groups get the running nodes of the *leader zone* (`raft.leader_zone`), and prefer one of them to the leader that
the ring names. Only the target of leader transfers and the election timeouts change: any voter can still be elected.
The ring stays as it is, so the setting needs no format level and moves no data. It is in force only while all running
nodes announce the same zone. Otherwise two nodes would pass a leadership back and forth.
"""

from collections.abc import Mapping

from kvstore.core.ids import NodeId
from kvstore.node.members.liveness import Liveness
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step_output import StepOutput
from kvstore.placement.nodes import NodeInfo


class Zones:
    """`zone` is that of this node."""

    def __init__(self, zone: str, liveness: Liveness, replicas: Replicas) -> None:
        self._zone = zone
        self._liveness = liveness
        self._replicas = replicas

    def on_heartbeat(self, out: StepOutput) -> None:
        ring = self._replicas.ring
        if ring is None:
            return
        self._replicas.hedging.set_distances(
            {name: peer.round_trip.ms for name, peer in self._liveness.peers.items() if peer.round_trip.ms},
            neighbours={name for name, node in ring.nodes.items() if node.zone == self._zone},
        )
        # This is the node's own setting. While a peer has another one, the agreed zone is empty, and `_favour` must
        # still run to withdraw the preference.
        if self._liveness.leader_zone:
            self._favour(out, self._running_in_leader_zone(ring.nodes))

    def _running_in_leader_zone(self, nodes: Mapping[NodeId, NodeInfo]) -> frozenset[NodeId]:
        liveness = self._liveness
        zone = liveness.agreed_leader_zone()
        running = [name for name in nodes if name == liveness.identity.me or liveness.is_up(name)]
        return frozenset(name for name in running if zone and nodes[name].zone == zone)

    def _favour(self, out: StepOutput, favoured: frozenset[NodeId]) -> None:
        for group in list(self._replicas.raft_groups()):
            if favoured != group.favoured_to_lead:
                # The new preference may step the group, and the node completes a step only for touched replicas.
                self._replicas.touch(group.group)
                group.favour_as_leaders(out, favoured)
