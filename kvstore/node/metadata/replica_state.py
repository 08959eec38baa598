"""The commands of group 0 that begin, advance and cancel changes of replicas (`placement/replica_change.py`)."""

from typing import TYPE_CHECKING

import msgspec

from kvstore.core.errors import (
    InvalidRequest,
    Unavailable,
)
from kvstore.core.ids import METADATA_GROUP, GroupId, NodeId
from kvstore.core.text_format import format_names, quoted
from kvstore.node.leaderless.replica_changes import check_quorums_overlap, must_cancel
from kvstore.placement.keyspaces import REPLICAS_MAX, Partition
from kvstore.placement.replica_change import KIND_OF_MODE, RAFT_ABANDONED, Kind, ReplicaChange, lineage_after

if TYPE_CHECKING:
    from kvstore.node.metadata.state import Metadata


class BeginChange(msgspec.Struct, frozen=True, tag="change"):
    """Begin to change the replicas of a group."""

    group: GroupId
    after: tuple[NodeId, ...]


class AdvanceChange(msgspec.Struct, frozen=True, tag="advance change"):
    """End a step of a change. It has no effect if the change is in another step, or over."""

    number: int
    step: int
    values: dict[NodeId, bytes] = {}


class CancelChange(msgspec.Struct, frozen=True, tag="cancel change"):
    """Cancel a change. It has no effect in a step that cannot be cancelled."""

    number: int


def with_change(state: "Metadata", begin: BeginChange) -> "Metadata":
    ring, group, after = state.ring(), begin.group, begin.after
    present, place, hand_over = ring.replica_set(group), ring.place_of(group), state.hand_over
    if present is None:
        raise InvalidRequest(f"there is no group {group}")
    if present.change is not None:
        raise Unavailable(f"another change is in progress ({present.change}): try again")
    if hand_over is not None and group in (hand_over.source, hand_over.target):
        raise Unavailable(f"a hand-over is in progress ({hand_over}): try again")
    if not 1 <= len(set(after)) == len(after) <= max(REPLICAS_MAX, len(present.replicas)):
        raise InvalidRequest(f"replicas {format_names(after)}: name 1 to {REPLICAS_MAX} different nodes")
    for name in after:
        if name not in present.replicas and not (name in ring.nodes and ring.nodes[name].may_hold_replicas):
            known = format_names(node.id for node in state.nodes if node.may_hold_replicas)
            raise InvalidRequest(f"{quoted(name)} cannot get a replica; choose from {known}", node=name)
    if after == present.replicas:
        return state
    kind = Kind.RAFT if place is None else KIND_OF_MODE[place.keyspace.settings.mode]
    if place is not None and kind == Kind.LEADERLESS:
        check_quorums_overlap(place.keyspace.settings, len(present.replicas), len(after))
    change = ReplicaChange(state.next_change, group, kind, present.replicas, after)
    return msgspec.structs.replace(
        state, epoch=state.epoch + 1, changes=(*state.changes, change), next_change=change.number + 1
    )


def with_next_step(state: "Metadata", advance: AdvanceChange) -> "Metadata":
    change = next((each for each in state.changes if (each.number, each.step) == (advance.number, advance.step)), None)
    if change is None:
        return state
    was_switched = change.present_step.is_switched
    if change.is_last_step:
        if change.kind == Kind.RAFT and RAFT_ABANDONED in advance.values.values():
            change = msgspec.structs.replace(change, step=change.cancelled_step)
        is_switched = not change.is_cancelled
        state = msgspec.structs.replace(
            state,
            epoch=state.epoch + 1,
            changes=tuple(each for each in state.changes if each.number != change.number),
            lineages=state.lineages | {change.group: lineage_after(state.lineages, change)},
        )
    else:
        change = msgspec.structs.replace(change, step=change.step + 1, values=change.values | advance.values)
        state, is_switched = _replace_change(state, change), change.present_step.is_switched
    return with_replicas(state, change.group, change.after) if is_switched and not was_switched else state


def with_cancellation(state: "Metadata", number: int) -> "Metadata":
    change = next((each for each in state.changes if each.number == number), None)
    if change is None or not (change.present_step.can_cancel or must_cancel(change, state.nodes)):
        return state
    if change.present_step.is_switched:
        state = with_replicas(state, change.group, change.before)
    return _replace_change(state, msgspec.structs.replace(change, step=change.cancelled_step))


def _replace_change(state: "Metadata", change: ReplicaChange) -> "Metadata":
    changes = tuple(change if each.number == change.number else each for each in state.changes)
    return msgspec.structs.replace(state, epoch=state.epoch + 1, changes=changes)


def with_replicas(state: "Metadata", group: GroupId, replicas: tuple[NodeId, ...]) -> "Metadata":
    """Return the state in which the ring names other replicas for a group, and for the partitions that it carries."""
    if group == METADATA_GROUP:
        return msgspec.structs.replace(state, voters=replicas)
    place, table = state.keyspaces.place_of(group), state.keyspaces
    for keyspace in state.keyspaces if place is None else (place.keyspace,):
        partitions = tuple(
            Partition(each.group, replicas, each.carrier) if (each.carrier or each.group) == group else each
            for each in keyspace.partitions
        )
        if partitions != keyspace.partitions:
            table = table.with_keyspace(msgspec.structs.replace(keyspace, partitions=partitions))
    groups = (msgspec.structs.replace(each, replicas=replicas) if each.id == group else each for each in state.groups)
    return msgspec.structs.replace(state, keyspaces=table, groups=tuple(groups))
