"""Translates the action of a `PlanRequest` of admin.proto into that of `planning/cluster_plan.py`."""

from collections.abc import Callable
from typing import Any, Final

from kvstore.planning import cluster_plan as plan
from kvstore.v1 import admin_pb2 as pb

_ACTIONS: Final[dict[str, Callable[[Any], plan.PlanAction]]] = {
    "leave": lambda node: plan.StageChange(plan.Leave(node)),
    "replace": lambda given: plan.StageChange(plan.Replace(given.node, given.successor)),
    "weight": lambda given: plan.StageChange(plan.SetWeight(given.node, given.weight)),
    "replicas": lambda given: plan.StageChange(plan.SetReplicas(given.keyspace, given.replicas)),
    "rebalance": lambda _: plan.StageChange(plan.Rebalance()),
    "commit": lambda given: plan.CommitPlan(given.force, given.version),
    "clear": lambda _: plan.ClearPlan(),
    "paused": plan.PauseMoves,
    "cancel": lambda _: plan.CancelPlan(),
    "drain": plan.DrainNode,
    "undrain": lambda node: plan.DrainNode(node, drained=False),
    "balancing": plan.SetBalancing,
    "gather": lambda keyspace: plan.SetGrouping(keyspace, is_whole=True),
    "spread": lambda keyspace: plan.SetGrouping(keyspace, is_whole=False),
}
_FLAGS: Final = ("rebalance", "clear", "cancel")


def decode_action(request: pb.PlanRequest) -> plan.PlanAction | None:
    """Return the action; None if the request only reads the plan."""
    name = request.WhichOneof("action")
    if name is None or (name in _FLAGS and not getattr(request, name)):
        return None
    return _ACTIONS[name](getattr(request, name))
