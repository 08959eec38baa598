"""Changes of a group's members (thesis chapter 4). `configuration.py` has the rules for a single change.

The leader logs a new configuration only if
- an entry of its own term is committed. Otherwise a change of an earlier leader, which this log lacks, could still be
  committed by a majority that does not intersect with the new one. The thesis omits this rule;
- the previous configuration is committed;
- the voters that are up and have caught up are a quorum of the new one, so that the group stays available (§4.2.1).

It leaves a joint configuration by itself, also one that it has inherited. If it is not among the new voters, it first
transfers its leadership to one of them. A leader that is no voter does not count itself, has no lease, and steps down
when its removal is committed (§4.2.2).
"""

from typing import TYPE_CHECKING

from kvstore.core.ids import Index, Millis, NodeId, Term
from kvstore.data_model.log_entries import Entry
from kvstore.replication.raft import append, follower, leader_transfer, lease, quiesce, read_index
from kvstore.replication.raft.configuration import Configuration
from kvstore.replication.raft.configuration_log import encode_configuration
from kvstore.replication.raft.effects import ChangeRequested, Effects, TransferLeadership, VoterForced
from kvstore.replication.raft.leader import LeaderState, ProgressState
from kvstore.storage.voter_status import VoterStatus

if TYPE_CHECKING:
    from kvstore.replication.raft.replica import RaftReplica

TERMS_SKIPPED = 1 << 32
"""More terms than lost replicas can have been ahead of those that are left."""


def on_change_requested(replica: "RaftReplica", now: Millis, request: ChangeRequested, out: Effects) -> None:
    """Log a new configuration, or refuse it for now. Raises RefusedChangeError if the rules never allow it."""
    leadership = replica.leader_state
    present = replica.configuration
    if leadership is None or not may_change(replica, leadership) or present.is_joint or is_outdated(replica, request):
        out.refused = True
        return

    changed = present.enter_joint(request.changes) if request.joint else present.simple(request.changes)
    if changed.voters != present.voters and not keeps_quorum(replica, changed):
        out.refused = True
        return

    _log(replica, now, leadership, changed, request.version, out)


def may_change(replica: "RaftReplica", leadership: LeaderState) -> bool:
    """Return whether the leader may log a configuration now."""
    return (
        has_committed_own_entry(replica, leadership)
        and is_committed(replica)
        and leadership.transfer is None
        and not replica.damaged
    )


def has_committed_own_entry(replica: "RaftReplica", leadership: LeaderState) -> bool:
    return replica.commit >= leadership.first_index


def is_committed(replica: "RaftReplica") -> bool:
    """Return whether the configuration in force is known to be committed."""
    return replica.configurations.latest.since <= replica.commit


def is_outdated(replica: "RaftReplica", request: ChangeRequested) -> bool:
    return request.version < replica.configurations.latest.version


def keeps_quorum(replica: "RaftReplica", changed: Configuration) -> bool:
    """Return whether the members that have caught up could commit in a new configuration."""
    return changed.is_quorum([node for node in changed.all_voters if has_caught_up(replica, node)])


def has_caught_up(replica: "RaftReplica", node: NodeId) -> bool:
    """Leader: return whether a member is up, may vote, and has on disk what was committed an election timeout ago."""
    leadership = replica.leader_state
    if leadership is None or node not in leadership.progress:
        return leadership is not None and node == replica.me
    progress = leadership.progress[node]
    return (
        progress.state is not ProgressState.SNAPSHOT
        and progress.match >= leadership.caught_up_index
        and leader_transfer.is_healthy(replica, progress)
    )


def tick(replica: "RaftReplica", now: Millis, leadership: LeaderState, out: Effects) -> None:
    """Leave a committed joint configuration, or the leadership after a committed removal."""
    # The index for `has_caught_up` follows the commit index at a distance, or no follower would reach it under load.
    if now - leadership.commit_sampled_at >= replica.settings.election_timeout_ms_min:
        leadership.caught_up_index = max(leadership.caught_up_index, leadership.commit_sample)
        leadership.commit_sample = replica.commit
        leadership.commit_sampled_at = now

    if not is_changing(replica) or not may_change(replica, leadership):
        return

    # A leader that is being removed first tries a transfer. If it still leads, it completes the change and steps down.
    present = replica.configuration
    if replica.me not in present.voters and not leadership.has_tried_to_leave:
        leadership.has_tried_to_leave = True
        leader_transfer.on_transfer_leadership(replica, now, TransferLeadership(None), out)
    elif present.is_joint:
        leadership.has_tried_to_leave = False
        _log(replica, now, leadership, present.leave_joint(), replica.configurations.latest.version, out)
    else:
        replica.become_follower(now, out, replica.hard_state.term, None)


