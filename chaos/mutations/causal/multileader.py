"""Rules of multileader replicas: causal order, durability, and state transfer between leaders."""

from collections.abc import Callable
from functools import partial
from typing import Any

from chaos.mutations.patching import (
    Rule,
    combine,
    do_nothing,
    replace_with,
    replaced,
    return_false,
    return_true,
    wrap_with,
)
from kvstore.clocks.causality import Context, Sibling, Versions, descends
from kvstore.core.ids import Millis
from kvstore.core.ranges import is_within
from kvstore.node.feeds.multileader_feed import VectorFeed
from kvstore.node.multileader.delayed_answers import DelayedAnswers
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.step.output import StepOutput
from kvstore.replication import write_rules
from kvstore.replication.leaderless import plain_puts as leaderless_puts
from kvstore.replication.multileader import (
    causal_buffer,
    conflict_policies,
    inbox,
    kept_log,
    log_retention,
    plain_puts,
    record_changes,
    row_repair,
    state_source,
    state_transfer,
    tombstone_gc,
    writes,
)
from kvstore.replication.multileader.change_sets import ChangeSet, decode_change_set
from kvstore.replication.multileader.effects import Answer, Effects
from kvstore.replication.multileader.fetch_hold import FetchHold
from kvstore.replication.multileader.inbox import Inbox
from kvstore.replication.multileader.lagging_peers import LaggingPeers
from kvstore.replication.multileader.local_reads import LocalReads
from kvstore.replication.multileader.log import Log
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.messages import Applied, Commits
from kvstore.replication.multileader.record_changes import apply_change_set
from kvstore.replication.multileader.recovery import Recovery
from kvstore.replication.multileader.replica import MultileaderReplica
from kvstore.replication.multileader.row_repair import RowRepair
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.multileader.state_transfer import LEAVES, TREE_BITS, StateTransfer
from kvstore.replication.multileader.step_log import StepLog
from kvstore.server.offline_leaders.sync_barrier import SyncBarrier


def _ignore_dependencies(change_set: ChangeSet, vector: Context) -> bool:
    return vector.get(change_set.origin, 0) == change_set.first - 1


def _refuse_overlap(change_set: ChangeSet, vector: Context) -> bool:
    return vector.get(change_set.origin, 0) == change_set.first - 1 and descends(vector, change_set.needs)


def _only_present_actor(self: ReplicaState, has: Context) -> set[int]:
    return {self.actor}


def _only_present_writes(init: Callable[..., None]) -> Callable[..., None]:
    def broken(self: SyncBarrier, leader: MultileaderReplica) -> None:
        init(self, leader)
        self._local_vector = {leader.state.actor: leader.state.counter}

    return broken


def _apply_twice(original: Callable[..., None]) -> Callable[..., None]:
    def broken(self: Inbox, state: ReplicaState, now: Any, sender: Any, message: Commits, out: Effects) -> None:
        for data in message.change_sets:
            change_set = decode_change_set(data)
            if state.vector.get(change_set.origin, 0) == change_set.last:
                apply_change_set(state, change_set, data, self._recovery.goal)
        original(self, state, now, sender, message, out)

    return broken


def _take_other_state(ours: Versions, seen: Context, theirs: Versions, their_seen: Context) -> list[Sibling]:
    return list(theirs.siblings)


def _ignore_seen(concurrent: Callable[..., list[Sibling]]) -> Callable[..., list[Sibling]]:
    def broken(ours: Versions, seen: Context, theirs: Versions, their_seen: Context) -> list[Sibling]:
        return concurrent(ours, {}, theirs, {})

    return broken


def _merge_once(merge: Callable[..., None]) -> Callable[..., None]:
    def broken(self: StateTransfer, *arguments: Any) -> None:
        merge(self, *arguments)
        self._differing.clear()

    return broken


def _place_within_merge(offset_in_log: Callable[..., Any]) -> Callable[..., Any]:
    def broken(self: VectorFeed, position: Context) -> Any:
        with replaced(self.partition.replica.state, "is_recovering", False):  # type: ignore[arg-type]
            return offset_in_log(self, position)

    return broken


def _finish_early(self: StateTransfer, vector: Context) -> bool:
    return self.goal is not None


