"""Metadata of the cluster, replicated by group 0: nodes, keyspaces, and the replicas of their partitions.

The whole state is one immutable value. Every change is a command in group 0's log, has the same effect on every
node, and increments the ring's epoch. Group ids are never used twice.
"""

from collections import Counter
from collections.abc import Iterable
from functools import reduce

import msgspec

from kvstore.core import format_levels
from kvstore.core.access.state import Access
from kvstore.core.errors import (
    InvalidRequest,
    KeyspaceExists,
    NotReady,
    NotYetAvailable,
    Unavailable,
    UnknownKeyspace,
    VersionSkew,
    WrongMode,
)
from kvstore.core.ids import ClusterId, GroupId, Incarnation, KeyspaceId, NodeId, TimelineId
from kvstore.core.log_entries import GROUPS_LEVEL, Seal
from kvstore.core.text_format import format_names, quoted
from kvstore.node.metadata.access import ChangeAccess, with_access
from kvstore.node.metadata.plan_state import DropGroup, PlanState, SetPlan, with_plan, without_group
from kvstore.node.metadata.recovery import Recover, recovered
from kvstore.node.metadata.replica_state import (
    AdvanceChange,
    BeginChange,
    CancelChange,
    with_cancellation,
    with_change,
    with_next_step,
    with_replicas,
)
from kvstore.placement.alteration import altered, check_alteration
from kvstore.placement.hand_over import HandOver, MetadataView, Stage, partition_settings
from kvstore.placement.keyspace_table import NO_KEYSPACES, KeyspaceTable
from kvstore.placement.keyspaces import Keyspace, Partition, Settings
from kvstore.placement.member_list import MemberList, updated_list
from kvstore.placement.nodes import JOIN_FROM_EMPTY_FOLDER, REJOIN, HomeCluster, NodeInfo, OfflineLeader, with_session
from kvstore.placement.replica_change import Lineage, ReplicaChange, change_of
from kvstore.placement.ring import Ring
from kvstore.placement.ring_plan import CarrierGroup
from kvstore.placement.spreading import SpreadTrial

DEFAULT_KEYSPACE = "default"
ALTERING_NEEDS_LEVEL = "changing a keyspace needs format level 2: `kvstore cluster level` shows what it waits for"


class Metadata(msgspec.Struct, frozen=True):
    """The whole state. `epoch` 0 means that the cluster has not been formed yet."""

    epoch: int = 0
    cluster: ClusterId = ClusterId("")
    timeline: TimelineId = TimelineId(0)
    nodes: tuple[NodeInfo, ...] = ()
    keyspaces: KeyspaceTable = NO_KEYSPACES
    next_group: int = 1
    next_keyspace: int = 1
    level: int = format_levels.FIRST_LEVEL
    """The format level of the cluster. Nodes may write what needs this level or an earlier one."""
    groups: tuple[CarrierGroup, ...] = ()
    """The groups that carry many partitions. A partition in none of them has a group with its own number."""
    hand_over: HandOver | None = None
    next_hand_over: int = 1
    trial: SpreadTrial | None = None
    """The keyspace that spreads under load."""
    spreads_kept: int = 0
    spreads_undone: int = 0
    member_list: MemberList | None = None
    """Derived from `nodes`; None until a node joins, is removed or changes its peer address."""
    voters: tuple[NodeId, ...] = ()
    """The voters of group 0. Empty while the cluster has only its founders, which all vote."""
    changes: tuple[ReplicaChange, ...] = ()
    next_change: int = 1
    lineages: dict[GroupId, Lineage] = {}
    """Of the groups that had a change."""
    plan: PlanState = PlanState()
    access: Access = Access()
    """Users, roles and tokens. The ring does not have them."""

    def view(self) -> MetadataView:
        return MetadataView(self.hand_over, self.next_hand_over, self.next_group, self.keyspaces)

    def ring(self) -> Ring:
        """Return the same as a ring, which routes requests."""
        return Ring(
            epoch=self.epoch,
            cluster=self.cluster,
            timeline=self.timeline,
            nodes=self.nodes,
            keyspaces=self.keyspaces,
            level=self.level,
            groups=self.groups,
            next_keyspace=self.next_keyspace,
            voters=self.voters,
            changes=self.changes,
            lineages=self.lineages,
        )


