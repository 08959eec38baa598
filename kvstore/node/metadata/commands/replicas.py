"""The metadata commands that begin, advance and cancel a replica change, which moves replicas to other nodes.

Every node applies them through `apply_command`. The functions are pure: they return new metadata, whose `epoch` (its
version) is higher if anything has changed.

A replica change runs in numbered steps that depend on the mode (`partitioning/replica_change.py`). From the first step
that `is_switched`, requests are routed to the new nodes. When a change ends, the `Lineage` of the replica set records
which replicas it has brought. So a node can tell its present replica from an earlier one on its disk.
"""

import msgspec
from msgspec.structs import replace

from kvstore.core.errors import InvalidRequest, Unavailable
from kvstore.core.format_levels import EARLY_READMISSION
from kvstore.core.ids import METADATA_GROUP, NodeId, ReplicaSetId
from kvstore.core.text_format import format_names, quoted
from kvstore.node.leaderless.change_checks import check_quorums_overlap, must_cancel
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.keyspaces import REPLICAS_MAX, Partition
from kvstore.partitioning.replica_change import (
    DELIVERY_STEP,
    KIND_OF_MODE,
    NO_CHANGES,
    RAFT_ABANDONED,
    STEPS,
    Kind,
    ReplicaChange,
    ReplicaSet,
    change_of,
    lineage_after,
)


class BeginReplicaChange(msgspec.Struct, frozen=True, tag="change", omit_defaults=True):
    """Begin to change the members of a replica set."""

    replica_set_id: ReplicaSetId = msgspec.field(name="group")
    after: tuple[NodeId, ...]
    without: tuple[NodeId, ...] = ()
    """Replicas whose nodes are away."""


class AdvanceReplicaChange(msgspec.Struct, frozen=True, tag="advance change"):
    """End a step of a replica change. It has no effect if the change is in another step, or over."""

    number: int
    step: int
    values: dict[NodeId, bytes] = {}
    """What the nodes have reported in this step for later steps to use."""


class CancelReplicaChange(msgspec.Struct, frozen=True, tag="cancel change"):
    """Cancel a change. It has no effect in a step that cannot be cancelled."""

    number: int


class ContinueWithout(msgspec.Struct, frozen=True, tag="continue without"):
    """Let a change no longer wait for nodes that are away. It has no effect if the change is over."""

    number: int
    nodes: tuple[NodeId, ...]


class Readmit(msgspec.Struct, frozen=True, tag="readmit"):
    """Stop ignoring a node that has missed a change. If it has the rows of a former replica, begin their delivery."""

    replica_set_id: ReplicaSetId
    node: NodeId
    has_rows: bool


def with_replica_change(state: Metadata, begin: BeginReplicaChange) -> Metadata:
    """Return the state in which a change has begun. Raises InvalidRequest or Unavailable."""
    ring = state.ring()
    replica_set_id = begin.replica_set_id
    after = begin.after
    present = ring.replica_set(replica_set_id)
    place = ring.place_of(replica_set_id)
    hand_over = state.hand_over

    if present is None:
        raise InvalidRequest(f"there is no group {replica_set_id}")
    if present.change is not None:
        raise Unavailable(f"another change is in progress ({present.change}): try again")
    if hand_over is not None and replica_set_id in (hand_over.source, hand_over.target):
        raise Unavailable(f"a hand-over is in progress ({hand_over}): try again")

    # A node that has a replica may keep it, even if it could not get a new one.
    if not 1 <= len(set(after)) == len(after) <= max(REPLICAS_MAX, len(present.replicas)):
        raise InvalidRequest(f"replicas {format_names(after)}: name 1 to {REPLICAS_MAX} different nodes")
    for name in after:
        if name not in present.replicas and not (name in ring.nodes and ring.nodes[name].may_hold_replicas):
            known = format_names(node.id for node in state.nodes if node.may_hold_replicas)
            raise InvalidRequest(f"{quoted(name)} cannot get a replica; choose from {known}", node=name)
    if after == present.replicas:
        return state

    _check_readmitted(present, begin)

    kind = Kind.RAFT if place is None else KIND_OF_MODE[place.keyspace.settings.mode]
    if place is not None and kind == Kind.LEADERLESS:
        # A partition that lacks replicas may always get those of its keyspace, even if their quorums do not overlap.
        settings = place.keyspace.settings
        check_quorums_overlap(settings, max(len(present.replicas), settings.replicas), len(after))

    change = ReplicaChange(state.next_change, replica_set_id, kind, present.replicas, after, without=begin.without)
    return _add_change(state, change)


def _check_readmitted(present: ReplicaSet, begin: BeginReplicaChange) -> None:
    """A new replica would take the place of rows that are not delivered yet, and a present one is still ignored."""
    for name in present.lineage.missed:
        if name in present.replicas + begin.after and name not in begin.without:
            raise Unavailable(f"{name} was away, and has not caught up with this partition yet: try again")


def _add_change(state: Metadata, change: ReplicaChange) -> Metadata:
    return replace(state, epoch=state.epoch + 1, changes=(*state.changes, change), next_change=change.number + 1)


