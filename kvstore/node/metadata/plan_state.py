"""What the metadata keeps of planned changes (`placement/cluster_plan.py`), and the commands that change it.

It has the goal, not the moves: each leader of group 0 plans these from the ring (`plan_executor.py`).
"""

from enum import IntEnum
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import GroupId, KeyspaceId, NodeId
from kvstore.placement.alteration import altered
from kvstore.placement.cluster_plan import SetReplicas, SetWeight, StagedChange
from kvstore.placement.nodes import NodeInfo
from kvstore.placement.replica_change import change_of

if TYPE_CHECKING:
    from kvstore.node.metadata.state import Metadata


class Activity(IntEnum):
    """Which moves the leader of group 0 makes. Each includes those before it."""

    NONE = 0
    REPAIR = 1
    """Those that empty departing nodes, or change a number of replicas."""
    BALANCE = 2


class Resize(msgspec.Struct, frozen=True, array_like=True):
    """A change of a keyspace's number of replicas. Its settings have the larger number until all moves have ended."""

    before: int
    after: int


class PlanState(msgspec.Struct, frozen=True, omit_defaults=True):
    """The staged and the committed changes."""

    version: int = 1
    staged: tuple[StagedChange, ...] = ()
    committed: tuple[StagedChange, ...] = ()
    activity: Activity = Activity.NONE
    resizes: dict[KeyspaceId, Resize] = {}
    former_weights: tuple[SetWeight, ...] = ()
    """What a cancellation restores."""
    newcomers: tuple[NodeId, ...] = ()
    """Nodes that have joined, and are still to get their share."""
    is_paused: bool = False
    is_balancing: bool = True

    def with_staged(self, staged: tuple[StagedChange, ...]) -> "PlanState":
        return self if staged == self.staged else replace(self, staged=staged, version=self.version + 1)

    def without_keyspace(self, name: str) -> "PlanState":
        """Return the state without the staged change of a dropped keyspace, which a new one could inherit."""
        others = (each for each in self.staged if not (isinstance(each, SetReplicas) and each.keyspace == name))
        return self.with_staged(tuple(others))


class SetPlan(msgspec.Struct, frozen=True, tag="plan"):
    """Replace the state of the plan, together with what follows from it."""

    plan: PlanState
    nodes: tuple[NodeInfo, ...] = ()
    """Nodes whose description changes."""
    replicas: dict[KeyspaceId, int] = {}
    """New numbers of replicas in the settings of keyspaces."""
    cancelled: tuple[int, ...] = ()
    """Changes of replicas to cancel."""


class DropGroup(msgspec.Struct, frozen=True, tag="drop group"):
    """Remove a shared group that carries no partition."""

    group: GroupId


def with_plan(state: "Metadata", command: SetPlan) -> "Metadata":
    """Return the state with the plan and the numbers of replicas. A trial ends, because its groups may change."""
    table = state.keyspaces
    for number, count in command.replicas.items():
        if (keyspace := table.by_id(number)) is not None and keyspace.settings.replicas != count:
            table = table.with_keyspace(altered(keyspace, replace(keyspace.settings, replicas=count)))
    trial = None if command.plan.activity else state.trial
    return replace(state, epoch=state.epoch + 1, plan=command.plan, keyspaces=table, trial=trial)


def without_group(state: "Metadata", group: GroupId) -> "Metadata":
    """Return the state without an empty shared group. Raises InvalidRequest if the group is in use."""
    hand_over = state.hand_over
    is_empty = any(each.id == group and not each.size for each in state.groups)
    is_moving = change_of(state.changes, group) is not None and group not in lost_empty_groups(state)
    if not is_empty or is_moving or (hand_over and group in (hand_over.source, hand_over.target)):
        raise InvalidRequest(f"group {group} is in use")
    return replace(
        state,
        epoch=state.epoch + 1,
        groups=tuple(each for each in state.groups if each.id != group),
        changes=tuple(each for each in state.changes if each.group != group),
        lineages={number: each for number, each in state.lineages.items() if number != group},
    )


def lost_empty_groups(state: "Metadata") -> list[GroupId]:
    """Return the empty shared groups whose change cannot end, because the majority of their replicas is dead."""
    dead = {node.id for node in state.nodes if not node.is_member}
    lost = {each.group for each in state.changes if 2 * len(dead.intersection(each.before)) >= len(each.before)}
    return [group.id for group in state.groups if group.id in lost and not group.size]
