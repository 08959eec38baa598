"""Moves a replica from one configuration to the next, and decides when it has done the work of a step.

`configuration.py` describes the steps. The replica changes in place: it keeps its actor (its id in vector clocks), so
the cursors of watches stay valid, and its open requests continue with the quorums of the new step.
"""

from typing import TYPE_CHECKING

from kvstore.core.errors import NotReady
from kvstore.core.ids import Instant
from kvstore.replication.leaderless.catch_up import CatchUp
from kvstore.replication.leaderless.configuration import Configuration, ReplicaChangeStep
from kvstore.replication.leaderless.effects import Effects, PageRequested, ReadRequested, Reconfigured, Refused
from kvstore.replication.leaderless.rebuild import ReplicaRebuild
from kvstore.replication.leaderless.tombstone_gc import CHANGE_ROUND_BITS

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica


def reconfigure(replica: "LeaderlessReplica", now: Instant, event: Reconfigured, out: Effects) -> None:
    """Adopt another configuration, or other fallback nodes."""
    old = replica.configuration
    new = event.configuration
    related = {*new.nodes, *event.fallback_nodes} - {replica.me}

    departed = {*old.nodes, *replica.fallback_nodes} - related - {replica.me}
    newly_dead = new.dead - old.dead
    for node in sorted(departed | newly_dead):
        replica.hints.discard(node)

    replica.set_configuration(new, event.fallback_nodes)
    replica.settings = replica.settings._replace(write_quorum=event.write_quorum)
    replica.down = (event.down | new.dead) & related

    replica.tombstone_collector.on_reconfigured(replica, now, out)
    if replica.anti_entropy is not None:
        replica.anti_entropy.on_reconfigured(replica, now, out)
    plan_recovery(replica, old if old.is_current else None)

    # Open reads have chosen their replicas for the old quorums, so they begin again. Open writes continue.
    has_other_quorums = (old.replicas, old.pending_replicas, old.dead) != (new.replicas, new.pending_replicas, new.dead)
    reads: list[ReadRequested | PageRequested] = []
    if has_other_quorums:
        reads = [*replica.reads.take_requests(), *replica.pages.take_requests()]
    replica.write_replicator.on_reconfigured(replica, now, old, out)
    for request in reads:
        if not replica.is_coordinator:
            out.replies.append(
                (request.request_id, Refused(NotReady(f"the partition has moved away from {replica.me}")))
            )
        elif isinstance(request, ReadRequested):
            replica.reads.on_read_requested(replica, now, request, out)
        else:
            replica.pages.on_page_requested(replica, now, request, out)


def plan_recovery(replica: "LeaderlessReplica", old: Configuration | None) -> None:
    """Decide from which replicas this one gets the records that it lacks. `old` is None at a start."""
    new = replica.configuration
    if not new.is_current:
        return
    if new.has_gc_floor:
        # Records from before the last completed round of tombstone collection are refused from now on. The vote skips
        # all round numbers that were used before this change (`tombstone_gc.py`).
        replica.gc_epochs.set_floor(new.gc_floor)
        replica.gc_epochs.vote(new.number << CHANGE_ROUND_BITS)

    if new.replaces_lost_copies:
        if replica.me in new.after and (old is None or not old.replaces_lost_copies):
            replica.catch_up = CatchUp([node for node in new.before if node not in new.after], None)
    elif new.step != ReplicaChangeStep.COPYING:
        replica.catch_up = None
    elif old is None or old.step != ReplicaChangeStep.COPYING:
        replica.catch_up = _catch_up_of(replica)
        replica.copied_bytes = 0

    if not replica.lacks_records:
        return
    if not replica.is_coordinator:
        replica.rebuild = None
    elif old is None or replica.rebuild is None or (old.replicas, old.dead) != (new.replicas, new.dead):
        replica.rebuild = _rebuild_from(replica)


def _catch_up_of(replica: "LeaderlessReplica") -> CatchUp | None:
    """Return the catch-up that this replica needs in the copying step; None if it needs none."""
    configuration = replica.configuration
    me = replica.me
    is_new = me not in configuration.before
    if not (replica.lacks_records if is_new else _must_compare(configuration) and me in configuration.after):
        return None
    # The first one is the source of the copy: a replica that leaves, if there is one.
    sources = sorted(set(configuration.before) - {me}, key=lambda node: (node in configuration.after, node))
    return CatchUp(sources, replica.copy_from if is_new else None)


def _must_compare(configuration: Configuration) -> bool:
    """Return whether the replicas that stay need the records of the others, because fewer arrive than leave."""
    return len(configuration.after) < len(configuration.before)


def _rebuild_from(replica: "LeaderlessReplica") -> ReplicaRebuild | None:
    """Return the rebuild of a lost disk. Without another living replica there is none, and the records stay lost."""
    configuration = replica.configuration
    lost = configuration.dead | {replica.me}
    replicas = configuration.replicas
    if lost.issuperset(replicas) and configuration.is_switched:
        replicas = configuration.before
    sources = tuple(node for node in replicas if node not in lost)
    if sources:
        return ReplicaRebuild(sources, replica.others_needed(replicas))
    replica.lacks_records = replica.gc_epochs.needs_floor = False
    return None


def unfinished_work(replica: "LeaderlessReplica") -> str:
    """Return why the replica cannot confirm the present step of a replica change yet; "" if it can."""
    configuration = replica.configuration
    if not configuration.is_current:
        return "has lost its disk, and waits for the metadata"
    if configuration.step == ReplicaChangeStep.CANCELLING:
        return ""
    if replica.rebuild is not None:
        return "has lost its disk and is being rebuilt"
    if replica.catch_up is not None:
        return replica.catch_up.waits_for(replica)
    return ""
