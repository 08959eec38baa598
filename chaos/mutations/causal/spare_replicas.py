"""Rules by which a replica that rests gets its writes at once, when a request waits for them."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_true, wrap_with
from kvstore.core.ids import Millis
from kvstore.replication.leaderless.deferred_stores import DeferredStores
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.messages import Store
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.multileader.spare_links import SpareLinks
from kvstore.replication.multileader.writes import OpenWrites
from kvstore.replication.spare_replicas import IdleReplicas, SpareReplicas


def _rest_for_a_second(defers: Callable[..., bool]) -> Callable[..., bool]:
    def broken(self: SpareReplicas, now: Millis, size_bytes: int, *, may_defer: bool) -> bool:
        is_deferred = defers(self, now, size_bytes, may_defer=may_defer)
        if is_deferred:
            self.due_at = Millis(now + 1_000)
        return is_deferred

    return broken


def _ignore_quorum(defer: Callable[..., Any]) -> Callable[..., Any]:
    def broken(self: DeferredStores, state: ReplicaState, now: Millis, message: Store, needed: int) -> Any:
        return defer(self, state, now, message, 1)

    return broken


def _send_only_when_due(self: DeferredStores, state: ReplicaState, now: Millis, out: Effects) -> None:
    if now >= self.spares.due_at:
        self.send(out)


RULES = (
    Rule(
        "stalls-end-a-rest",
        "Spare replicas get their writes when the others have confirmed nothing for one interval.",
        wrap_with(SpareReplicas, "defers", _rest_for_a_second),
    ),
    Rule(
        "only-idle-replicas-rest",
        "No replica rests while a second one serves clients.",
        replace_with(IdleReplicas, "are_idle", return_true),
        mode="leaderless",
    ),
    Rule(
        "stops-end-a-rest",
        "A node that stops sends the writes that it has collected for spare replicas.",
        replace_with(SpareReplicas, "disable", do_nothing),
        mode="leaderless",
    ),
    Rule(
        "large-quorums-end-a-rest",
        "A leaderless write that needs more than a majority goes to all replicas at once.",
        wrap_with(DeferredStores, "defer", _ignore_quorum),
        mode="leaderless",
    ),
    Rule(
        "reads-end-a-rest",
        "No message to a leaderless replica overtakes the writes that were collected for it.",
        replace_with(DeferredStores, "end_step", _send_only_when_due),
        mode="leaderless",
    ),
    Rule(
        "chosen-quorums-end-a-rest",
        "A multi-leader write with a chosen quorum goes to all replicas at once.",
        replace_with(OpenWrites, "awaits_quorum", property(lambda self: False)),
        mode="multileader",
    ),
    Rule(
        "lost-leaders-end-a-rest",
        "When a leader goes down, the near replicas exchange its writes at once.",
        replace_with(SpareLinks, "on_down", do_nothing),
        mode="multileader",
    ),
)
