"""The metadata commands that record planned changes of the cluster, and remove Raft groups that are left empty.

Every node applies them through `apply_command`. The functions are pure: they return new metadata, whose `epoch` (its
version) is higher if anything has changed.

See `metadata/plan_state.py` for the plan, and `planning/spreading.py` for trials. The `size` of a shared group is the
number of its partitions.
"""

import msgspec
from msgspec.structs import replace

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import KeyspaceId, RaftGroupId
from kvstore.node.metadata.plan_state import PlanState
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.alteration import altered
from kvstore.partitioning.nodes import NodeInfo
from kvstore.partitioning.replica_change import change_of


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

    group: RaftGroupId


def with_plan(state: Metadata, command: SetPlan) -> Metadata:
    """Return the state with the plan and the numbers of replicas. A trial ends, because its groups may change."""
    table = state.keyspaces
    for number, count in command.replicas.items():
        if (keyspace := table.by_id(number)) is not None and keyspace.settings.replicas != count:
            table = table.with_keyspace(altered(keyspace, replace(keyspace.settings, replicas=count)))
    trial = None if command.plan.activity else state.trial
    plan = replace(command.plan, emptied=state.plan.emptied)  # only a recovery changes that
    return replace(state, epoch=state.epoch + 1, plan=plan, keyspaces=table, trial=trial)


def without_group(state: Metadata, group: RaftGroupId) -> Metadata:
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
        changes=tuple(each for each in state.changes if each.replica_set_id != group),
        lineages={replica_set_id: each for replica_set_id, each in state.lineages.items() if replica_set_id != group},
    )


def lost_empty_groups(state: Metadata) -> list[RaftGroupId]:
    """Return the empty shared groups whose change cannot end, because the majority of their replicas is dead."""
    dead = {node.id for node in state.nodes if not node.is_member}
    lost = {
        each.replica_set_id for each in state.changes if 2 * len(dead.intersection(each.before)) >= len(each.before)
    }
    return [group.id for group in state.groups if group.id in lost and not group.size]