def without_nodes(state: Metadata, command: ContinueWithout) -> Metadata:
    """Return the state in which a change continues without some nodes."""
    change = next((each for each in state.changes if each.number == command.number), None)
    if change is None:
        return state
    return _replace_change(state, replace(change, without=tuple(dict.fromkeys(change.without + command.nodes))))


def readmissible_during(state: Metadata, change: ReplicaChange) -> list[NodeId]:
    """Return the ignored replicas that may take part again before a change has ended.

    A delivery cannot be cancelled, and a replica that has lost its disk may need them to end it. It changes no quorum,
    so they have missed no step of it.
    """
    if not (change.is_delivery and EARLY_READMISSION.is_at(state.level)):
        return []
    return [node for node in change.without if node in change.after]


def with_readmission(state: Metadata, command: Readmit) -> Metadata:
    """Return the state in which a node is no longer ignored. Raises Unavailable if its delivery has to wait."""
    replica_set_id = command.replica_set_id
    lineage = state.lineages.get(replica_set_id, NO_CHANGES)
    place = state.keyspaces.place_of(replica_set_id)
    running = change_of(state.changes, replica_set_id)
    if running is not None and command.node in readmissible_during(state, running):
        without = tuple(node for node in running.without if node != command.node)
        state = _replace_change(state, replace(running, without=without))
    if place is None or command.node not in lineage.missed:
        return state

    missed = {node: epoch for node, epoch in lineage.missed.items() if node != command.node}
    state = replace(state, lineages=state.lineages | {replica_set_id: replace(lineage, missed=missed)})
    replicas = place.partition.replicas
    if command.node in replicas or not command.has_rows:
        return replace(state, epoch=state.epoch + 1)

    if running is not None:
        raise Unavailable(f"another change is in progress ({running}): try again")
    kind = KIND_OF_MODE[place.keyspace.settings.mode]
    delivery = ReplicaChange(
        state.next_change,
        replica_set_id,
        kind,
        before=(*replicas, command.node),
        after=replicas,
        step=STEPS[kind].index(DELIVERY_STEP[kind]),
        without=tuple(node for node in replicas if node in missed),
        is_delivery=True,
    )
    return _add_change(state, delivery)


def with_next_step(state: Metadata, advance: AdvanceReplicaChange) -> Metadata:
    """Return the state in which a change is in its next step, or has ended."""
    change = next((each for each in state.changes if (each.number, each.step) == (advance.number, advance.step)), None)
    if change is None:
        return state

    was_switched = change.present_step.is_switched
    if change.is_last_step:
        # The group's leader keeps the old voters if the new ones have no living majority.
        if change.kind == Kind.RAFT and RAFT_ABANDONED in advance.values.values():
            change = replace(change, step=change.cancelled_step)
        is_switched = not change.is_cancelled
        state = replace(
            state,
            epoch=state.epoch + 1,
            changes=tuple(each for each in state.changes if each.number != change.number),
            lineages=state.lineages | {change.replica_set_id: lineage_after(state.lineages, change, state.epoch + 1)},
        )
    else:
        change = replace(change, step=change.step + 1, values=change.values | advance.values)
        state = _replace_change(state, change)
        is_switched = change.present_step.is_switched

    # The ring names the new replicas from the step that switches.
    return with_replicas(state, change.replica_set_id, change.after) if is_switched and not was_switched else state


def with_cancellation(state: Metadata, number: int) -> Metadata:
    """Return the state in which a change is in the step that undoes it."""
    change = next((each for each in state.changes if each.number == number), None)
    if change is None or not (change.present_step.can_cancel or must_cancel(change, state.nodes)):
        return state
    if change.present_step.is_switched:
        state = with_replicas(state, change.replica_set_id, change.before)
    return _replace_change(state, replace(change, step=change.cancelled_step))


def _replace_change(state: Metadata, change: ReplicaChange) -> Metadata:
    changes = tuple(change if each.number == change.number else each for each in state.changes)
    return replace(state, epoch=state.epoch + 1, changes=changes)


def with_replicas(state: Metadata, replica_set_id: ReplicaSetId, replicas: tuple[NodeId, ...]) -> Metadata:
    """Return the state in which the ring names other replicas for a replica set and its partitions."""
    if replica_set_id == METADATA_GROUP:
        return replace(state, voters=replicas)

    # A shared group has no place, and may carry partitions of every keyspace.
    place = state.keyspaces.place_of(replica_set_id)
    table = state.keyspaces
    for keyspace in state.keyspaces if place is None else (place.keyspace,):
        partitions = tuple(
            Partition(each.id, replicas, each.shared_group)
            if (each.shared_group or each.id) == replica_set_id
            else each
            for each in keyspace.partitions
        )
        if partitions != keyspace.partitions:
            table = table.with_keyspace(replace(keyspace, partitions=partitions))

    groups = (replace(each, replicas=replicas) if each.id == replica_set_id else each for each in state.groups)
    return replace(state, keyspaces=table, groups=tuple(groups))
