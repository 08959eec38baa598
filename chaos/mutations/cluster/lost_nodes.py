"""Rules of the rebuild of replicas whose node is away, and of its return."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_false, return_true, wrap_with
from kvstore.core.ids import NodeId
from kvstore.node.feeds.feed_delivery import FeedDeliveries
from kvstore.node.leaderless import partition
from kvstore.node.metadata import rebuild
from kvstore.node.metadata.commands import replicas
from kvstore.node.peers import outages
from kvstore.node.replicas.replica_lifecycle import ReplicaLifecycle
from kvstore.node.status import health
from kvstore.partitioning.replica_change import ReplicaSet
from kvstore.planning import rebuild_plan
from kvstore.replication.leaderless import recovery, state
from kvstore.replication.leaderless.configuration import Configuration


def _with_outage(**fields: Any) -> Callable[[Callable[..., rebuild.Outlook]], Callable[..., rebuild.Outlook]]:
    def wrap(outlook: Callable[..., rebuild.Outlook]) -> Callable[..., rebuild.Outlook]:
        def broken(self: Any, metadata: Any, node: NodeId, outage: rebuild.Outage, *rest: Any) -> rebuild.Outlook:
            return outlook(self, metadata, node, outage._replace(**fields), *rest)

        return broken

    return wrap


def _only_during_changes(self: ReplicaSet) -> frozenset[NodeId]:
    return self.dead.union(() if self.change is None or self.change.is_cancelled else self.change.without)


def _as_plain_change(configuration_of: Callable[..., Configuration]) -> Callable[..., Configuration]:
    return lambda replica_set: configuration_of(replica_set)._replace(is_delivery=False)


def _only_nodes_that_are_away(absent: Callable[..., list[NodeId]]) -> Callable[..., list[NodeId]]:
    return lambda self, metadata, down: [node for node in absent(self, metadata, down) if node in metadata.plan.away]


def _no_nodes(*_: object) -> list[NodeId]:
    return []


_NO_NODE_IS_IGNORED_AFTERWARDS = replace_with(ReplicaSet, "ignored", property(_only_during_changes))

RULES = (
    Rule(
        "rebuild-waits",
        "The replicas of a node are rebuilt only when it has been down for the whole time.",
        wrap_with(rebuild.Rebuilder, "_outlook", _with_outage(down_ms=1 << 40)),
    ),
    Rule(
        "outages-count-with-a-majority",
        "An outage is timed only while the majority of the metadata group is up.",
        replace_with(outages, "_reaches_majority", return_true),
    ),
    Rule(
        "rebuild-needs-all-peers",
        "The replicas of a node are not rebuilt while another node reaches it.",
        wrap_with(rebuild.Rebuilder, "_outlook", _with_outage(reached_by=())),
    ),
    Rule(
        "rebuild-keeps-quorums",
        "No replica is rebuilt from a minority, or so that quorum reads would miss a write.",
        replace_with(rebuild_plan, "lacks_quorum", do_nothing),
    ),
    Rule(
        "deliveries-readmit-replicas",
        "A replica that returns during a delivery takes part in it.",
        replace_with(rebuild, "readmissible_during", _no_nodes),
    ),
    Rule(
        "moves-end-before-lost-disks",
        "A move that has switched does not wait for a lost disk, which may wait for a node that the move ignores.",
        replace_with(recovery, "_outlasts_change", return_false),
        mode="leaderless",
    ),
    Rule(
        "replaced-nodes-count-for-all",
        "A call for all replicas is refused while a node whose replica was rebuilt may still serve clients.",
        replace_with(ReplicaSet, "replaced", property(lambda self: frozenset())),
        mode="multileader",
    ),
    Rule(
        "reads-of-all-await-deliveries",
        "A read of all replicas is refused until a node that has returned has delivered its writes.",
        replace_with(ReplicaSet, "replaced", property(lambda self: self.ignored - self.away - self.dead)),
        mode="leaderless",
    ),
    Rule(
        "replaced-nodes-count-together",
        "A quorum is refused if it promises to overlap with one that several replaced nodes can form.",
        replace_with(state, "largest_quorum", lambda configuration: len(configuration.replicas) - 1),
        mode="leaderless",
    ),
    Rule(
        "rebuild-yields-to-operators",
        "Nothing is rebuilt for a drained node, during a pause, or below the format level that it needs.",
        replace_with(rebuild.Rebuilder, "_hold_on", do_nothing),
    ),
    Rule(
        "maintenance-blocks-no-rebuild",
        "A node that stays down holds up no rebuild and no delivery, even if its own replicas do not move.",
        wrap_with(rebuild.Rebuilder, "_absent", _only_nodes_that_are_away),
    ),
    Rule(
        "waiting-deliveries-block-no-others",
        "A delivery that waits for a node that is down does not keep those of other partitions from beginning.",
        replace_with(rebuild, "_is_delivering", lambda change, down: change.is_delivery),
    ),
    Rule(
        "former-replicas-are-kept",
        "A node keeps a replica that was rebuilt while it was away, until it has delivered its writes.",
        replace_with(ReplicaSet, "awaits_delivery", return_false),
        mode="multileader",
    ),
    Rule(
        "deliveries-await-the-journal",
        "A former replica is opened for its delivery only when the engine shows the log entries from the journal.",
        replace_with(ReplicaLifecycle, "_begin_settling", do_nothing),
        mode="multileader",
    ),
    Rule(
        "deliveries-compare-records",
        "In a leaderless delivery, each replica fetches the records that only the former one has.",
        wrap_with(partition, "configuration_of", _as_plain_change),
        mode="leaderless",
    ),
    Rule(
        "deliveries-include-the-feed",
        "A former leaderless replica is deleted only when the others have the events that only its feed had.",
        replace_with(FeedDeliveries, "waits_for", lambda self, change: ""),
        mode="leaderless",
    ),
    Rule(
        "delivered-feeds-are-not-trimmed",
        "A former leaderless replica keeps its whole feed, although the retention has advanced without it.",
        replace_with(partition.LeaderlessPartition, "is_delivering", property(return_false)),
        mode="leaderless",
    ),
    Rule(
        "missed-changes-keep-tombstones",
        "No tombstone is collected while a former replica may have older writes to deliver.",
        _NO_NODE_IS_IGNORED_AFTERWARDS,
        mode="multileader",
    ),
    Rule(
        "missed-changes-end-quorums",
        "A replica stores nothing for a node that may count quorums among the former replicas.",
        _NO_NODE_IS_IGNORED_AFTERWARDS,
        mode="leaderless",
    ),
    Rule(
        "lost-disks-wait-for-nodes-that-are-away",
        "A lost disk does not count as recovered while a node that is away may have the last copy of its writes.",
        replace_with(ReplicaSet, "away", property(lambda self: frozenset())),
        mode="leaderless",
    ),
    Rule(
        "readmission-needs-stored-metadata",
        "A node is readmitted only when the change that it has missed is on its disk.",
        replace_with(rebuild, "_has_stored", return_true),
    ),
    Rule(
        "deliveries-precede-new-replicas",
        "A node gets no new replica of a partition before it has delivered its former one.",
        replace_with(replicas, "_check_readmitted", do_nothing),
    ),
    Rule(
        "health-awaits-deliveries",
        "A cluster is not healthy while a node that has returned may have the only copy of a write.",
        replace_with(health, "nodes_with_undelivered_writes", lambda _: []),
    ),
)
