"""Changes of replicas in the metadata: their steps, the ring, and what is refused."""

import pytest
from msgspec.structs import replace

from kvstore.core.errors import InvalidRequest, Unavailable
from kvstore.core.ids import METADATA_GROUP
from kvstore.node.metadata.commands.apply import apply_command, decode_command, encode_command
from kvstore.node.metadata.commands.cluster import FormCluster, RaiseLevel, SetNode
from kvstore.node.metadata.commands.hand_overs import BeginHandOver
from kvstore.node.metadata.commands.keyspaces import CreateInGroups, CreateKeyspace, DropKeyspace
from kvstore.node.metadata.commands.replicas import AdvanceReplicaChange, BeginReplicaChange, CancelReplicaChange
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.nodes import MembershipState, NodeInfo

OLD, NEW = ("n1", "n2", "n3"), ("n1", "n2", "n4")
LEADERLESS, MULTILEADER, CARRIED, SHARED, OTHER_SHARED = 1, 2, 3, 4, 5


def applied(state, *changes):
    for change in changes:
        state = apply_command(state, decode_command(encode_command(change)))
    return state


@pytest.fixture
def state():
    return applied(
        Metadata(),
        FormCluster("c", 1, tuple(NodeInfo(name) for name in OLD)),
        RaiseLevel(2),
        SetNode(NodeInfo("n4")),
        CreateKeyspace(Settings("carts", mode="leaderless", partitions=1), (OLD,)),
        CreateKeyspace(Settings("notes", mode="multileader", partitions=1), (OLD,)),
        CreateInGroups(Settings("users", partitions=1), ((SHARED, 1),), (OLD, OLD[::-1])),
    )


def advanced(state):
    (change,) = state.changes
    return applied(state, AdvanceReplicaChange(change.number, change.step))


def finished(state):
    while state.changes:
        state = advanced(state)
    return state


def test_a_new_node_is_no_voter_of_the_metadata(state):
    assert state.ring().replica_set(METADATA_GROUP).replicas == OLD


@pytest.mark.parametrize("group", [METADATA_GROUP, LEADERLESS, MULTILEADER, SHARED])
def test_the_ring_names_the_new_replicas_only_when_the_change_cannot_be_cancelled(state, group):
    state = applied(state, BeginReplicaChange(group, NEW))
    while state.changes:
        replicas = state.ring().replica_set(group)
        assert replicas.nodes == (*OLD, "n4")
        assert replicas.replicas == (NEW if replicas.change.present_step.is_switched else OLD)
        cancelled = finished(applied(state, CancelReplicaChange(1))).ring().replica_set(group)
        assert cancelled.nodes == (OLD if replicas.change.present_step.can_cancel else NEW)
        state = advanced(state)
    assert state.ring().replica_set(group).nodes == NEW


def test_the_partitions_of_a_shared_group_move_with_it(state):
    ring = finished(applied(state, BeginReplicaChange(SHARED, NEW))).ring()
    assert ring.place_of(CARRIED).partition.replicas == NEW
    assert ring.place_of(LEADERLESS).partition.replicas == OLD


def test_a_replica_that_returns_has_another_number(state):
    numbers = []
    for replicas in (NEW, OLD, NEW):
        state = finished(applied(state, BeginReplicaChange(SHARED, replicas)))
        numbers.append([state.ring().replica_set(SHARED).joined_by(node) for node in ("n1", "n3", "n4")])
    assert numbers == [[0, None, 1], [0, 2, None], [0, None, 3]]


def test_a_repeated_advance_has_no_effect(state):
    state = applied(state, BeginReplicaChange(LEADERLESS, NEW), AdvanceReplicaChange(1, 0))
    assert applied(state, AdvanceReplicaChange(1, 0)) is state


def test_dropping_a_keyspace_ends_its_changes(state):
    state = applied(finished(applied(state, BeginReplicaChange(LEADERLESS, NEW))), BeginReplicaChange(LEADERLESS, OLD))
    state = applied(state, DropKeyspace("carts"))
    assert (state.changes, state.lineages) == ((), {})


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (BeginReplicaChange(SHARED, NEW), BeginReplicaChange(SHARED, OLD[:2])),
        (BeginReplicaChange(SHARED, NEW), BeginHandOver(CARRIED, OTHER_SHARED)),
        (BeginReplicaChange(OTHER_SHARED, NEW), BeginHandOver(CARRIED, OTHER_SHARED)),
        (BeginHandOver(CARRIED, OTHER_SHARED), BeginReplicaChange(OTHER_SHARED, NEW)),
    ],
)
def test_a_group_has_one_change_at_a_time(state, first, second):
    state = applied(state, first)
    with pytest.raises(Unavailable, match="in progress"):
        applied(state, second)


@pytest.mark.parametrize(
    ("group", "replicas"), [(SHARED, ()), (SHARED, ("n1", "n1")), (SHARED, ("n9",)), (CARRIED, NEW), (99, NEW)]
)
def test_invalid_changes_are_refused(state, group, replicas):
    with pytest.raises(InvalidRequest):
        applied(state, BeginReplicaChange(group, replicas))


def test_a_dead_node_gets_no_replica(state):
    state = applied(state, SetNode(replace(state.nodes[-1], standing=MembershipState.DEAD)))
    with pytest.raises(InvalidRequest, match="cannot get a replica"):
        applied(state, BeginReplicaChange(SHARED, NEW))
