"""Rules of changes of the leaders of a multileader partition (`kvstore/replication/multileader/membership.py`)."""

from functools import partial

from chaos.mutations.patching import Break, Rule, do_nothing, replace_with, return_false, return_true
from kvstore.core.ids import NodeId
from kvstore.node.causal.ledger_transfer import LedgerTransfer
from kvstore.node.multileader import partition, replica_change
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.partitioning.nodes import HomeCluster
from kvstore.replication.multileader.log_shipping import Link
from kvstore.replication.multileader.membership import Membership
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.multileader.tombstone_gc import TombstoneCollector


def _confirm_at_once(name: str) -> Break:
    return replace_with(replica_change, name, lambda replica: "")


def _count_only_serving(self: Membership, needed: int) -> tuple[tuple[NodeId, ...], int]:
    return self.serving, min(needed, len(self.serving))


def _keep_table(self: HomeCluster, table: object) -> HomeCluster:
    return self


_rule = partial(Rule, mode="multileader")

RULES = (
    _rule(
        "copy-after-admission",
        "A new leader fetches the state only when all leaders have stopped collecting tombstones without it.",
        replace_with(Membership, "may_copy", property(return_true)),
    ),
    _rule(
        "only-named-leaders-serve",
        "A leader that arrives or leaves serves no client.",
        replace_with(ReplicaState, "is_serving", property(return_true)),
    ),
    _rule(
        "all-means-old-and-new",
        "While old and new leaders may serve reads, a write to all leaders waits for both.",
        replace_with(Membership, "quorum", _count_only_serving),
    ),
    _rule(
        "new-leader-has-earlier-writes",
        "A new leader serves only when it has the writes that were acknowledged without it.",
        _confirm_at_once("joint_waits_for"),
    ),
    _rule(
        "leaving-leader-drains",
        "A leaving leader is deleted only when all remaining ones have its writes.",
        _confirm_at_once("closing_waits_for"),
    ),
    _rule(
        "closed-applies-nothing",
        "A leaving leader that is closed applies and acknowledges no more change sets.",
        replace_with(ReplicaState, "is_closed", property(return_false)),
    ),
    _rule(
        "tombstones-wait-for-changes",
        "No tombstone becomes stable while leaders change, or while one of them is dead.",
        replace_with(Membership, "is_settled", property(return_true)),
    ),
    _rule(
        "new-vectors-after-changes",
        "After a change of leaders, only new vectors make a tombstone stable.",
        replace_with(TombstoneCollector, "require_new_vectors", do_nothing),
    ),
    _rule(
        "tombstones-wait-for-admissions",
        "No tombstone becomes stable while another leader knows other offline leaders.",
        replace_with(Link, "knows_other_leaders", return_false),
    ),
    _rule(
        "new-vectors-after-lost-writers",
        "After a leader was removed or has lost its disk, only new vectors make a tombstone stable.",
        replace_with(TombstoneCollector, "on_writer_ended", do_nothing),
    ),
    _rule(
        "new-leader-observes-clocks",
        "The timestamps of a new leader are larger than those of collected tombstones.",
        replace_with(partition, "observe_clocks", do_nothing),
    ),
    _rule(
        "leader-waits-for-metadata",
        "After the loss of its disk, a leader serves only when the node's metadata is current.",
        replace_with(MultileaderPartition, "deactivate", do_nothing),
    ),
    _rule(
        "offline-leaders-follow-moves",
        "An offline leader stores the table of replicas that a node sends.",
        replace_with(HomeCluster, "with_table", _keep_table),
    ),
    _rule(
        "ledger-is-handed-over",
        "A node leaves the cluster only when another one has its conflict ledger.",
        replace_with(LedgerTransfer, "is_complete", property(return_true)),
    ),
)