def _reset_merged_vector(init: Callable[..., None]) -> Callable[..., None]:
    def broken(self: MultileaderReplica, **arguments: Any) -> None:
        init(self, **arguments)
        self.state.merged_vector = {}

    return broken


def _drop_missing_keys(init: Callable[..., None]) -> Callable[..., None]:
    return lambda self, **arguments: init(self, **{**arguments, "missing_keys": ()})


def _send_before_fsync(end_step: Callable[..., None]) -> Callable[..., None]:
    def broken(self: StepLog, replica: ReplicaState, wall_ms: int, out: Effects) -> None:
        end_step(self, replica, wall_ms, out)
        persisted = replica.persisted
        replica.persisted = replica.log.last
        for link in replica.links.values():
            link.send(replica, out)
        replica.persisted = persisted

    return broken


def _reply_before_fsync(self: LocalReads, request_id: int, answer: Answer, keys: list[bytes], out: Effects) -> None:
    out.replies.append((request_id, answer))


def _only_damaged_rows(self: RowRepair, start: bytes, end: bytes) -> list[bytes]:
    return [key for key in self._required_vectors if is_within(key, start, end)]


def _find_no_gaps(self: Link, leader: ReplicaState, now: Millis, out: Any) -> set[int]:
    return set()


def _give_up_alone(self: StateTransfer, *arguments: Any) -> list[Link]:
    return []


def _ignore_copied_writes(after: Callable[..., Versions]) -> Callable[..., Versions]:
    def broken(self: Any, known: Versions, change: Any) -> Versions:
        with replaced(conflict_policies, "covers", return_false):
            return after(self, known, change)

    return broken


def _take_sender_for_source(on_truncated: Callable[..., None]) -> Callable[..., None]:
    def broken(self: Recovery, state: ReplicaState, now: Any, sender: Any, *arguments: Any) -> None:
        with replaced(state.links[sender], "catching_up", False):  # type: ignore[arg-type]
            on_truncated(self, state, now, sender, *arguments)

    return broken


def _take_any_vector(on_applied: Callable[..., None]) -> Callable[..., None]:
    def broken(self: Link, leader: ReplicaState, message: Applied, vector: Context, out: Effects) -> None:
        on_applied(self, leader, message, vector, out)
        self._probe_id = 0

    return broken


def _drop_nothing(key: bytes, seen: Context, before: Versions, after: Versions) -> list[Any]:
    return []


_multileader_rule = partial(Rule, mode="multileader")


def _ignore_kept_log(method: Callable[..., Any]) -> Callable[..., Any]:
    def broken(*arguments: Any, **options: Any) -> Any:
        leader = next(each for each in arguments if isinstance(each, ReplicaState))
        with replaced(leader, "has_kept_log", False):  # type: ignore[arg-type]  # an instance works, too
            return method(*arguments, **options)

    return broken


