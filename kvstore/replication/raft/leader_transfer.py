"""Leader transfer: on request, to the preferred leader, and away from a drained node (thesis §3.10).

The leader stops accepting proposals, brings the target up to date and lets it campaign at once. Voters grant that
campaign although their leader is alive, so the lease must end first: it is not used during a transfer, and never again
in this term once TimeoutNow was sent, since that message and the vote requests it causes may arrive late.

The node names the *preferred* leader, so that the leaders of all groups are spread over the cluster. A *drained* node
is to lead only if no other one can. A replica with a damaged state machine needs another leader to send it a snapshot.
"""

from typing import TYPE_CHECKING

from kvstore.core.ids import Millis, NodeId
from kvstore.replication.raft import append, follower, quiesce
from kvstore.replication.raft.effects import Effects, PreferenceChanged, TransferLeadership
from kvstore.replication.raft.leader import LeaderState, PendingTransfer, Progress, ProgressState
from kvstore.replication.raft.messages import TimeoutNow

if TYPE_CHECKING:
    from kvstore.replication.raft.replica import RaftReplica


def on_transfer_leadership(replica: "RaftReplica", now: Millis, event: TransferLeadership, out: Effects) -> None:
    """Start a transfer. Ignored unless this replica leads and the target can."""
    leadership = replica.leader_state
    if leadership is None or leadership.transfer is not None:
        return
    target = event.to if event.to is not None else best_follower(replica, leadership)
    if target in leadership.progress and can_lead(replica, leadership.progress[target]):
        begin(replica, now, leadership, target, out)


def on_preference_changed(replica: "RaftReplica", now: Millis, event: PreferenceChanged, out: Effects) -> None:
    """Record the preferred leader and the drained nodes. A leader acts on them from its next tick on."""
    replica.preferred_leader = event.leader
    replica.drained = event.drained
    if replica.is_leader:
        quiesce.wake(replica, now, out)
    elif replica.term == 0:
        follower.reset_election_timer(replica, now)  # a new group learns of the leader zone after its creation


def can_lead(replica: "RaftReplica", progress: Progress) -> bool:
    """Return whether that follower could lead, once it is up to date."""
    return progress.peer in replica.configuration.voters and is_healthy(replica, progress)


def is_healthy(replica: "RaftReplica", progress: Progress) -> bool:
    """Return whether that follower is up, and has lost neither its disk nor its state."""
    return progress.peer not in replica.down and not progress.recovering and progress.needs_snapshot is None


def best_follower(replica: "RaftReplica", leadership: LeaderState) -> NodeId | None:
    """Return the follower with the longest log on disk; among equals the preferred leader, then the first voter.

    A drained node is chosen only if no other one can lead.
    """
    candidates = [progress for progress in leadership.followers if can_lead(replica, progress)]
    candidates = [progress for progress in candidates if progress.peer not in replica.drained] or candidates
    if not candidates:
        return None
    return max(candidates, key=lambda progress: (progress.match, progress.peer == replica.preferred_leader)).peer


def begin(replica: "RaftReplica", now: Millis, leadership: LeaderState, target: NodeId, out: Effects) -> None:
    """Start a transfer: from now on proposals are refused and the lease is not used."""
    if leadership.quiescing_since is not None:
        quiesce.wake(replica, now, out)  # only a tick gives up a transfer

    leadership.transfer = PendingTransfer(target, Millis(now + replica.settings.election_timeout_ms_max))
    append.send_deferred(replica, now, leadership, out)
    send_timeout_now(replica, leadership.progress[target], out)


def send_timeout_now(replica: "RaftReplica", progress: Progress, out: Effects) -> None:
    """Let the target campaign if it has the whole log."""
    leadership = replica.leader_state
    assert leadership is not None, "only a leader hands over"
    ongoing = leadership.transfer
    if ongoing is None or ongoing.target != progress.peer or progress.match != replica.log.last.index:
        return
    leadership.lease_forfeited = True
    out.send.append((progress.peer, TimeoutNow(replica.hard_state.term)))


