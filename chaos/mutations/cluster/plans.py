"""Rules of planned changes: leaves, replacements, numbers of replicas and balancing."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with, return_true, wrap_with
from kvstore.node.leaderless import hint_stores
from kvstore.node.metadata import plan_actions, plan_executor, plan_tasks
from kvstore.node.metadata.plan_actions import CommitPreview
from kvstore.node.metadata.plan_executor import PlanExecutor
from kvstore.node.metadata.plan_tasks import TaskList
from kvstore.partitioning.nodes import MembershipState
from kvstore.planning import target_load
from kvstore.planning.disk_room import DiskRoom
from kvstore.planning.failure_domains import FailureDomains, Overlap
from kvstore.planning.whole_keyspaces import WholeKeyspaces


def _nothing_found(*args: Any) -> Any:
    return ""


def _no_lines(*args: Any) -> list[str]:
    return []


def _publish_at_commit(preview_commit: Callable[..., CommitPreview]) -> Callable[..., CommitPreview]:
    def broken(*args: Any) -> CommitPreview:
        preview = preview_commit(*args)
        counts = {keyspace: resize.after for keyspace, resize in preview.command.plan.resizes.items()}
        return preview._replace(command=replace(preview.command, replicas=counts))

    return broken


def _publish_at_end(preview_commit: Callable[..., CommitPreview]) -> Callable[..., CommitPreview]:
    def broken(*args: Any) -> CommitPreview:
        preview = preview_commit(*args)
        return preview._replace(command=replace(preview.command, replicas={}))

    return broken


def _only_zones(overlap: Callable[..., Overlap]) -> Callable[..., Overlap]:
    return lambda self, row: Overlap(0, overlap(self, row).zones)


class _NeverLeaving:
    LEAVING = MembershipState.GONE


RULES = (
    Rule(
        "only-lost-nodes-are-replaced",
        "A node that is up is not declared dead.",
        replace_with(plan_actions, "_check_replace", do_nothing),
    ),
    Rule(
        "enough-nodes-stay",
        "A commit leaves at least as many nodes as a keyspace has replicas.",
        replace_with(plan_actions, "too_few_nodes", _no_lines),
    ),
    Rule(
        "losses-need-force",
        "A commit that loses a quorum or acknowledged writes needs force, and names the partitions.",
        replace_with(plan_actions, "losses", _no_lines),
    ),
    Rule(
        "moves-keep-quorums",
        "A planned move does not begin while the old or the new replicas lack a quorum.",
        replace_with(plan_tasks, "unsafe_because", _nothing_found),
    ),
    Rule(
        "gone-holds-nothing",
        "A node is gone only when it has no replica and no vote.",
        replace_with(plan_executor, "holders", _no_lines),
    ),
    Rule(
        "gone-keeps-no-hints",
        "A node that leaves is gone only when it has returned its hints.",
        replace_with(PlanExecutor, "_may_go", return_true),
    ),
    Rule(
        "leaving-takes-no-hints",
        "A node that leaves accepts no hints for further partitions.",
        replace_with(hint_stores, "MembershipState", _NeverLeaving),
    ),
    Rule(
        "more-replicas-are-published-first",
        "The settings have a larger number of replicas before any partition has it.",
        wrap_with(plan_actions, "preview_commit", _publish_at_end),
    ),
    Rule(
        "fewer-replicas-are-published-last",
        "The settings have a smaller number of replicas only after all partitions have it.",
        wrap_with(plan_actions, "preview_commit", _publish_at_commit),
    ),
    Rule(
        "groups-keep-needed-replicas",
        "A group does not shrink below the replicas of a keyspace that it got after the plan was made.",
        replace_with(TaskList, "_check_size", do_nothing),
    ),
    Rule(
        "copies-to-dead-nodes-are-cancelled",
        "A change that copies to a dead node is cancelled.",
        replace_with(plan_executor, "_futile_change", do_nothing),
    ),
    Rule(
        "moves-respect-machines",
        "Moves do not put two replicas of a partition on one machine while other machines have none.",
        wrap_with(FailureDomains, "overlap", _only_zones),
    ),
    Rule(
        "surplus-replicas-are-at-home",
        "With fewer zones than replicas, the same zone has the majority of every partition.",
        replace_with(FailureDomains, "_away", lambda self, zones: 0),
    ),
    Rule(
        "whole-keyspaces-are-not-divided",
        "A plan does not divide a keyspace that is pinned to one group, or whose load is mainly transactions.",
        replace_with(WholeKeyspaces, "fuse", do_nothing),
    ),
    Rule(
        "plans-fit-disks",
        "A plan puts no more on a node than its disk has room for.",
        replace_with(DiskRoom, "admits", return_true),
    ),
    Rule(
        "moves-wait-for-room",
        "A move does not begin if the disk has filled up since the plan.",
        replace_with(TaskList, "_lack_of_room", _nothing_found),
    ),
    Rule(
        "balancing-ignores-noise",
        "Automatic balancing begins only at a lasting difference that is wider than the one that it leaves.",
        combine(replace_with(plan_executor, "WIDE_TOLERANCE", 0.0), replace_with(plan_executor, "UNEVEN_CHECKS", 1)),
    ),
    Rule(
        "load-moves-keep-bytes-even",
        "A move that balances the load keeps the bytes of both nodes balanced.",
        replace_with(target_load._Pool, "stays_balanced", return_true),
    ),
)
