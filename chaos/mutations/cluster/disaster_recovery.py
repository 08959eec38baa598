"""Rules of the recovery from a disaster."""

from collections.abc import Callable, Mapping
from typing import Any

from chaos.mutations.patching import Rule, replace_with, return_true, wrap_with
from kvstore.core.ids import NodeId
from kvstore.node.metadata import keyspace_planning, recovery_planning
from kvstore.partitioning.replica_change import ReplicaSet
from kvstore.planning import recovery_plan
from kvstore.planning.recovery_plan import RecoveryPlan, ReplicaState
from kvstore.replication.leaderless.recovery import Recovery as LeaderlessRecovery
from kvstore.replication.multileader import state_transfer


def _first_replica(states: Mapping[NodeId, ReplicaState]) -> NodeId | None:
    return min((node for node, state in states.items() if state.last.index), default=None)


def _without_change(original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda replicas, *others: original(ReplicaSet(replicas.replicas), *others)


def _complete_without_sources(plan: Callable[..., None]) -> Callable[..., None]:
    def broken(self: LeaderlessRecovery, state: Any, old: Any) -> None:
        plan(self, state, old)
        if state.configuration.is_current and state.configuration.replicas == (state.me,):
            self.rebuild = None
            state.lacks_records = state.gc_epochs.needs_floor = False

    return broken


def _on_any_node(nodes_for: Callable[..., Any]) -> Callable[..., Any]:
    return lambda state, settings, recovering=(): nodes_for(state, settings)


RULES = (
    Rule(
        "empty-leaders-wait",
        "A multileader replica that has lost its disk serves nothing until it has a source.",
        replace_with(state_transfer, "_may_serve_without_source", return_true),
        mode="multileader",
    ),
    Rule(
        "empty-leaderless-replicas-wait",
        "The only replica of a leaderless partition serves nothing after the loss of its disk.",
        wrap_with(LeaderlessRecovery, "plan", _complete_without_sources),
        mode="leaderless",
    ),
    Rule(
        "lost-partitions-take-no-writes",
        "A leaderless partition that waits for an operator acknowledges no write, which the recovery would delete.",
        replace_with(LeaderlessRecovery, "may_be_given_up", lambda self, state: False),
        mode="leaderless",
    ),
    Rule(
        "new-partitions-avoid-lost-disks",
        "A new partition does not get all its replicas on nodes that would take them for lost ones.",
        wrap_with(keyspace_planning, "_nodes_for", _on_any_node),
    ),
    Rule(
        "the-newest-log-continues",
        "A Raft group without a quorum continues with the replica that has the newest log.",
        replace_with(recovery_plan, "newest_replica", _first_replica),
    ),
    Rule(
        "lost-writes-end-the-timeline",
        "A recovery that may lose acknowledged writes gives the cluster a new timeline.",
        replace_with(RecoveryPlan, "needs_timeline", False),
    ),
    Rule(
        "an-adoption-precedes-the-recovery-of-its-source",
        "A recovery deletes no replica whose rows the target of a hand-over has yet to adopt.",
        replace_with(recovery_planning, "_without_source", lambda plan, hand_over, inventories: plan),
    ),
    Rule(
        "replicas-of-a-change-continue",
        "A partition does not begin empty while a replica of its change is complete.",
        wrap_with(recovery_plan, "_recover_causal", _without_change),
    ),
)