def tick(replica: "RaftReplica", now: Millis, leadership: LeaderState, out: Effects) -> None:
    """Repeat or give up a transfer, or start one if there is a reason."""
    ongoing = leadership.transfer
    if ongoing is None:
        if replica.damaged:
            on_transfer_leadership(replica, now, TransferLeadership(None), out)
        else:
            _transfer_to_preferred(replica, now, leadership, out)
            _transfer_from_drained(replica, now, leadership, out)
        return

    if now < ongoing.deadline and can_lead(replica, leadership.progress[ongoing.target]):
        send_timeout_now(replica, leadership.progress[ongoing.target], out)  # TimeoutNow may have been lost
        return

    leadership.transfer = None  # "if leadership transfer does not complete after about an election timeout, …"
    if replica.damaged:
        # Any other leader is better than one with a damaged state.
        replica.become_follower(now, out, replica.hard_state.term, None)


def is_pending(replica: "RaftReplica", leadership: LeaderState) -> bool:
    """Return whether a transfer is in progress, or starts once the preferred leader has kept up long enough."""
    preferred = replica.preferred_leader
    if leadership.transfer is not None or _successor_of_drained(replica, leadership) is not None:
        return True
    return (
        preferred in leadership.progress
        and can_lead(replica, leadership.progress[preferred])
        and not leadership.lease_forfeited
    )


def _transfer_to_preferred(replica: "RaftReplica", now: Millis, leadership: LeaderState, out: Effects) -> None:
    """Transfer to the preferred leader when it has kept up for a while.

    It keeps up if it has each entry on disk within about a round trip and a tick: under load it never has the whole
    log. So a distant replica takes over, and one with a slow disk does not. The transfer waits for the end of a
    snapshot, which the next leader would begin again.

    Tried once a term: if it does not take over, there is a reason.
    """
    preferred = replica.preferred_leader
    if preferred not in leadership.progress or leadership.lease_forfeited:
        return
    progress = leadership.progress[preferred]
    settings = replica.settings

    # Each time that it reaches its goal, the present end of the log becomes the next one.
    has_reached = progress.state is ProgressState.STREAM and progress.match >= leadership.preferred_upto
    if has_reached:
        leadership.preferred_upto = replica.log.last.index
        leadership.preferred_upto_at = now

    allowed_ms = min(progress.round_trip_ms, settings.election_timeout_ms_min) + settings.heartbeat_ms // 2
    is_late = now - leadership.preferred_upto_at >= allowed_ms
    if is_late or not can_lead(replica, progress):
        leadership.preferred_since = now
        return

    has_kept_up = has_reached and now - leadership.preferred_since >= settings.prefer_after_ms
    sends_snapshot = any(each.transfer is not None and each.peer not in replica.down for each in leadership.followers)
    if has_kept_up and not sends_snapshot:
        leadership.preferred_since = now
        begin(replica, now, leadership, preferred, out)


def _transfer_from_drained(replica: "RaftReplica", now: Millis, leadership: LeaderState, out: Effects) -> None:
    """Transfer to a follower that has caught up. Attempts are far apart, because each delays writes."""
    best = _successor_of_drained(replica, leadership)
    if best is None or leadership.transfer is not None or now < leadership.drain_at:
        return
    if leadership.progress[best].match >= leadership.caught_up_index:
        leadership.drain_at = Millis(now + replica.settings.prefer_after_ms)
        begin(replica, now, leadership, best, out)


def _successor_of_drained(replica: "RaftReplica", leadership: LeaderState) -> NodeId | None:
    if replica.me not in replica.drained:
        return None

    # Any other successor would have to transfer once more, and may be in a distant zone.
    for progress in leadership.followers:
        has_caught_up = progress.match >= leadership.caught_up_index
        if progress.peer == replica.preferred_leader and has_caught_up and can_lead(replica, progress):
            return progress.peer

    best = best_follower(replica, leadership)
    return None if best in replica.drained else best
