"""Draws changes of members, for simulated and real clusters. They run beside all other faults.

The cluster may refuse any of them, or never get it. Only the replacement of a lost machine is repeated until it counts.
"""

from collections.abc import Collection, Mapping, Sequence
from random import Random
from typing import Final, NamedTuple

from chaos.nemesis.moves import TOLERANT_REPLICAS
from kvstore.core.ids import NodeId
from kvstore.faults import AddNode, Drain, Fault, LoseNode, RemoveNode, ReplaceNode, Undrain
from kvstore.partitioning.nodes import MembershipState

SPARE_NODES_MAX: Final = 2
"""How far a cluster grows beyond its smallest size."""
WEIGHTS: Final = {"join": 3, "leave": 3, "lose": 2, "drain": 2}


class Members(NamedTuple):
    """The members of a cluster when a change is drawn."""

    states: Mapping[NodeId, MembershipState]
    drained: Collection[NodeId]
    machines: Sequence[NodeId]
    """All machines so far, in the order of their first start. Some may not have joined yet."""
    lost: Collection[NodeId]
    """Machines that never start again."""

    def in_state(self, *states: MembershipState) -> list[NodeId]:
        """Return the machines in these states. One that has not joined yet counts as joining."""
        return [node for node in self.machines if self.states.get(node, MembershipState.JOINING) in states]

    @property
    def unreplaced(self) -> list[NodeId]:
        """The lost machines whose replicas are not all on other nodes yet."""
        return [node for node in self.lost if self.states.get(node) is not MembershipState.GONE]


def pending_replacement(members: Members) -> ReplaceNode | None:
    """Return the replacement of a lost machine that is not declared dead yet. The newest machine is its successor."""
    lost = [node for node in members.unreplaced if members.states.get(node) is not MembershipState.DEAD]
    return ReplaceNode(lost[0], members.machines[-1]) if lost else None


def draw_member_fault(rng: Random, members: Members, nodes_min: int) -> Fault | None:
    """Return the next change; None if the drawn one is not possible now.

    `nodes_min` is the smallest size of the cluster. It is below three if partitions have fewer replicas: then no
    machine is lost.

    The caller must check that a machine may lose its disk before it injects a `LoseNode`.
    """
    if (replacement := pending_replacement(members)) is not None:
        return replacement
    serving = members.in_state(MembershipState.UP)
    is_changing = bool(members.in_state(MembershipState.JOINING, MembershipState.LEAVING, MembershipState.DEAD))
    new = NodeId(f"n{len(members.machines) + 1}")
    match rng.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]:
        case "join" if len(serving + members.in_state(MembershipState.JOINING)) < nodes_min + SPARE_NODES_MAX:
            return AddNode(new)
        case "leave" if len(serving) > nodes_min:
            return RemoveNode(rng.choice(serving))
        case "lose" if nodes_min >= TOLERANT_REPLICAS and not is_changing:
            return LoseNode(rng.choice(serving), new)
        case "drain" if serving:
            drained = [node for node in serving if node in members.drained]
            return Undrain(drained[0]) if drained else Drain(rng.choice(serving))
    return None
