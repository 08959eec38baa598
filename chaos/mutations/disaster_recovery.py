"""Rules of the recovery from a disaster."""

from collections.abc import Mapping

from chaos.mutations.patching import Rule, replace_with
from kvstore.core.ids import NodeId
from kvstore.placement import recovery_plan
from kvstore.placement.recovery_plan import RecoveryPlan, ReplicaState


def _first_replica(states: Mapping[NodeId, ReplicaState]) -> NodeId | None:
    return min((node for node, state in states.items() if state.last.index), default=None)


RULES = (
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
)
