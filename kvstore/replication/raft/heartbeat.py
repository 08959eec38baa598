"""The leader's periodic tick, heartbeats, and repair of lost appends by their replies."""

from typing import TYPE_CHECKING

from kvstore.core.ids import Index, Millis, NodeId
from kvstore.replication.raft import (
    append,
    commitment,
    follower,
    leader_transfer,
    lease,
    quiesce,
    read_index,
    recovery,
    snapshot,
)
from kvstore.replication.raft.effects import Effects, VoterStatus
from kvstore.replication.raft.leader import Pace, Progress, ProgressEvent
from kvstore.replication.raft.messages import Heartbeat, HeartbeatReply

if TYPE_CHECKING:
    from kvstore.replication.raft.replica import RaftReplica


def tick(replica: "RaftReplica", now: Millis, out: Effects) -> None:
    """Do everything that a leader does periodically."""
    leadership = replica.leader_state
    assert leadership is not None, "only a leader ticks"
    if lease.lost_majority(replica, now, leadership):
        replica.become_follower(now, out, replica.hard_state.term, None)
        return
    replica.wake_at = replica.next_tick(now)
    leader_transfer.tick(replica, now, leadership, out)
    if replica.leader_state is None:
        return
    snapshot.tick(replica, now, leadership, out)
    quiesce.propose(replica, now, leadership)
    if not replica.quiesced:
        lease.broadcast_heartbeat(replica, now, leadership, out)


def on_heartbeat(replica: "RaftReplica", now: Millis, sender: NodeId, heartbeat: Heartbeat, out: Effects) -> None:
    """Handle a heartbeat: restart the election timeout, advance the commit index, reply with the state of the log.

    The reply need not wait for the disk: the log it describes is on disk already, and after a crash the replica does
    not vote for an election timeout, whether it received this heartbeat or not.
    """
    follower.on_leader_message(replica, now, sender, out)
    log, state = replica.log, replica.follower_state
    if heartbeat.commit > replica.commit:
        commitment.follow_leader_commit(replica, heartbeat.commit, out)
    follower.learn_freshness(replica, now, heartbeat.echo, heartbeat.commit)
    if heartbeat.quiesce:
        quiesce.follow_leader(replica, sender, heartbeat)
    reply = HeartbeatReply(
        replica.hard_state.term,
        heartbeat.sent_at,
        follower.clock_for_leader(replica, now),
        heartbeat.context,
        received=state.verified,
        persisted=min(log.persisted, state.verified),
        commit=replica.commit,
        missing=state.verified < heartbeat.sent,
        quiesced=replica.quiesced,
        recovering=replica.voter_status is VoterStatus.RECOVERING,
        needs_snapshot=snapshot.snapshot_needed(replica),
    )
    out.send.append((sender, reply))
    if replica.recovery is not None:
        recovery.finish_if_caught_up(replica, now, out)


def on_heartbeat_reply(
    replica: "RaftReplica", now: Millis, sender: NodeId, reply: HeartbeatReply, out: Effects
) -> None:
    """Handle a follower's reply: renew the lease, conclude read rounds, resend lost appends."""
    leadership = replica.leader_state
    if leadership is None:
        return
    progress = leadership.progress[sender]
    if not lease.on_reply(replica, now, leadership, progress, reply):
        return
    if reply.commit > progress.commit:
        progress.commit = reply.commit
    if not progress.recovering:
        if reply.sent_at > progress.heartbeat_sent_at and not replica.quiesced:
            progress.heartbeat_sent_at = reply.sent_at
            lease.renew_lease(replica, now, leadership)
        if reply.context > progress.context:
            progress.context = reply.context
            read_index.conclude_round(replica, now, leadership, out)
    _repair_lost_appends(replica, now, progress, reply, out)
    quiesce.on_reply(replica, now, leadership, progress, reply, out)
    if progress.next <= replica.log.last.index or progress.pace is Pace.PROBE:
        append.send_more(replica, now, leadership, progress, out)


def _repair_lost_appends(
    replica: "RaftReplica", now: Millis, progress: Progress, reply: HeartbeatReply, out: Effects
) -> None:
    """Detect lost appends and replies from a follower's log position, and probe again from there."""
    if reply.persisted > progress.match and progress.pace is not Pace.PROBE:
        append.on_match(replica, now, progress, reply.persisted, out)
    if reply.needs_snapshot is not None:
        snapshot.begin_repair(replica, now, progress, reply.needs_snapshot, out)
    stalled = progress.window and now - progress.moved_at >= replica.settings.append_retry_ms
    if progress.pace is Pace.STREAM and (reply.missing or stalled) and reply.sent_at > progress.lost_at:
        progress.change_pace(ProgressEvent.LOST)
        progress.lost_at = now  # everything sent until now is covered by this; replies to it must not restart the probe
        progress.next = Index(min(max(progress.match, reply.received), replica.log.last.index) + 1)
    elif progress.probed_at is not None and now - progress.probed_at >= replica.settings.heartbeat_ms:
        progress.probed_at = None  # the follower is alive and has not answered the probe: it was lost