def is_changing(replica: "RaftReplica") -> bool:
    """Leader: return whether it has to leave a joint configuration, or its leadership."""
    return replica.configuration.is_joint or replica.me not in replica.configuration.voters


def _log(
    replica: "RaftReplica", now: Millis, leadership: LeaderState, changed: Configuration, version: int, out: Effects
) -> None:
    if leadership.quiescing_since is not None:
        quiesce.wake(replica, now, out)

    entry = Entry(replica.hard_state.term, Index(replica.log.last.index + 1), encode_configuration(changed, version))
    leadership.uncommitted_bytes += len(entry.payload)
    out.accepted = (entry.term, entry.index)

    # A configuration is in force as soon as it is in the log (§4.1), so its entry goes to the new members, too.
    replica.configurations.extend([entry])
    use_configuration(replica, now, out)
    append.append_and_send(replica, now, leadership, [entry], out)
    read_index.conclude_round(replica, now, leadership, out)  # it may have waited for a node that is no voter now


def force_voter(replica: "RaftReplica", now: Millis, request: VoterForced, out: Effects) -> None:
    """Log a configuration with only this replica, in a term that no leader has used. It then elects itself.

    This breaks the guarantees of Raft: entries that only lost replicas had committed are gone, and all entries of this
    log are committed.
    """
    is_done = replica.is_only_voter and replica.voter_status is VoterStatus.VOTER
    if replica.configurations.latest.version > request.version or (is_done and replica.is_leader):
        return

    term = Term(max(replica.term, request.term) + TERMS_SKIPPED)
    replica.become_follower(now, out, term, None)
    if replica.voter_status is not VoterStatus.VOTER:
        replica.recovery = None
        replica.voter_status = out.voter_status = VoterStatus.VOTER

    payload = encode_configuration(Configuration((replica.me,)), request.version)
    out.append = [Entry(term, Index(replica.log.last.index + 1), payload)]
    replica.log.extend(out.append)
    on_appended(replica, now, out)


def on_appended(replica: "RaftReplica", now: Millis, out: Effects) -> None:
    """Follower: put the configurations of new entries in force, and take back those of the entries they replace."""
    is_taken_back = out.truncate_from is not None and replica.configurations.truncate(out.truncate_from)
    if replica.configurations.extend(out.append) or is_taken_back:
        use_configuration(replica, now, out)


def use_configuration(replica: "RaftReplica", now: Millis, out: Effects) -> None:
    """Put the last configuration of the log in force."""
    replica.set_configuration(replica.configurations.latest.configuration)
    out.configuration_changed = True
    if replica.leader_state is not None:
        track_members(replica, now, replica.leader_state, out)
    elif replica.recovery is not None:
        replica.recovery.has_terms = False  # other voters may have to answer
    else:
        follower.reset_election_timer(replica, now)  # an only voter has no election timeout


def track_members(replica: "RaftReplica", now: Millis, leadership: LeaderState, out: Effects) -> None:
    """Replicate to the members of the configuration in force, and to no others."""
    before = leadership.followers
    leadership.set_members(replica.me, replica.configuration, replica.peers, replica.log.last.index, now)
    out.snapshots_done += [p.peer for p in before if p.transfer is not None and p.peer not in leadership.progress]
    if not replica.configuration.is_voter(replica.me):
        leadership.lease_forfeited = True  # an only voter that remains may campaign without a timeout
    lease.renew_lease(replica, now, leadership)


def may_campaign(replica: "RaftReplica") -> bool:
    """Return whether this replica is a voter, or was one before a change that is not known to be committed.

    In that case its log may be the only one that can win an election (§4.2.2). A log whose committed entries differ
    from the leader's must not win (`contradiction.py`).
    """
    if replica.contradiction is not None:
        return False
    return any(each.is_voter(replica.me) for each in replica.configurations.from_index(replica.commit))