class FormCluster(msgspec.Struct, frozen=True, tag="form"):
    """Form the cluster. The first leader of group 0 writes this."""

    cluster: ClusterId
    timeline: TimelineId
    nodes: tuple[NodeInfo, ...]


class CreateKeyspace(msgspec.Struct, frozen=True, tag="create"):
    """Create a keyspace, with the replicas of all partitions as planned by the leader of group 0."""

    settings: Settings
    plan: tuple[tuple[NodeId, ...], ...]
    if_absent: bool = False
    home: HomeCluster | None = None


class CreateGroups(msgspec.Struct, frozen=True, tag="groups"):
    """Create groups that carry many partitions, on these nodes."""

    plan: tuple[tuple[NodeId, ...], ...]


class CreateInGroups(msgspec.Struct, frozen=True, tag="create in groups"):
    """Create a keyspace in leader mode, in groups that carry many partitions."""

    settings: Settings
    shares: tuple[tuple[GroupId, int], ...]
    """The groups, and how many partitions each one gets."""
    new_groups: tuple[tuple[NodeId, ...], ...] = ()
    """The nodes of groups to create. They get the numbers after those of the partitions."""
    if_absent: bool = False


class BeginHandOver(msgspec.Struct, frozen=True, tag="hand over"):
    """Begin to hand a partition over to a group on the same nodes. No other hand-over is in progress."""

    partition: GroupId
    target: GroupId


class AdvanceHandOver(msgspec.Struct, frozen=True, tag="advance"):
    """End a stage of a hand-over. It has no effect if the hand-over is in another stage, or over."""

    number: int
    stage: Stage
    seal: Seal | None = None


class CancelHandOver(msgspec.Struct, frozen=True, tag="cancel"):
    """Cancel a hand-over. It has no effect after the decision."""

    number: int


class SetTrial(msgspec.Struct, frozen=True, tag="trial"):
    """Begin to spread a keyspace, or to bring it back. None ends the trial."""

    trial: SpreadTrial | None


class SetNode(msgspec.Struct, frozen=True, tag="node"):
    """Add a node, or replace the description of the one with its name."""

    node: NodeInfo
    joined_as: Incarnation = Incarnation(0)
    """The incarnation of a node that has asked to join."""


class AlterKeyspace(msgspec.Struct, frozen=True, tag="alter"):
    """Replace the settings that a keyspace has at this revision."""

    keyspace: KeyspaceId
    revision: int
    settings: Settings


class DropKeyspace(msgspec.Struct, frozen=True, tag="drop"):
    """Drop a keyspace with all its data."""

    name: str


class AdmitLeader(msgspec.Struct, frozen=True, tag="admit"):
    """Begin a session of an offline leader of a keyspace, which may be a new one."""

    keyspace: str
    leader: OfflineLeader
    before: tuple[int, ...]


class ForgetLeader(msgspec.Struct, frozen=True, tag="forget"):
    """Remove an offline leader, so that no node waits for it any more."""

    name: NodeId


class ChangeHome(msgspec.Struct, frozen=True, tag="home"):
    """Record, in an embedded database, the home cluster of a keyspace that it leads."""

    keyspace: str
    home: HomeCluster


class RaiseLevel(msgspec.Struct, frozen=True, tag="raise"):
    """Raise the format level of the cluster. There is no way back."""

    level: int


GroupChange = (
    CreateGroups
    | CreateInGroups
    | BeginHandOver
    | AdvanceHandOver
    | CancelHandOver
    | AlterKeyspace
    | SetTrial
    | SetNode
    | BeginChange
    | AdvanceChange
    | CancelChange
    | Recover
    | SetPlan
    | DropGroup
    | ChangeAccess
)
"""Changes that need format level 2."""
Change = (
    FormCluster | CreateKeyspace | DropKeyspace | AdmitLeader | ForgetLeader | ChangeHome | RaiseLevel | GroupChange
)
_ENCODER = msgspec.msgpack.Encoder()
_CHANGES: msgspec.msgpack.Decoder[Change] = msgspec.msgpack.Decoder(Change)


def encode_change(change: Change) -> bytes:
    body = _ENCODER.encode(change)
    if isinstance(change, GroupChange):
        return format_levels.mark(GROUPS_LEVEL, body)
    return format_levels.mark(change.level, body) if isinstance(change, RaiseLevel) else body