RULES = (
    _multileader_rule(
        "causes-first",
        "A change set is applied after all change sets that it depends on.",
        combine(
            replace_with(inbox, "is_ready", _ignore_dependencies),
            replace_with(causal_buffer, "is_ready", _ignore_dependencies),
        ),
    ),
    _multileader_rule(
        "applied-once",
        "A change set that is received twice is applied once.",
        wrap_with(Inbox, "_on_change_sets", _apply_twice),
    ),
    _multileader_rule(
        "applied-is-on-disk",
        "A leader acknowledges change sets of others after they are on its disk.",
        replace_with(StepOutput, "send_after_fsync", StepOutput.send),
    ),
    _multileader_rule(
        "sent-is-on-disk",
        "A leader sends its writes to others after they are on its own disk.",
        wrap_with(StepLog, "end_step", _send_before_fsync),
    ),
    _multileader_rule(
        "shown-is-on-disk",
        "A read returns only values that are on disk.",
        replace_with(LocalReads, "answer", _reply_before_fsync),
    ),
    _multileader_rule(
        "own-writes-stay",
        "A leader that receives the state of another one keeps its own writes.",
        replace_with(conflict_policies, "concurrent", _take_other_state),
    ),
    _multileader_rule(
        "writes-follow-reads",
        "A write waits until the leader has applied what its client has seen.",
        combine(replace_with(writes, "includes", return_true), replace_with(plain_puts, "includes", return_true)),
    ),
    _multileader_rule(
        "deletes-stay",
        "A value that another leader had received and no longer has is deleted.",
        wrap_with(conflict_policies, "concurrent", _ignore_seen),
    ),
    _multileader_rule(
        "tombstones-wait",
        "Where the last writer wins, a tombstone is collected only when no older write can arrive any more.",
        replace_with(tombstone_gc, "covers", return_true),
    ),
    _multileader_rule(
        "compared-at-rest",
        "A leader applies no change sets of others while it compares its state with another leader's.",
        replace_with(Recovery, "is_fetching", property(return_false)),
    ),
    _multileader_rule(
        "fits-before-served",
        "A leader that merges another leader's state serves no requests until all dependencies are complete.",
        replace_with(StateTransfer, "is_complete", _finish_early),
    ),
    _multileader_rule(
        "merges-run-to-their-end",
        "A leader counts a fetched state as applied only after the last step of its merge.",
        wrap_with(StateTransfer, "_merge", _merge_once),
    ),
    _multileader_rule(
        "merges-keep-only-own-cursors",
        "A leader that merges a fetched state does not continue a watch by the vector of its cursor.",
        combine(
            wrap_with(VectorFeed, "offset_in_log", _place_within_merge),
            replace_with(MultileaderPartition, "continues_feed_in_merge", return_true),
        ),
    ),
    _multileader_rule(
        "transfer-restarts-if-its-source-goes-back",
        "A transfer begins again if its source has lost writes since an earlier answer.",
        replace_with(StateTransfer, "_has_source_lost_writes", return_false),
    ),
    _multileader_rule(
        "partners-merge-before-giving-up",
        "A leader merges the states of the other nodes that are catching up before it declares lost writes applied.",
        replace_with(StateTransfer, "_partners", _give_up_alone),
    ),
    _multileader_rule(
        "unfinished-copies-roll-back",
        "A leader whose copy depends on lost writes returns to the state of a complete leader, if there is one.",
        replace_with(StateTransfer, "_rollback_source", do_nothing),
    ),
    _multileader_rule(
        "given-up-writes-are-marked",
        "An offline leader that has writes which the cluster has given up keeps its values, and reports that.",
        replace_with(state_transfer, "marks_of", lambda lost, applied: {}),
    ),
    _multileader_rule(
        "copied-rows-take-no-older-sums",
        "A write adds nothing to a CRDT that was copied after it.",
        wrap_with(conflict_policies.MergePolicy, "after", _ignore_copied_writes),
    ),
    _multileader_rule(
        "rows-ahead-cover-earlier-writes",
        "In a merge, a row that is ahead of its leader's vector replaces the earlier writes of its actors.",
        replace_with(record_changes, "merged_ahead", lambda policy, *sides: policy.merged(*sides)),
    ),
    _multileader_rule(
        "rollback-restores-replaced-values",
        "A leader that rolls back lost writes gets back the values that they had replaced.",
        replace_with(record_changes, "rolled_back", conflict_policies.merged_ahead),
    ),
    _multileader_rule(
        "no-transfer-for-incomplete-leaders",
        "No state transfer begins for writes that only a leader has that is catching up.",
        wrap_with(Recovery, "on_truncated", _take_sender_for_source),
    ),
    _multileader_rule(
        "transfer-rejects-damaged-pages",
        "A leader takes no page with damaged rows while another leader may have these rows.",
        replace_with(StateTransfer, "_rejects_damage", return_false),
    ),
    _multileader_rule(
        "hashes-show-damaged-keys",
        "The hashes that a leader offers for a state transfer match no other leader's where it has a damaged key.",
        replace_with(state_source, "_offered_hashes", lambda replica, tree: tree.hashes(TREE_BITS, LEAVES)),
    ),
    _multileader_rule(
        "dropped-values-are-recorded",
        "A leader records in its ledger each value that last writer wins drops in favour of a concurrent one.",
        replace_with(conflict_policies.LastWriterWins, "lost", lambda self, known, change: []),
    ),
    _multileader_rule(
        "unseen-values-are-recorded",
        "A replica records the stored value that last writer wins drops for a write whose client had not seen it.",
        combine(
            replace_with(write_rules, "dropped_unseen", _drop_nothing),
            replace_with(leaderless_puts, "dropped_unseen", _drop_nothing),
        ),
    ),
    _multileader_rule(
        "records-ahead-are-not-copied",
        "A leader reports a repaired key as damaged until it has applied what the new record depends on.",
        replace_with(RowRepair, "damaged_keys", _only_damaged_rows),
    ),
    _multileader_rule(
        "repairs-advance-the-clock",
        "A write after the repair of a row gets a larger timestamp than the repaired value.",
        replace_with(row_repair, "observe_writes", do_nothing),
    ),
    _multileader_rule(
        "offline-log-keeps-unsent-writes",
        "An offline leader keeps its writes in its log until two nodes have them, whatever else the nodes lack.",
        replace_with(log_retention, "_unreplicated_from", lambda replica, upto: upto),
    ),
    _multileader_rule(
        "missing-keys-survive-restart",
        "A leader refuses the keys that its copy lacks, also after a restart.",
        wrap_with(MultileaderReplica, "__init__", _drop_missing_keys),
    ),
    _multileader_rule(
        "damage-reports-expire",
        "A leader does not take a key for lost once it has applied a later change of it.",
        replace_with(RowRepair, "on_changed", do_nothing),
    ),
    _multileader_rule(
        "goal-survives-restart",
        "A state transfer after a restart also waits for the writes that the records of the interrupted one depend on.",
        wrap_with(MultileaderReplica, "__init__", _reset_merged_vector),
    ),
    _multileader_rule(
        "lacked-is-sent",
        "Commits that a leader lacks for a while are sent by any leader that has them, whatever the topology.",
        replace_with(Link, "_find_stuck", _find_no_gaps),
    ),
    _multileader_rule(
        "former-actors-are-sent",
        "An offline leader on a copy of its folder keeps and sends the unsent writes of its former actors.",
        replace_with(ReplicaState, "own_actors_for", _only_present_actor),
    ),
    _multileader_rule(
        "former-actors-survive-restart",
        "An offline leader finds its former actors in its log at each start.",
        replace_with(Log, "load_former_actors", do_nothing),
    ),
    _multileader_rule(
        "sync-waits-for-former-actors",
        "The sync of an offline leader also waits for the writes of its former actors.",
        wrap_with(SyncBarrier, "__init__", _only_present_writes),
    ),
    _multileader_rule(
        "overlapping-change-sets-apply",
        "A change set is applied also if an overlapping one has brought some of its numbers.",
        replace_with(inbox, "is_ready", _refuse_overlap),
    ),
    _multileader_rule(
        "tombstones-await-kept-log",
        "A leader keeps its tombstones until it has applied the log of its older disk.",
        wrap_with(tombstone_gc.TombstoneCollector, "stable_vector", _ignore_kept_log),
    ),
    _multileader_rule(
        "kept-logs-are-announced",
        "The other leaders keep their tombstones while one applies the log of its older disk.",
        combine(
            wrap_with(ReplicaState, "applied", _ignore_kept_log),
            replace_with(kept_log, "_may_undo_delete", return_false),  # a second guard
        ),
    ),
    _multileader_rule(
        "new-vectors-answer-a-probe",
        "A vector counts as new only if it answers a probe, because any other may have been delayed.",
        wrap_with(Link, "on_applied", _take_any_vector),
    ),
    _multileader_rule(
        "stalled-fetches-lose-the-log",
        "A log does not grow without limit for a leader whose state transfer has stalled.",
        replace_with(FetchHold, "is_stalled", return_false),
    ),
    Rule(
        "lagging-leaders-slow-writers",
        "Bulk writers are slowed down while another leader is far behind and makes progress.",
        replace_with(DelayedAnswers, "add_write", do_nothing),
        mode="multileader",
    ),
    Rule(
        "logs-wait-for-lagging-leaders",
        "A log exceeds its limit for a leader that gains on it, so that one state transfer is enough.",
        replace_with(LaggingPeers, "log_needed_from", lambda self, replica, upto: upto),
        mode="multileader",
    ),
)
