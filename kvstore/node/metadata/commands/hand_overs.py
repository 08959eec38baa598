"""The metadata commands that begin, advance and cancel a hand-over, which moves a partition to another Raft group.

Every node applies them through `apply_command`. The functions are pure: they return new metadata, whose `epoch` (its
version) is higher if anything has changed.

`partitioning/hand_over.py` describes the stages. The step to ADOPTING decides the hand-over, and cannot be undone.

`planning/spreading.py` describes the trials that spread a busy keyspace by hand-overs.
"""

import msgspec
from msgspec.structs import replace

from kvstore.core.errors import Unavailable
from kvstore.core.ids import PartitionId, RaftGroupId, level1_group
from kvstore.data_model.log_entries import Seal
from kvstore.node.metadata.commands.keyspaces import replace_keyspace, resized_groups
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.hand_over import HandOver, Stage, partition_settings
from kvstore.partitioning.keyspaces import Partition
from kvstore.partitioning.replica_change import change_of
from kvstore.planning.spreading import SpreadTrial


class BeginHandOver(msgspec.Struct, frozen=True, tag="hand over"):
    """Begin to hand a partition over to a group on the same nodes. No other hand-over is in progress."""

    partition: PartitionId
    target: RaftGroupId


class AdvanceHandOver(msgspec.Struct, frozen=True, tag="advance"):
    """End a stage of a hand-over. It has no effect if the hand-over is in another stage, or over."""

    number: int
    stage: Stage
    seal: Seal | None = None


class CancelHandOver(msgspec.Struct, frozen=True, tag="cancel"):
    """Cancel a hand-over. It has no effect in the stage ADOPTING, in which the target group owns the partition."""

    number: int


class SetTrial(msgspec.Struct, frozen=True, tag="trial"):
    """Begin to spread a keyspace over several Raft groups, or to bring it back into one. None ends the trial."""

    trial: SpreadTrial | None


def with_hand_over(state: Metadata, command: BeginHandOver) -> Metadata:
    partition = command.partition
    place = state.ring().place_of(command.partition)
    assert place is not None and state.hand_over is None, "a change is planned from the state that it changes"
    source = place.partition.shared_group or level1_group(partition)
    if source == command.target:
        return state
    for group in (source, command.target):
        if (running := change_of(state.changes, group)) is not None:
            raise Unavailable(f"a change of replicas is in progress ({running}): try again")
    number = state.next_hand_over
    settings = partition_settings(place.keyspace)
    hand_over = HandOver(number, partition, source, command.target, place.partition.replicas, settings)
    return replace(state, epoch=state.epoch + 1, hand_over=hand_over, next_hand_over=number + 1)


def with_next_stage(state: Metadata, command: AdvanceHandOver) -> Metadata:
    present = state.hand_over
    if present is None or (present.number, present.stage) != (command.number, command.stage):
        return state
    if present.stage == Stage.ADOPTING:
        return replace(state, epoch=state.epoch + 1, hand_over=None)
    present = replace(present, stage=Stage(present.stage + 1), seal=command.seal)
    state = replace(state, hand_over=present)
    if present.stage == Stage.SEALING:
        return replace(state, epoch=state.epoch + 1)
    return _with_partition_in(state, present.partition, present.target)


def _with_partition_in(state: Metadata, partition: PartitionId, target: RaftGroupId) -> Metadata:
    """Return the state in which another group carries a partition. Its preferred leader is that of the group."""
    place = state.keyspaces.place_of(partition)
    assert place is not None, "dropping the keyspace cancels the hand-over"
    partitions = list(place.keyspace.partitions)
    nodes = next(group.replicas for group in state.groups if group.id == target)
    partitions[place.number] = Partition(partition, nodes, target)
    state = replace_keyspace(state, replace(place.keyspace, partitions=tuple(partitions)))
    return replace(state, groups=resized_groups(state, [partitions[place.number]], [place.partition]))


def without_hand_over(state: Metadata, number: int) -> Metadata:
    present = state.hand_over
    if present is None or present.number != number or present.stage == Stage.ADOPTING:
        return state
    return replace(state, epoch=state.epoch + 1, hand_over=None)


def with_trial(state: Metadata, trial: SpreadTrial | None) -> Metadata:
    """Return the state with another trial. One that ends is counted, unless its keyspace was dropped."""
    ended = None
    if trial is None and state.trial and state.keyspaces.by_id(state.trial.keyspace):
        ended = state.trial
    return replace(
        state,
        epoch=state.epoch + 1,
        trial=trial,
        spreads_kept=state.spreads_kept + (ended is not None and not ended.is_reversal),
        spreads_undone=state.spreads_undone + (ended is not None and ended.is_reversal),
    )