def decode_change(payload: bytes) -> Change:
    """Decode a change. Raises VersionSkew, because a node that skipped a change would differ from the others."""
    try:
        return _CHANGES.decode(format_levels.unmark(payload)[1])
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise VersionSkew.of_entry(error) from error


def apply_change(state: Metadata, change: Change) -> Metadata:
    """Return the state after a change. Raises KvError if the change is invalid; then no node changes its state."""
    after = _after_change(state, change)
    if after.nodes is state.nodes or not state.epoch:
        return after
    joined_as = change.joined_as if isinstance(change, SetNode) else Incarnation(0)
    listed = updated_list(state.member_list, state.ring(), after.ring(), joined_as)
    return msgspec.structs.replace(after, member_list=listed)


def _after_change(state: Metadata, change: Change) -> Metadata:
    match change:
        case FormCluster():
            return state if state.epoch else _formed(change)
        case CreateKeyspace():
            return _with_keyspace(state, change)
        case CreateGroups(plan=plan):
            return msgspec.structs.replace(_with_groups(state, plan), epoch=state.epoch + 1)
        case CreateInGroups():
            return _with_carried_keyspace(state, change)
        case BeginHandOver():
            return _with_hand_over(state, change)
        case AdvanceHandOver():
            return _with_next_stage(state, change)
        case CancelHandOver(number=number):
            present = state.hand_over
            if present is None or present.number != number or present.stage == Stage.ADOPTING:
                return state
            return msgspec.structs.replace(state, epoch=state.epoch + 1, hand_over=None)
        case SetTrial(trial=trial):
            return _with_trial(state, trial)
        case SetNode(node=node):
            return _with_node(state, node)
        case BeginChange():
            return with_change(state, change)
        case AdvanceChange():
            return with_next_step(state, change)
        case CancelChange(number=number):
            return with_cancellation(state, number)
        case AlterKeyspace():
            return _replace_keyspace(state, altered(_keyspace_to_alter(state, change), change.settings))
        case SetPlan(nodes=nodes, cancelled=cancelled):
            parts: list[Change] = [*map(SetNode, nodes), *map(CancelChange, cancelled)]
            return reduce(_after_change, parts, with_plan(state, change))
        case DropGroup(group=group):
            return without_group(state, group)
        case ChangeAccess():
            return with_access(state, change)
        case Recover():
            state = recovered(state, change)
            for group, replicas in change.replicas.items():
                state = with_replicas(state, group, replicas)
            return state
        case DropKeyspace():
            return _without_keyspace(state, change)
        case AdmitLeader():
            return _with_leader(state, change)
        case ForgetLeader():
            return _without_leader(state, change.name)
        case ChangeHome():
            keyspace = state.ring().keyspace(change.keyspace)
            return _replace_keyspace(state, msgspec.structs.replace(keyspace, home=change.home))
        case RaiseLevel(level=level):
            if level <= state.level:
                return state
            return msgspec.structs.replace(state, epoch=state.epoch + 1, level=level)


def _formed(change: FormCluster) -> Metadata:
    return Metadata(epoch=1, cluster=change.cluster, timeline=change.timeline, nodes=change.nodes)


def _is_known(state: Metadata, change: CreateKeyspace | CreateInGroups) -> bool:
    """Return whether the keyspace exists and that is no error. Raises KeyspaceExists if it is one."""
    name = change.settings.name
    exists = state.keyspaces.get(name) is not None
    if exists and not change.if_absent:
        raise KeyspaceExists(f"keyspace {quoted(name)} exists already", keyspace=name)
    return exists


def _with_keyspace(state: Metadata, change: CreateKeyspace) -> Metadata:
    if _is_known(state, change):
        return state
    partitions = (Partition(GroupId(number), nodes) for number, nodes in enumerate(change.plan, state.next_group))
    return _add_keyspace(state, change.settings, tuple(partitions), change.home)


def new_groups(first: int, plan: tuple[tuple[NodeId, ...], ...]) -> list[CarrierGroup]:
    return [CarrierGroup(GroupId(number), nodes) for number, nodes in enumerate(plan, first)]


def _with_groups(state: Metadata, plan: tuple[tuple[NodeId, ...], ...]) -> Metadata:
    groups = (*state.groups, *new_groups(state.next_group, plan))
    return msgspec.structs.replace(state, groups=groups, next_group=state.next_group + len(plan))


