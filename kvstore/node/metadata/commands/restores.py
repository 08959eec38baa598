"""The metadata command that ends a restore: staged keyspaces take their final names (`core/staged_names.py`).

A keyspace keeps its id and its partitions, so no row moves. The keyspace that had the name is dropped in the same step.
"""

import msgspec
from msgspec.structs import replace

from kvstore.core.errors import KeyspaceExists, Unavailable, UnknownKeyspace
from kvstore.core.format_levels import Feature, require_level
from kvstore.core.staged_names import final_name, intents_name, is_staged
from kvstore.core.text_format import quoted
from kvstore.node.metadata.commands.keyspaces import DropKeyspace, replace_keyspace, without_keyspace
from kvstore.node.metadata.state import Metadata
from kvstore.node.requests.cluster_requests import KeyspaceSwitch, SwitchKeyspacesRequest
from kvstore.partitioning.alteration import altered
from kvstore.partitioning.keyspace_table import KeyspaceTable
from kvstore.partitioning.keyspaces import Keyspace


class SwitchKeyspaces(msgspec.Struct, frozen=True, tag="switch keyspaces"):
    """Make all of these switches, or none."""

    switches: tuple[KeyspaceSwitch, ...]


def plan_switches(state: Metadata, request: SwitchKeyspacesRequest) -> SwitchKeyspaces:
    """Raises NotYetAvailable."""
    require_level(Feature.STAGED_RESTORES, state.level)
    return SwitchKeyspaces(request.switches)


def with_switches(state: Metadata, command: SwitchKeyspaces) -> Metadata:
    """Raises UnknownKeyspace, KeyspaceExists or Unavailable."""
    for switch in command.switches:
        staged = _restored_keyspace(state.keyspaces, switch)
        if (replaced := replaced_by(state.keyspaces, switch)) is not None:
            if switch.revision not in (state.keyspaces.decider_of(replaced).revision, None):
                raise Unavailable(f"nothing was replaced: {quoted(switch.name)} was changed meanwhile; try again")
            state = _with_grouping_of(state, replaced, staged)
            state = without_keyspace(state, DropKeyspace(switch.name))

        if is_staged(staged.name):
            if (intents := state.keyspaces.intents_of(staged)) is not None:
                state = _renamed(state, intents, intents_name(switch.name))
            state = _renamed(state, staged, switch.name)
    return state


def _with_grouping_of(state: Metadata, replaced: Keyspace, staged: Keyspace) -> Metadata:
    """Pass on whether the keyspace stays in one group, because the same application will use the restored one."""
    groupings = state.plan.groupings
    grouping = groupings.get(state.keyspaces.decider_of(replaced).id)
    heir = state.keyspaces.decider_of(staged)
    if grouping is None or heir.settings.mode != "leader":
        return state
    return replace(state, plan=replace(state.plan, groupings=groupings | {heir.id: grouping}))


def _renamed(state: Metadata, staged: Keyspace, name: str) -> Metadata:
    settings = replace(staged.settings, name=name, is_incomplete=False, is_dropping=False)
    state = replace(state, keyspaces=state.keyspaces.without(staged), plan=state.plan.without_keyspace(staged.name))
    return replace_keyspace(state, altered(staged, settings))


def replaced_by(keyspaces: KeyspaceTable, switch: KeyspaceSwitch) -> Keyspace | None:
    """Return the keyspace that a switch drops; a repeated one drops none. Raises UnknownKeyspace or KeyspaceExists."""
    restored = _restored_keyspace(keyspaces, switch)
    present = keyspaces.get(switch.name)
    if present is None or present.id == restored.id:
        return None
    if not present.has_had_id(switch.replaced):
        message = f"another client has created the keyspace {quoted(switch.name)} meanwhile"
        raise KeyspaceExists(message, keyspace=switch.name)
    return present


def _restored_keyspace(keyspaces: KeyspaceTable, switch: KeyspaceSwitch) -> Keyspace:
    keyspace = keyspaces.by_any_id(switch.staged)
    if keyspace is None or final_name(keyspace.name) != switch.name:
        raise UnknownKeyspace(f"the staged keyspace for {quoted(switch.name)} was dropped")
    return keyspace
