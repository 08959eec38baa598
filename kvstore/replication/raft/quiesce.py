"""Quiescence: idle groups send no heartbeats until there is an event. Not in the thesis; the idea is CockroachDB's.

An idle leader proposes it with its heartbeats. A follower that has everything stops its clock and confirms in its
reply; when all reachable followers have, the leader stops too. From then on the group costs nothing, has no lease, and
relies on the liveness of nodes (`PeerUp`, `PeerDown`) instead of its own heartbeats. Any event wakes it. Safety does
not depend on this module: quiescence can only cause delays.

To *stop the clock* is to set no timer (`wake_at`): a leader then has no ticks, and a follower no election timeout.
"""

from typing import TYPE_CHECKING

from kvstore.core.ids import Millis, NodeId, Term
from kvstore.replication.raft import follower, leader_transfer, lease, membership
from kvstore.replication.raft.effects import Effects, PeerDown, PeerUp
from kvstore.replication.raft.leader import LeaderState
from kvstore.replication.raft.messages import Heartbeat, HeartbeatReply, VoteRequest
from kvstore.storage.voter_status import VoterStatus

if TYPE_CHECKING:
    from kvstore.replication.raft.leader import Progress
    from kvstore.replication.raft.replica import RaftReplica


# --- leader -----------------------------------------------------------------------------------------------------------


def is_idle(replica: "RaftReplica", now: Millis, leadership: LeaderState) -> bool:
    """Return whether the group is idle: every reachable replica has the whole log and knows that it is committed."""
    if now - leadership.idle_since < replica.settings.quiesce_after_ms:
        return False

    last = replica.log.last.index
    is_committed = replica.commit == replica.log.persisted == last
    has_reads = leadership.round_requesters or leadership.next_requesters
    if not is_committed or has_reads:
        return False

    # Transfers, changes of members and check-quorum advance only with the leader's ticks.
    if leader_transfer.is_pending(replica, leadership) or membership.is_changing(replica):
        return False
    if not _is_majority_up(replica):
        return False

    reachable = (progress for progress in leadership.followers if progress.peer not in replica.down)
    return all(
        progress.match == progress.commit == last and not progress.recovering and progress.transfer is None
        for progress in reachable
    )


def _is_majority_up(replica: "RaftReplica") -> bool:
    return replica.configuration.is_quorum([node for node in replica.voters if node not in replica.down])


def propose(replica: "RaftReplica", now: Millis, leadership: LeaderState) -> None:
    """Propose quiescence with each heartbeat for as long as the group is idle. A single replica stops at once."""
    if not is_idle(replica, now, leadership):
        leadership.quiescing_since = None
        return
    if leadership.quiescing_since is None:
        leadership.quiescing_since = now
        for progress in leadership.followers:
            progress.quiesced = False
    _quiesce_if_agreed(replica, leadership)


def on_reply(
    replica: "RaftReplica",
    now: Millis,
    leadership: LeaderState,
    progress: "Progress",
    reply: HeartbeatReply,
    out: Effects,
) -> None:
    """Handle a follower's answer to the proposal. If it does not agree, the leader continues, too."""
    since = leadership.quiescing_since
    if since is None or reply.sent_at < since:
        return
    progress.quiesced = reply.quiesced
    if reply.quiesced:
        _quiesce_if_agreed(replica, leadership)
    elif replica.quiesced:
        wake(replica, now, out)


def _quiesce_if_agreed(replica: "RaftReplica", leadership: LeaderState) -> None:
    if all(progress.quiesced or progress.peer in replica.down for progress in leadership.followers):
        replica.quiesced = True
        replica.wake_at = None
        lease.drop_lease(leadership)


# --- follower ---------------------------------------------------------------------------------------------------------


def follow_leader(replica: "RaftReplica", leader: NodeId, message: Heartbeat) -> None:
    """Stop the clock if this replica has all that the leader has, and would learn that the leader's node has failed."""
    log = replica.log
    if (
        leader not in replica.down
        and replica.follower_state.verified == log.last.index == log.persisted == message.commit == replica.commit
        and replica.voter_status is VoterStatus.VOTER
        and not replica.damaged
    ):
        replica.quiesced = True
        replica.wake_at = None


def wake_voters(replica: "RaftReplica", out: Effects) -> None:
    """Wake the group of a learner that has no leader; a quiesced leader would otherwise never send to it again.

    The message is a pre-vote, which changes no state. Only the leader reacts, and the learner does not count its reply.
    """
    if replica.me in replica.configuration.learners:
        request = VoteRequest(Term(replica.term + 1), replica.log.last, pre=True)
        out.send.extend((voter, request) for voter in replica.voters)


# --- both -------------------------------------------------------------------------------------------------------------


def wake(replica: "RaftReplica", now: Millis, out: Effects) -> None:
    """Restart the clock. A leader sends heartbeats at once; a follower starts its election timeout."""
    leadership = replica.leader_state
    if leadership is None:
        if replica.quiesced:
            replica.quiesced = False
            follower.reset_election_timer(replica, now)
        return

    leadership.idle_since = now
    leadership.quiescing_since = None
    if not replica.quiesced:
        return  # quiescence was at most proposed, so the clock still runs

    replica.quiesced = False
    replica.wake_at = replica.next_tick(now)

    # The silence was agreed. It must count neither for a transfer nor for check-quorum.
    leadership.preferred_since = now
    for progress in leadership.followers:
        progress.replied_at = now
    lease.broadcast_heartbeat(replica, now, leadership, out)


def on_peer_up(replica: "RaftReplica", now: Millis, event: PeerUp, out: Effects) -> None:
    """Handle a node that is back. Since it may not know that the group is quiesced, a leader sends heartbeats.

    A follower only reacts when the process of its leader was replaced: the new one does not lead.
    """
    replica.down.discard(event.node)
    if (replica.is_leader and event.node in replica.peers) or (event.restarted and event.node == replica.leader):
        wake(replica, now, out)


def on_peer_down(replica: "RaftReplica", now: Millis, event: PeerDown, out: Effects) -> None:
    """Handle a node that cannot be reached. If it led a quiesced group, the followers start their election timeouts.

    A leader that has lost its majority wakes, too, or withdraws its proposal, so that check-quorum ends its leadership.
    """
    if event.node == replica.me:
        return
    replica.down.add(event.node)
    if event.node == replica.leader or (replica.is_leader and not _is_majority_up(replica)):
        wake(replica, now, out)
