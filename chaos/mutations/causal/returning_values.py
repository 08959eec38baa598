"""Rules that keep a deleted or replaced value from returning as a twin or in a fold."""

from collections.abc import Callable
from functools import partial
from typing import Any

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false, return_true, wrap_with
from kvstore.clocks import causality
from kvstore.clocks.causality import Context, Dot, Sibling, Versions
from kvstore.core.ids import Instant, Millis, NodeId
from kvstore.crdt.merge_functions.merger import Merger
from kvstore.node.causal.causal_partition import CausalPartition
from kvstore.node.causal.operations import RecentOperations
from kvstore.node.storage.client_table import ClientTable
from kvstore.replication import write_rules
from kvstore.replication.crdt import twins
from kvstore.replication.crdt.twins import Twins
from kvstore.replication.leaderless import operation_copy as leaderless_copy
from kvstore.replication.leaderless import record_store
from kvstore.replication.leaderless import replica as leaderless_replica
from kvstore.replication.leaderless import state as leaderless_state
from kvstore.replication.leaderless.anti_entropy import horizon as leaderless_horizon
from kvstore.replication.leaderless.anti_entropy.horizon import Horizon as LeaderlessHorizon
from kvstore.replication.leaderless.damaged_rows import RowRepair
from kvstore.replication.leaderless.earlier_updates import EarlierUpdates
from kvstore.replication.multileader import corrections, record_changes, writes
from kvstore.replication.multileader import horizon as multileader_horizon
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.corrections import Corrections
from kvstore.replication.multileader.effects import WriteRequested
from kvstore.replication.multileader.horizon import Horizon as MultileaderHorizon
from kvstore.replication.multileader.operation_copy import OperationCopy
from kvstore.replication.multileader.record_changes import apply_own_write
from kvstore.replication.multileader.recovery import Recovery
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.multileader.step_log import StepLog
from kvstore.replication.write_rules import Proposal, Ruling
from kvstore.storage.engine import DiskBatch


def _find_none(*args: Any) -> list[Any]:
    return []


def _find_no_nodes(*args: Any) -> set[NodeId]:
    return set()


def _end_with_bound(original: Callable[..., bool]) -> Callable[..., bool]:
    def broken(self: leaderless_copy.OperationCopy, *others: Any) -> bool:
        is_valid = original(self, *others)
        self.is_complete = True
        return is_valid

    return broken


def _ignore_damage(original: Callable[..., None]) -> Callable[..., None]:
    def broken(state: leaderless_state.ReplicaState, *others: Any) -> None:
        row_repair, state.row_repair = state.row_repair, RowRepair()
        original(state, *others)
        state.row_repair = row_repair

    return broken


def _name_own_updates(original: Callable[..., bytes]) -> Callable[..., bytes]:
    def broken(self: EarlierUpdates, known: Versions, actor: int) -> bytes:
        own = tuple(each for each in known.siblings if each.actor == actor)
        return original(self, Versions(known.context, own), actor)

    return broken


def _hide_other_folds(original: Callable[..., None]) -> Callable[..., None]:
    def broken(state: ReplicaState, merger: Merger, change: Change, known: Versions, after: Versions) -> None:
        plain = tuple(each for each in known.siblings if each.client)
        original(state, merger, change, Versions(known.context, plain), after)

    return broken


def _stop_before_dot(seen: Context, sibling: Sibling) -> None:
    seen[sibling.actor] = min(seen[sibling.actor], sibling.counter - 1)


def _keep_actor(state: ReplicaState) -> Dot:
    return Dot(state.actor, state.counter + 1)


def _advance_unheard(self: LeaderlessHorizon, state: leaderless_state.ReplicaState, now: Millis) -> list[NodeId]:
    self.timestamp = state.table.timestamp
    return []


def _largest_timestamp(self: RecentOperations) -> int:
    return self.timestamp


def _sweep_by_age(original: Callable[..., None]) -> Callable[..., None]:
    def broken(self: ClientTable, batch: DiskBatch, timestamp: int, rows_max: int, feed_start: Any = None) -> None:
        original(self, batch, timestamp, rows_max)

    return broken