def _with_carried_keyspace(state: Metadata, change: CreateInGroups) -> Metadata:
    if _is_known(state, change):
        return state
    first = state.next_group  # the partitions get their numbers before the new groups
    grown = _with_groups(
        msgspec.structs.replace(state, next_group=first + change.settings.partitions), change.new_groups
    )
    nodes = {group.id: group.replicas for group in grown.groups}
    carriers = [group for group, count in change.shares for _ in range(count)]
    partitions = (Partition(GroupId(number), nodes[group], group) for number, group in enumerate(carriers, first))
    return _add_keyspace(grown, change.settings, tuple(partitions), None)


def _with_hand_over(state: Metadata, change: BeginHandOver) -> Metadata:
    partition, place = change.partition, state.ring().place_of(change.partition)
    assert place is not None and state.hand_over is None, "a change is planned from the state that it changes"
    source = place.partition.carrier or partition
    if source == change.target:
        return state
    for group in (source, change.target):
        if (running := change_of(state.changes, group)) is not None:
            raise Unavailable(f"a change of replicas is in progress ({running}): try again")
    number, settings = state.next_hand_over, partition_settings(place.keyspace)
    hand_over = HandOver(number, partition, source, change.target, place.partition.replicas, settings)
    return msgspec.structs.replace(state, epoch=state.epoch + 1, hand_over=hand_over, next_hand_over=number + 1)


def _with_next_stage(state: Metadata, change: AdvanceHandOver) -> Metadata:
    present = state.hand_over
    if present is None or (present.number, present.stage) != (change.number, change.stage):
        return state
    if present.stage == Stage.ADOPTING:
        return msgspec.structs.replace(state, epoch=state.epoch + 1, hand_over=None)
    present = msgspec.structs.replace(present, stage=Stage(present.stage + 1), seal=change.seal)
    state = msgspec.structs.replace(state, hand_over=present)
    if present.stage == Stage.SEALING:
        return msgspec.structs.replace(state, epoch=state.epoch + 1)
    return _with_partition_in(state, present.partition, present.target)


def _with_partition_in(state: Metadata, partition: GroupId, target: GroupId) -> Metadata:
    """Return the state in which another group carries a partition. Its preferred leader is that of the group."""
    place = state.keyspaces.place_of(partition)
    assert place is not None, "dropping the keyspace cancels the hand-over"
    partitions = list(place.keyspace.partitions)
    nodes = next(group.replicas for group in state.groups if group.id == target)
    partitions[place.number] = Partition(partition, nodes, target)
    state = _replace_keyspace(state, msgspec.structs.replace(place.keyspace, partitions=tuple(partitions)))
    return msgspec.structs.replace(state, groups=_resized(state, [partitions[place.number]], [place.partition]))


def _with_trial(state: Metadata, trial: SpreadTrial | None) -> Metadata:
    ended = state.trial if trial is None and state.trial and state.keyspaces.by_id(state.trial.keyspace) else None
    return msgspec.structs.replace(
        state,
        epoch=state.epoch + 1,
        trial=trial,
        spreads_kept=state.spreads_kept + (ended is not None and not ended.is_reversal),
        spreads_undone=state.spreads_undone + (ended is not None and ended.is_reversal),
    )


def _with_node(state: Metadata, node: NodeInfo) -> Metadata:
    nodes = {each.id: each for each in state.nodes} | {node.id: node}
    return msgspec.structs.replace(
        state, epoch=state.epoch + 1, nodes=tuple(nodes.values()), voters=state.ring().voters
    )


def _resized(state: Metadata, added: Iterable[Partition], removed: Iterable[Partition]) -> tuple[CarrierGroup, ...]:
    """Return the shared groups with their sizes after a change of partitions."""
    more = Counter(partition.carrier for partition in added)
    more.subtract(partition.carrier for partition in removed)
    return tuple(msgspec.structs.replace(group, size=group.size + more[group.id]) for group in state.groups)


def _add_keyspace(
    state: Metadata, settings: Settings, partitions: tuple[Partition, ...], home: HomeCluster | None
) -> Metadata:
    keyspace = Keyspace(KeyspaceId(state.next_keyspace), settings, partitions, home=home)
    return msgspec.structs.replace(
        _replace_keyspace(state, keyspace),
        groups=_resized(state, partitions, ()),
        next_group=max(state.next_group, partitions[-1].group + 1),
        next_keyspace=state.next_keyspace + 1,
    )


