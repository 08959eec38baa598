"""Random histories of the metadata: keyspaces of all modes come and go, the level rises, partitions are handed over."""

from random import Random

from kvstore.core.format_levels import SERVED_LEVEL
from kvstore.core.ids import ClusterId, NodeId, TimelineId
from kvstore.data_model.log_entries import Seal
from kvstore.node.metadata.commands.apply import apply_command
from kvstore.node.metadata.commands.cluster import FormCluster, RaiseLevel
from kvstore.node.metadata.commands.hand_overs import AdvanceHandOver, BeginHandOver
from kvstore.node.metadata.commands.keyspaces import CreateKeyspace, DropKeyspace
from kvstore.node.metadata.keyspace_planning import plan_in_groups
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.nodes import NodeInfo

NODES = tuple(NodeInfo(NodeId(f"n{number}"), f"z{number}") for number in (1, 2, 3))
NAMES = tuple(node.id for node in NODES)
FORM = FormCluster(ClusterId("demo"), TimelineId(7), NODES)


def _next_stage(state):
    return AdvanceHandOver(state.hand_over.number, state.hand_over.stage, Seal(state.hand_over.number, 1, 1, 1))


def handed_over(state, partition, target):
    state = apply_command(state, BeginHandOver(partition, target))
    while state.hand_over is not None:
        state = apply_command(state, _next_stage(state))
    return state


def history(seed, length=400):
    """Return the changes, and the states before the first one and after each."""
    rng, changes = Random(seed), [FORM]
    states = [Metadata(), apply_command(Metadata(), changes[0])]
    names = [f"k{number}" for number in range(rng.choice([3, 30, 300]))]
    while len(changes) < length:
        changes.append(_next_change(rng, states[-1], rng.choice(names)))
        states.append(apply_command(states[-1], changes[-1]))
    return changes, states


def _next_change(rng, state, name):
    if state.level == 1 and rng.random() < 0.05:
        return RaiseLevel(SERVED_LEVEL)
    if state.hand_over is not None and rng.random() < 0.8:
        return _next_stage(state)
    keyspace = state.keyspaces.get(name)
    if keyspace is None:
        settings = Settings(name, rng.choice(["leader"] * 5 + ["leaderless"]), partitions=rng.choice([1, 2, 8]))
        if state.level > 1 and settings.mode == "leader":
            return plan_in_groups(state, settings, if_absent=False)
        return CreateKeyspace(settings, tuple(tuple(rng.sample(NAMES, 3)) for _ in range(settings.partitions)))
    if keyspace.settings.mode == "leader" and state.groups and state.hand_over is None and rng.random() < 0.5:
        return BeginHandOver(rng.choice(keyspace.partitions).id, rng.choice(state.groups).id)
    return DropKeyspace(name)