def _store_merged_value(original: Callable[..., list[Ruling]]) -> Callable[..., list[Ruling]]:
    def broken(state: ReplicaState, now: Instant, request: WriteRequested, proposals: list[Proposal]) -> list[Ruling]:
        rulings = original(state, now, request, proposals)
        key = proposals[0].command.key
        known = state.table.known(key)
        merger = state.settings.merger if len(known.siblings) > 2 else None
        if merger and (fold := merger.build_fold(known.siblings, _keep_actor(state), now.wall)):
            change = Change(key, fold, known.context)
            apply_own_write(state, change, state.settings.policy.after(known, change))
        return rulings

    return broken


_merge_rule = partial(Rule, mode="merge")
_multileader_rule = partial(Rule, mode="multileader")

RULES = (
    _merge_rule(
        "folds-go-with-their-parts",
        "A write whose context covers all parts of a fold replaces the fold.",
        replace_with(write_rules, "covers_any_part", return_false),
    ),
    _merge_rule(
        "partly-covered-folds-refuse",
        "A write whose context covers only some parts of a fold is refused.",
        replace_with(write_rules, "covers_parts", return_true),
    ),
    _merge_rule(
        "writers-have-not-seen-the-parts",
        "The context returned for a write covers no part of a fold.",
        replace_with(causality, "_stop_before", _stop_before_dot),
    ),
    _merge_rule(
        "merges-drop-obsolete-folds",
        "A leaderless merge drops a fold if the other side has replaced all its parts.",
        replace_with(causality, "_has_replaced_parts", return_false),
    ),
    _multileader_rule(
        "merged-values-are-not-stored",
        "A leader does not store the merged value of siblings, which another leader may be deleting.",
        wrap_with(writes, "_write", _store_merged_value),
    ),
    _multileader_rule(
        "folds-are-corrected",
        "A leader replaces a fold that contains what it has deleted.",
        replace_with(corrections, "_correct_fold", do_nothing),
    ),
    _multileader_rule(
        "corrections-contain-other-folds",
        "A leader that replaces a fold keeps the parts that it has only in other folds.",
        wrap_with(corrections, "_correct_fold", _hide_other_folds),
    ),
    _multileader_rule(
        "late-twins-are-removed",
        "A leader removes the second attempt of a write whose first one was replaced.",
        replace_with(Corrections, "_is_second_attempt", return_false),
    ),
    _multileader_rule(
        "twins-go-together",
        "A leader that has both attempts of a write removes both if one is replaced.",
        replace_with(corrections, "replaced_twins", _find_none),
    ),
    _multileader_rule(
        "transfers-bring-no-twins",
        "A leader removes the attempt of a replaced write that a state transfer brings.",
        replace_with(Corrections, "on_merged", do_nothing),
    ),
    _multileader_rule(
        "corrections-take-unused-dots",
        "A leader whose disk may be an older copy makes a correction as a new actor.",
        replace_with(corrections, "_next_dot", _keep_actor),
    ),
    _multileader_rule(
        "writes-replace-twins",
        "A write that replaces one attempt of another write replaces the second one, too.",
        replace_with(write_rules, "replaced_twins", _find_none),
    ),
    _multileader_rule(
        "leaders-keep-ids-for-absent-replicas",
        "A leader forgets no operation id that a replica which is away may have, too.",
        replace_with(MultileaderHorizon, "_is_round_over", return_true),
    ),
    Rule(
        "replicas-keep-ids-for-absent-replicas",
        "A leaderless replica forgets no operation id that a replica which is away may have, too.",
        replace_with(LeaderlessHorizon, "begin_round", _advance_unheard),
        mode="leaderless",
    ),
    _multileader_rule(
        "leaders-keep-ids-for-rebuilt-replicas",
        "A leader keeps the operation ids until a replica that was rebuilt elsewhere has delivered its writes.",
        replace_with(multileader_horizon, "_former_leaders", _find_none),
    ),
    Rule(
        "replicas-keep-ids-for-rebuilt-replicas",
        "A leaderless replica keeps the operation ids until one that was rebuilt elsewhere has delivered its writes.",
        replace_with(leaderless_horizon, "_former_replicas", _find_no_nodes),
        mode="leaderless",
    ),
    Rule(
        "new-replicas-keep-ids-for-absent-replicas",
        "A new leaderless replica takes over the operation ids that its source keeps for a replica which is away.",
        replace_with(RecentOperations, "keep_copied", do_nothing),
        mode="leaderless",
    ),
    Rule(
        "copied-ids-are-copied-again",
        "A leaderless replica passes on the operation ids that it has recorded since its latest write.",
        replace_with(RecentOperations, "draw_bound", _largest_timestamp),
        mode="leaderless",
    ),
    _multileader_rule(
        "transfers-copy-ids",
        "A leader that fetches the state while a replica is away copies the operation ids, too.",
        replace_with(OperationCopy, "advance", return_true),
    ),
    _multileader_rule(
        "ids-are-copied-when-a-source-returns",
        "A leader whose transfer has ended without a source for the operation ids copies them later.",
        replace_with(Recovery, "continue_late_copy", do_nothing),
    ),
    _multileader_rule(
        "undone-writes-are-forgotten",
        "A leader does not take a write that a state transfer has undone for a replaced one.",
        replace_with(record_changes, "_forget_undone", do_nothing),
    ),
    _multileader_rule(
        "unflushed-ids-are-copied",
        "A replica passes on the operation ids that are not in its rows yet.",
        replace_with(ClientTable, "_unflushed_parts", _find_none),
    ),
    Rule(
        "rebuilds-copy-ids",
        "A leaderless replica that fills a lost disk again copies the operation ids, too.",
        wrap_with(leaderless_copy.OperationCopy, "on_fetched", _end_with_bound),
        mode="leaderless",
    ),
    Rule(
        "rebuilds-take-no-ids-of-damaged-rows",
        "A rebuild takes no operation ids from a replica that cannot send all of its records.",
        wrap_with(leaderless_replica, "on_fetch_operations", _ignore_damage),
        mode="leaderless",
    ),
    Rule(
        "updates-of-others-are-named",
        "A leaderless set names the updates of other coordinators that it replaces, too.",
        wrap_with(EarlierUpdates, "named_by_next", _name_own_updates),
        mode="leaderless",
    ),
    _multileader_rule(
        "copied-ids-are-logged",
        "A leader keeps the operation ids that it has copied when it crashes before a flush.",
        replace_with(StepLog, "add_operations", do_nothing),
    ),
    _multileader_rule(
        "sweeps-stop-at-the-horizon",
        "The rows of operation ids stay on disk until all replicas have been heard.",
        wrap_with(ClientTable, "sweep", _sweep_by_age),
    ),
    _multileader_rule(
        "restarts-forget-no-ids",
        "A replica that starts forgets no operation id until all replicas have been heard.",
        replace_with(CausalPartition, "_hold_operations", do_nothing),
    ),
    _multileader_rule(
        "held-ids-have-a-bound",
        "A replica refuses writes when it keeps too many operation ids for a replica that is away.",
        replace_with(CausalPartition, "_check_operation_ids", do_nothing),
    ),
    Rule(
        "merges-drop-both-twins",
        "A leaderless merge that drops one attempt of a write drops the second one, too.",
        replace_with(record_store, "replaced_twins", _find_none),
        mode="leaderless",
    ),
    Rule(
        "states-name-earlier-updates",
        "A leaderless replica recognises the second attempt of an update within the state of a later one.",
        replace_with(record_store, "named_updates", _find_none),
        mode="leaderless",
    ),
    Rule(
        "removals-cover-late-twins",
        "A removal that has seen one attempt of an update removes the other, if that has arrived since its read.",
        replace_with(Twins, "note", do_nothing),
        mode="leaderless",
    ),
    Rule(
        "removals-spare-twins-of-unseen-updates",
        "A removal leaves both attempts of an update that it has not seen.",
        replace_with(twins, "descends", return_true),
        mode="leaderless",
    ),
    Rule(
        "spread-updates-are-not-named",
        "A leaderless set does not grow by the ids of updates that a majority has stored.",
        replace_with(EarlierUpdates, "on_majority", do_nothing),
        mode="leaderless",
    ),
    Rule(
        "removed-elements-stay-away",
        "A leaderless replica removes what the second attempt of an update adds, if it was removed since the first.",
        replace_with(leaderless_state, "without_returned", do_nothing),
        mode="leaderless",
    ),
)