def plan_alteration(state: Metadata, change: AlterKeyspace) -> AlterKeyspace:
    """Check a change of settings. Raises NotYetAvailable, UnknownKeyspace, Unavailable or InvalidRequest."""
    if state.level < GROUPS_LEVEL:
        raise NotYetAvailable(ALTERING_NEEDS_LEVEL)
    members = [node.id for node in state.nodes if node.is_member]
    check_alteration(_keyspace_to_alter(state, change), change.settings, members)
    return change


def _keyspace_to_alter(state: Metadata, change: AlterKeyspace) -> Keyspace:
    keyspace, name = state.keyspaces.by_id(change.keyspace), change.settings.name
    if keyspace is None:
        raise UnknownKeyspace(f"keyspace {quoted(name)} was dropped", keyspace=name)
    if keyspace.revision != change.revision:
        raise Unavailable(f"another change of keyspace {quoted(name)} came first: try again")
    return keyspace


def _without_keyspace(state: Metadata, change: DropKeyspace) -> Metadata:
    keyspace, hand_over = state.keyspaces.get(change.name), state.hand_over
    if keyspace is None:
        raise UnknownKeyspace(f"there is no keyspace {quoted(change.name)}", keyspace=change.name)
    if hand_over is not None and hand_over.stage != Stage.ADOPTING and hand_over.settings.keyspace == keyspace.id:
        hand_over = None
    rest, groups = state.keyspaces.without(keyspace), _resized(state, (), keyspace.partitions)
    numbers = {partition.group for partition in keyspace.partitions}
    return msgspec.structs.replace(
        state,
        epoch=state.epoch + 1,
        keyspaces=rest,
        groups=groups,
        hand_over=hand_over,
        changes=tuple(each for each in state.changes if each.group not in numbers),
        lineages={group: each for group, each in state.lineages.items() if group not in numbers},
        plan=state.plan.without_keyspace(keyspace.name),
    )


def _with_leader(state: Metadata, change: AdmitLeader) -> Metadata:
    keyspace = state.ring().keyspace(change.keyspace)
    if keyspace.settings.mode != "multileader" or keyspace.home is not None:
        raise WrongMode(
            f"keyspace {keyspace.name!r} cannot have offline leaders: only multileader keyspaces of a cluster can"
        )
    others = {
        leader.name
        for each in state.keyspaces.with_own_replicas
        if each is not keyspace
        for leader in each.offline_leaders
    }
    if change.leader.name in others:
        raise InvalidRequest(f"{change.leader.name} is an offline leader of another keyspace: choose another name")
    advice = JOIN_FROM_EMPTY_FOLDER if keyspace.settings.conflicts == "lww" else REJOIN
    offline_leaders = with_session(keyspace.offline_leaders, change.leader, change.before, state.nodes, advice)
    return (
        _replace_keyspace(state, msgspec.structs.replace(keyspace, offline_leaders=offline_leaders))
        if offline_leaders != keyspace.offline_leaders
        else state
    )


def _without_leader(state: Metadata, name: NodeId) -> Metadata:
    keyspaces = state.keyspaces.with_own_replicas
    for keyspace in keyspaces:
        rest = tuple(leader for leader in keyspace.offline_leaders if leader.name != name)
        if rest != keyspace.offline_leaders:
            return _replace_keyspace(state, msgspec.structs.replace(keyspace, offline_leaders=rest))
    known = format_names(leader.name for keyspace in keyspaces for leader in keyspace.offline_leaders)
    raise InvalidRequest(f"there is no offline leader {quoted(name)}; known: {known}", node=name)


def _replace_keyspace(state: Metadata, keyspace: Keyspace) -> Metadata:
    """Return the state with a new keyspace, or with another version of one."""
    return msgspec.structs.replace(state, epoch=state.epoch + 1, keyspaces=state.keyspaces.with_keyspace(keyspace))


def is_being_founded(state: Metadata) -> bool:
    """Return whether the first keyspace is still to be created. That is the last step of the founding."""
    return state.next_keyspace == 1


def check_founded(state: Metadata) -> None:
    """Raise NotReady until the default keyspace was created, which happens only if it is the first one."""
    if is_being_founded(state):
        raise NotReady("the node has not received the keyspaces yet, or the cluster is being founded")
