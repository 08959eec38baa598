"""Encodes the commands in the log of the metadata group, and applies them to the metadata.

A `Change` is any such command. The state machine of every node calls `apply_change` for each committed entry, so the
result must depend on nothing but its two arguments. The leader also calls it to try a command before it proposes it.

An encoded command is marked with the format level that is needed to read it. To add a command, define it with its
function in a module of this package, and name it in `Change` and in `_after_change`.
"""

from functools import reduce

import msgspec
from msgspec.structs import replace

from kvstore.core import format_levels
from kvstore.core.errors import VersionSkew
from kvstore.core.format_levels import Feature
from kvstore.core.ids import Incarnation
from kvstore.node.metadata.commands.access import ChangeAccess, with_access
from kvstore.node.metadata.commands.cluster import FormCluster, RaiseLevel, SetNode, formed, with_level, with_node
from kvstore.node.metadata.commands.hand_overs import (
    AdvanceHandOver,
    BeginHandOver,
    CancelHandOver,
    SetTrial,
    with_hand_over,
    with_next_stage,
    with_trial,
    without_hand_over,
)
from kvstore.node.metadata.commands.intents import EnableTransactions
from kvstore.node.metadata.commands.keyspaces import (
    AlterKeyspace,
    CreateGroups,
    CreateInGroups,
    CreateKeyspace,
    DropKeyspace,
    with_carried_keyspace,
    with_groups,
    with_keyspace,
    with_settings,
    without_keyspace,
)
from kvstore.node.metadata.commands.offline_leaders import (
    AdmitLeader,
    ChangeHome,
    ForgetLeader,
    with_home,
    with_leader,
    without_leader,
)
from kvstore.node.metadata.commands.plans import DropGroup, SetPlan, with_plan, without_group
from kvstore.node.metadata.commands.recovery import Recover, recovered
from kvstore.node.metadata.commands.replicas import (
    AdvanceChange,
    BeginChange,
    CancelChange,
    with_cancellation,
    with_change,
    with_next_step,
    with_replicas,
)
from kvstore.node.metadata.commands.restores import SwitchKeyspaces, with_switches
from kvstore.node.metadata.commands.splits import SplitChange, after_split_change, cancelled_split, guard_split
from kvstore.node.metadata.state import Metadata
from kvstore.placement.member_list import updated_list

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
    FormCluster
    | CreateKeyspace
    | DropKeyspace
    | AdmitLeader
    | ForgetLeader
    | ChangeHome
    | RaiseLevel
    | GroupChange
    | SplitChange
    | SwitchKeyspaces
    | EnableTransactions
)
_ENCODER = msgspec.msgpack.Encoder()
_CHANGES: msgspec.msgpack.Decoder[Change] = msgspec.msgpack.Decoder(Change)


def encode_change(change: Change) -> bytes:
    body = _ENCODER.encode(change)
    if isinstance(change, CreateKeyspace | CreateInGroups | AlterKeyspace) and change.settings.hash_tags:
        return format_levels.add_level_prefix(Feature.HASH_TAGS.level, body)
    if isinstance(change, EnableTransactions):
        return format_levels.add_level_prefix(Feature.LEADERLESS_TRANSACTIONS.level, body)
    if isinstance(change, SwitchKeyspaces):
        return format_levels.add_level_prefix(Feature.STAGED_RESTORES.level, body)
    if isinstance(change, SplitChange):
        return format_levels.add_level_prefix(Feature.SPLITS.level, body)
    if isinstance(change, GroupChange):
        return format_levels.add_level_prefix(Feature.SHARED_GROUPS.level, body)
    if isinstance(change, RaiseLevel):
        return format_levels.add_level_prefix(change.level, body)
    return body


def decode_change(payload: bytes) -> Change:
    """Decode a change. Raises VersionSkew, because a node that skipped a change would differ from the others."""
    try:
        _level, body = format_levels.split_level_prefix(payload)
        return _CHANGES.decode(body)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise VersionSkew.of_entry(error) from error


def apply_change(state: Metadata, change: Change) -> Metadata:
    """Return the state after a change. Raises KvError if the change is invalid; then no node changes its state."""
    after = guard_split(state, _after_change(state, change))
    if after.nodes is state.nodes or not state.epoch:
        return after
    # The nodes have changed, so the member list, which is derived from them, follows.
    joined_as = change.joined_as if isinstance(change, SetNode) else Incarnation(0)
    listed = updated_list(state.member_list, state.ring(), after.ring(), joined_as)
    return replace(after, member_list=listed)


def _after_change(state: Metadata, change: Change) -> Metadata:
    match change:
        case FormCluster():
            return state if state.epoch else formed(change)
        case SetNode(node=node):
            return with_node(state, node)
        case ChangeAccess():
            return with_access(state, change)
        case RaiseLevel(level=level):
            return with_level(state, level)

        # Keyspaces, and the shared groups that carry their partitions.
        case CreateKeyspace():
            return with_keyspace(state, change)
        case CreateInGroups():
            return with_carried_keyspace(state, change)
        case EnableTransactions(owner=owner, intents=intents):
            return with_carried_keyspace(_after_change(state, owner), intents)
        case AlterKeyspace():
            return with_settings(state, change)
        case DropKeyspace():
            return without_keyspace(state, change)
        case SwitchKeyspaces():
            return with_switches(state, change)
        case CreateGroups(plan=plan):
            return replace(with_groups(state, plan), epoch=state.epoch + 1)
        case DropGroup(group=group):
            return without_group(state, group)

        # Hand-overs of partitions between groups.
        case BeginHandOver():
            return with_hand_over(state, change)
        case AdvanceHandOver():
            return with_next_stage(state, change)
        case CancelHandOver(number=number):
            return without_hand_over(state, number)
        case SetTrial(trial=trial):
            return with_trial(state, trial)

        # Moves of replicas between nodes.
        case BeginChange():
            return with_change(state, change)
        case AdvanceChange():
            return with_next_step(state, change)
        case CancelChange(number=number):
            return with_cancellation(state, number)
        case SetPlan(nodes=nodes, cancelled=cancelled):
            parts: list[Change] = [*map(SetNode, nodes), *map(CancelChange, cancelled)]
            return reduce(_after_change, parts, with_plan(state, change))
        case Recover():
            state = recovered(cancelled_split(state, "the cluster was recovered from a disaster"), change)
            for replica_set_id, replicas in change.replicas.items():
                state = with_replicas(state, replica_set_id, replicas)
            return state

        # Offline leaders.
        case AdmitLeader():
            return with_leader(state, change)
        case ForgetLeader():
            return without_leader(state, change.name)
        case ChangeHome():
            return with_home(state, change)

        case _:
            return after_split_change(state, change)
