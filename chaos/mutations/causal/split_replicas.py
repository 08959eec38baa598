"""Rules by which the replicas of a keyspace divide their rows in a split."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false, wrap_with
from kvstore.core.ids import Millis
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.metadata.state import Metadata
from kvstore.node.replicas import unsealed_parents
from kvstore.node.replicas.replica_lifecycle import ReplicaLifecycle
from kvstore.node.split import children, copies
from kvstore.node.split.copies import SplitCopies
from kvstore.node.split.member import SplitMember
from kvstore.node.split.parent_copy import ParentCopy
from kvstore.node.step.output import StepOutput
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import OUTCOME
from kvstore.storage.split_records import SplitPosition

Method = Callable[..., Any]
FENCE_MS = 2_000


def _ignoring_the_mirror(original: Method) -> Method:
    def backfill(self: ParentCopy, batch: DiskBatch, rows_max: int) -> None:
        self.mirrored.clear()
        original(self, batch, rows_max)

    return backfill


def _skipping(is_skipped: Callable[[bytes, bytes | None], bool]) -> Callable[[Method], Method]:
    def wrap(original: Method) -> Method:
        def copy_row(self: ParentCopy, batch: DiskBatch, key: bytes, row: bytes | None) -> None:
            if not is_skipped(key, row):
                original(self, batch, key, row)

        return copy_row

    return wrap


def _open_unfenced(original: Method) -> Method:
    def open_replica(self: ReplicaLifecycle, batch: DiskBatch, partition_id: Any, *others: Any) -> None:
        original(self, batch, partition_id, *others)
        if (parent := self._replicas.causal_partition(partition_id)) is not None:
            parent.follow_split(None, is_sealed=False)

    return open_replica


def _lift_by_timer(original: Method) -> Method:
    def step(self: SplitMember, out: StepOutput, is_heartbeat: bool) -> None:
        original(self, out, is_heartbeat)
        since: dict[SplitPosition, Millis] = vars(self).setdefault("since", {})
        for partition_id, copy in self._causal_copies.by_parent.items():
            parent = self._replicas.causal_partition(partition_id)
            waited_ms = out.now.monotonic - since.setdefault(copy.record.position, out.now.monotonic)
            if parent is not None and parent.is_fenced and waited_ms > FENCE_MS:
                parent.follow_split(None, is_sealed=False)

    return step


def _keep_actor(original: Method) -> Method:
    def open_replica(self: ReplicaLifecycle, batch: DiskBatch, partition_id: Any, *others: Any) -> None:
        original(self, batch, partition_id, *others)
        if isinstance(opened := self._replicas.by_id(partition_id), LeaderlessPartition):
            actors = vars(self).setdefault("actors", {})
            first_actor = actors.setdefault(opened.keyspace.name, opened.replica.state.actor)
            if opened.keyspace.ancestors:
                opened.replica.state.actor = first_actor

    return open_replica


def _of_any_attempt(original: Method) -> Method:
    def result_of(sealed_at: SplitPosition, metadata: Metadata) -> Any:
        last = metadata.last_split
        return last and original(sealed_at._replace(attempt=last.split.attempt), metadata)

    return result_of


RULES = (
    Rule(
        "children-inherit-outcomes",
        "The children of a split get the outcomes of their parent, so a retry is not executed again.",
        wrap_with(ParentCopy, "copy_row", _skipping(lambda key, row: key.startswith(OUTCOME))),
        mode="split-leaderless",
    ),
    Rule(
        "children-inherit-the-vector",
        "A multileader child begins with the vector of its parent, which covers the contexts that clients hold.",
        wrap_with(children, "first_entry", lambda original: lambda vector: original({})),
        mode="split-multileader",
    ),
    Rule(
        "children-draw-new-actors",
        "A child counts its writes from one, so it must not keep the actor of its parent.",
        wrap_with(ReplicaLifecycle, "_open_replica", _keep_actor),
        mode="split-leaderless",
    ),
    Rule(
        "copies-follow-flushes",
        "What a parent flushes during a split is written to its children, too.",
        replace_with(SplitCopies, "mirror", do_nothing),
        mode="split-multileader",
    ),
    Rule(
        "copies-follow-removed-rows",
        "A row that a parent removes during a split is removed in its child, too.",
        wrap_with(ParentCopy, "copy_row", _skipping(lambda key, row: row is None)),
        mode="split-multileader",
    ),
    Rule(
        "backfill-skips-mirrored-rows",
        "The copy of a parent does not overwrite the rows of a flush that is on its way to the disk.",
        wrap_with(ParentCopy, "backfill", _ignoring_the_mirror),
        mode="split-multileader",
    ),
    Rule(
        "fences-survive-restarts",
        "A parent that was fenced refuses clients after a restart, even if its metadata is older.",
        wrap_with(ReplicaLifecycle, "_open_replica", _open_unfenced),
        mode="split-multileader",
    ),
    Rule(
        "no-timer-lifts-a-fence",
        "A parent that is cut off stays fenced, because its children may serve.",
        wrap_with(SplitMember, "step", _lift_by_timer),
        mode="split-multileader",
    ),
    Rule(
        "splits-report-hints",
        "A node reports its hints for a parent, which the switch would delete.",
        replace_with(SplitMember, "_has_hints", return_false),
        mode="split-leaderless",
    ),
    Rule(
        "unsealed-children-recover",
        "A node without the seal of a parent opens the children as recovering, never as empty.",
        replace_with(ReplicaLifecycle, "_is_child", return_false),
        mode="split-leaderless",
    ),
    Rule(
        "seals-name-their-attempt",
        "Only the seal of the attempt that has switched makes children of the copied rows.",
        wrap_with(copies, "_result_of", _of_any_attempt),
        mode="split-leaderless",
    ),
    Rule(
        "unsealed-parents-are-set-aside",
        "The keys of a parent on an older disk are saved and reported if its children may lack some writes.",
        replace_with(unsealed_parents, "_values_of", lambda state, now: iter(())),
        mode="split-multileader",
    ),
)
