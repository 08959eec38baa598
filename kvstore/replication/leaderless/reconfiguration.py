"""Moves a replica from one configuration to the next.

`configuration.py` describes the steps. The replica changes in place: it keeps its actor (its id in vector clocks), so
the cursors of watches stay valid, and its open requests continue with the quorums of the new step.
"""

from typing import TYPE_CHECKING

from kvstore.core.errors import NotReady
from kvstore.core.ids import Instant
from kvstore.replication.leaderless.effects import Effects, PageRequested, ReadRequested, Reconfigured, Refused

if TYPE_CHECKING:
    from kvstore.replication.leaderless.replica import LeaderlessReplica


def reconfigure(replica: "LeaderlessReplica", now: Instant, event: Reconfigured, out: Effects) -> None:
    """Adopt another configuration, or other fallback nodes."""
    state = replica.state
    old = state.configuration
    new = event.configuration
    related = {*new.nodes, *event.fallback_nodes} - {state.me}

    departed = {*old.nodes, *state.fallback_nodes} - related - {state.me}
    newly_dead = new.dead - old.dead
    for node in sorted(departed | newly_dead):
        replica.hints.discard(node)

    replica.deferred_stores.send(out)
    state.set_configuration(new, event.fallback_nodes)
    state.settings = state.settings._replace(write_quorum=event.write_quorum)
    state.down = (event.down | new.dead) & related

    replica.tombstone_collector.on_reconfigured(state, now, out)
    if replica.anti_entropy is not None:
        replica.anti_entropy.on_reconfigured(replica, now, out)
    replica.recovery.plan(state, old if old.is_current else None)

    # Open reads have chosen their replicas for the old quorums, so they begin again. Open writes continue.
    has_other_quorums = (old.replicas, old.pending_replicas, old.dead) != (new.replicas, new.pending_replicas, new.dead)
    reads: list[ReadRequested | PageRequested] = []
    if has_other_quorums:
        reads = [*replica.reads.take_requests(), *replica.pages.take_requests()]
    replica.write_replicator.on_reconfigured(state, now, old, out)
    for request in reads:
        if not state.is_coordinator:
            out.replies.append((request.request_id, Refused(NotReady(f"the partition has moved away from {state.me}"))))
        elif isinstance(request, ReadRequested):
            replica.reads.on_read_requested(state, now, request, out)
        else:
            replica.pages.on_page_requested(state, now, request, out)
