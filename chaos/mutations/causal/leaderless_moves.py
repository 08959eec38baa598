"""Rules for changes of the replicas of a leaderless partition: quorums, catch-up, tombstones and hints."""

from collections.abc import Callable, Collection
from functools import partial
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with, return_false, wrap_with
from kvstore.core.ids import NodeId
from kvstore.node.leaderless.hint_stores import HintStores
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.metadata import replica_changes
from kvstore.node.metadata.commands import replicas as replica_state
from kvstore.node.replicas.replica_lifecycle import ReplicaLifecycle
from kvstore.replication.copied_operations import OPERATIONS_PER_PAGE
from kvstore.replication.leaderless import operation_copy, reads, recovery, writes
from kvstore.replication.leaderless import replica as replica_module
from kvstore.replication.leaderless.catch_up import CatchUp
from kvstore.replication.leaderless.configuration import Configuration, ReplicaChangeStep
from kvstore.replication.leaderless.gc_epochs import GcEpochs
from kvstore.replication.leaderless.hint_store import HintStore
from kvstore.replication.leaderless.messages import OperationsFetched
from kvstore.replication.leaderless.reads import QuorumReads
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.leaderless.tombstone_gc import TombstoneCollector
from kvstore.replication.leaderless.write_acks import WriteReplicator

Function = Callable[..., Any]


def _no_quorum(*_: Any) -> int:
    return 0


def _count_all(holders: Collection[NodeId], replicas: tuple[NodeId, ...]) -> int:
    return len(holders)


def _first_source_only(init: Function) -> Function:
    return lambda self, sources, cursor: init(self, sources[:1], cursor)


def _trust_recovering(on_compared: Function) -> Function:
    return lambda self, replica, outcome: on_compared(self, replica, replace(outcome, peer_recovering=False))


def _without_bound(on_fetch: Function) -> Function:
    def broken(source: ReplicaState, sender: NodeId, request: Any, out: Any) -> None:
        if request.bound:
            page = source.table.operation_runs(request.start, source.table.timestamp + 1, OPERATIONS_PER_PAGE)
            out.send.append((sender, OperationsFetched(request.id, *page, source.table.timestamp, source.actor)))
            return
        on_fetch(source, sender, request, out)

    return broken


def _ignore_change(handler: Function) -> Function:
    def broken(self: TombstoneCollector, replica: ReplicaState, *others: Any) -> None:
        is_changing = replica.is_changing
        replica.is_changing = False
        handler(self, replica, *others)
        replica.is_changing = is_changing

    return broken


def _floor_zero(set_floor: Function) -> Function:
    return lambda self, number: set_floor(self, 0)


def _always_current(read_ring: Function) -> Function:
    return lambda self, ring, is_current: read_ring(self, ring, is_current=True)


_rule = partial(Rule, mode="leaderless")

RULES = (
    _rule(
        "moving-writes-need-both",
        "While replicas change, a write needs a quorum of the old and one of the new replicas.",
        replace_with(writes, "pending_quorum", _no_quorum),
    ),
    _rule(
        "moving-quorums-count-apart",
        "A copy on an old replica does not count for the quorum of the new ones.",
        replace_with(writes, "count_among", _count_all),
    ),
    _rule(
        "moving-reads-store-on-both",
        "While replicas change, the result of a read is stored on quorums of the old and the new replicas.",
        replace_with(reads, "pending_quorum", _no_quorum),
    ),
    _rule(
        "open-writes-follow-the-step",
        "A write that is open when the joint step begins is sent to the new replicas.",
        replace_with(WriteReplicator, "on_reconfigured", do_nothing),
    ),
    _rule(
        "open-reads-follow-the-step",
        "A read that is open when its quorums change begins again.",
        replace_with(QuorumReads, "take_requests", lambda self: []),
    ),
    _rule(
        "receipts-count-both",
        "A receipt names no more copies than the old and the new replicas each have.",
        replace_with(writes, "copies_in_both", lambda configuration, copies, holders: copies),
    ),
    _rule(
        "copy-after-all-are-joint",
        "A new replica begins to copy when all coordinators send their writes to it.",
        replace_with(
            recovery,
            "ReplicaChangeStep",
            SimpleNamespace(COPYING=ReplicaChangeStep.JOINT, CANCELLING=ReplicaChangeStep.CANCELLING),
        ),
    ),
    _rule(
        "new-replicas-catch-up",
        "A new replica has the records of the old ones before reads query it.",
        replace_with(CatchUp, "is_complete", lambda self, replica: True),
    ),
    _rule(
        "catch-up-compares-all",
        "A new replica compares its records with every old one.",
        wrap_with(CatchUp, "__init__", _first_source_only),
    ),
    _rule(
        "catch-up-needs-whole-sources",
        "A comparison with a replica that has lost its disk does not count for a catch-up.",
        wrap_with(CatchUp, "on_compared", _trust_recovering),
    ),
    _rule(
        "staying-replicas-catch-up",
        "When the number of replicas falls, those that stay get the records of those that leave.",
        replace_with(recovery, "_must_compare", return_false),
    ),
    _rule(
        "operations-are-copied",
        "A new replica recognises the retries that its source recognises.",
        replace_with(operation_copy, "remember_new", lambda table, runs: []),
    ),
    _rule(
        "operations-after-records",
        "A new replica remembers an operation only after it has merged its record.",
        wrap_with(replica_module, "on_fetch_operations", _without_bound),
    ),
    _rule(
        "no-collection-while-moving",
        "No tombstone is collected while the replicas change.",
        combine(*(wrap_with(TombstoneCollector, name, _ignore_change) for name in ("tick", "on_message"))),
    ),
    _rule(
        "new-replicas-have-a-floor",
        "A new replica rejects records that may be older than a collected tombstone.",
        wrap_with(GcEpochs, "set_floor", _floor_zero),
    ),
    _rule(
        "rounds-are-not-reused",
        "The rounds of collection after a change are above those in which the old replicas have voted.",
        replace_with(Configuration, "number", 0),
    ),
    _rule(
        "old-rings-are-not-used",
        "A replica that lost its disk takes no part until its node has recovered the metadata.",
        wrap_with(LeaderlessPartition, "_members_in", _always_current),
    ),
    _rule(
        "dead-replicas-replace-none",
        "A change is cancelled if its new replicas are dead.",
        combine(*(replace_with(module, "must_cancel", return_false) for module in (replica_changes, replica_state))),
    ),
    _rule(
        "lost-copies-are-replaced",
        "If a remaining replica is dead, the others get the records of the leaving ones before the change ends.",
        replace_with(Configuration, "replaces_lost_copies", property(return_false)),
    ),
    _rule(
        "confirmations-know-the-dead",
        "A confirmation of the last step does not count if it is older than the death of a remaining replica.",
        replace_with(replica_changes, "is_outdated", return_false),
    ),
    _rule(
        "hints-before-the-replica",
        "A node returns its hints for a partition before it opens a replica of it.",
        combine(
            replace_with(HintStores, "__contains__", return_false),
            replace_with(ReplicaLifecycle, "_has_hint_log", return_false),
        ),
    ),
    _rule(
        "hints-outlive-their-owner",
        "Hints for a replica that has left go to the present replicas.",
        replace_with(HintStore, "_pass_on_orphans", do_nothing),
    ),
)
