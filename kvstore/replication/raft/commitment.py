"""The commit index: a majority has the entry on disk, and it follows one of the leader's own term (thesis §3.6.2)."""

from typing import TYPE_CHECKING

from kvstore.core.ids import Index, Millis
from kvstore.replication.raft import append, membership, read_index
from kvstore.replication.raft.effects import Effects

if TYPE_CHECKING:
    from kvstore.replication.raft.replica import RaftReplica


def advance(replica: "RaftReplica", now: Millis, out: Effects) -> None:
    """Leader: advance the commit index after this disk or a follower got further."""
    leadership = replica.leader_state
    assert leadership is not None, "only a leader counts"

    # The leader's own log counts only up to what is persisted: it writes in parallel with the followers.
    stored: list[int] = [0 if voter.recovering else voter.match for voter in leadership.voters]
    stored.append(replica.log.persisted)
    index = Index(leadership.reached_by_quorum(stored))
    if index <= replica.commit or replica.installing is not None:
        return
    # §5.4.2: "only log entries from the leader's current term are committed by counting replicas". An older entry on
    # a majority could still be overwritten; once one of this term is committed, all before it are (log matching).
    if index < leadership.first_index:
        return

    is_first_of_term = replica.commit < leadership.first_index
    committed = replica.log.between(replica.commit, index)
    replica.commit = index
    leadership.spares.on_answered(now, [progress.peer for progress in leadership.followers if progress.match < index])
    leadership.uncommitted_bytes -= sum([len(entry.payload) for entry in committed])
    out.committed += committed
    if not is_first_of_term:
        return

    # Two things have waited for this commit: the learners of an only voter (`RaftReplica.become_leader`), and reads.
    if len(leadership.followers) < len(replica.peers):
        membership.track_members(replica, now, leadership, out)
        for progress in leadership.followers:
            append.send_more(replica, now, leadership, progress, out)
    if leadership.next_requesters:
        read_index.begin_round(replica, now, out)


def resume_earlier_commit(replica: "RaftReplica", out: Effects) -> None:
    """Leader: commit what an earlier process had committed, without a quorum."""
    assert replica.leader_state is not None, "a follower gets the commit index from its leader"
    committed = replica.log.between(replica.commit, replica.known_commit)
    replica.commit = replica.known_commit
    replica.leader_state.uncommitted_bytes -= sum(len(entry.payload) for entry in committed)
    out.committed += committed


def follow_leader_commit(replica: "RaftReplica", leader_commit: Index, out: Effects) -> None:
    """Follower: take over the leader's commit index as far as this log is known to equal the leader's.

    While a snapshot is being installed there is no state machine to take entries; the leader will repeat the index.
    """
    if replica.installing is not None:
        return
    index = min(leader_commit, replica.follower_state.verified)
    if index > replica.commit:
        out.committed += replica.log.between(replica.commit, index)
        replica.commit = index
