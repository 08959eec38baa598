"""Rules of nodes whose disk was lost or replaced by an older copy, and of earlier incarnations."""

from typing import Any

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with, return_false, return_true
from kvstore.core.ids import Index, Millis
from kvstore.node import disk_writes, peer_frames
from kvstore.node.disk_writes import DiskWrites
from kvstore.node.members.member_tracker import MemberTracker
from kvstore.node.metadata.group import MetadataGroup
from kvstore.node.peers import liveness
from kvstore.node.peers.identity import Identity
from kvstore.node.peers.liveness import Liveness
from kvstore.node.replicas.replica_lifecycle import ReplicaLifecycle
from kvstore.replication.raft import election, lease, recovery, snapshot
from kvstore.replication.raft.effects import Effects
from kvstore.replication.raft.replica import RaftReplica
from kvstore.storage.voter_status import VoterStatus


def _ignore_recovery(replica: RaftReplica, request: Any) -> bool:
    return bool(request.log_end >= replica.log.last)


def _trust_recovering(replica: Any, now: Millis, leadership: Any, progress: Any, reply: Any) -> bool:
    progress.recovering = False
    progress.replied_at = now
    if reply.sent_at > progress.follower_clock_sent_at:
        progress.follower_clock_sent_at = reply.sent_at
        progress.follower_clock = reply.at
    return True


def _recover_at_once(replica: RaftReplica, now: Millis, out: Effects) -> None:
    """Become a voter as soon as the terms are known, without waiting for the entries."""
    state = replica.recovery
    if state is not None and state.has_terms and replica.leader is not None:
        replica.recovery = None
        replica.voter_status = out.voter_status = VoterStatus.VOTER


def _skip_terms(replica: RaftReplica, state: recovery.Recovery) -> list[str]:
    state.has_terms = True
    return []


def _have_all_recovered(self: ReplicaLifecycle) -> bool:
    if self._replicas.ring is None or not self.is_metadata_current():
        return False
    return not any(each.replica_metadata.is_recovering for each in self._replicas.all())


def _always_voter(self: ReplicaLifecycle, notified_up_to: Index | None) -> VoterStatus:
    return VoterStatus.VOTER


def _accept_older_snapshots(replica: RaftReplica) -> Index | None:
    return replica.log.start.index if replica.damaged else None


RULES = (
    Rule(
        "wiped-is-noticed",
        "A node detects that its disk was lost.",
        replace_with(Identity, "wiped", property(return_false)),
    ),
    Rule(
        "rollback-is-noticed",
        "A node whose disk went back in time knows it, and so do its peers.",
        combine(
            replace_with(peer_frames, "is_rolled_back", return_false), replace_with(liveness, "refutes", return_false)
        ),
    ),
    Rule(
        "replicas-learn-disk-positions",
        "Soon after a write, the other replicas of its group know how far the disk is written.",
        replace_with(DiskWrites, "_witnesses_of", lambda self, replicas: ()),
    ),
    Rule(
        "voters-learn-of-votes",
        "Soon after a vote, all voters of its group know how far the disk is written.",
        replace_with(disk_writes, "_groups_with_votes", lambda out: ()),
    ),
    Rule(
        "lone-replicas-report-disk-positions",
        "A replica that writes alone tells other nodes how far its disk is written.",
        replace_with(DiskWrites, "_witnesses_of", lambda self, replicas: replicas),
    ),
    Rule(
        "replaced-disk-is-noticed",
        "A disk is an older copy once its node has recovered on another one.",
        replace_with(Liveness, "_mark_replaced_disks", do_nothing),
    ),
    Rule(
        "only-used-disks-replace",
        "A disk replaces an earlier one only when a replica has recovered on it.",
        replace_with(ReplicaLifecycle, "has_any_recovered", return_true),
    ),
    Rule(
        "partly-recovered-disks-replace",
        "A disk replaces an earlier one even if some of its replicas cannot recover.",
        replace_with(ReplicaLifecycle, "has_any_recovered", _have_all_recovered),
    ),
    Rule(
        "second-founding-is-refused",
        "Nodes ignore a cluster that was founded with the same id on empty disks.",
        replace_with(MemberTracker, "refuses", return_false),
    ),
    Rule(
        "timeline-is-flushed-at-once",
        "A node writes a new timeline to its rows at once, so that it knows its cluster after a restart.",
        replace_with(MetadataGroup, "has_unstored_founding", False),
    ),
    Rule(
        "quorum-of-one-awaits-heartbeats",
        "After a start, a leaderless replica answers alone only when its peers have confirmed its disk, or are down.",
        replace_with(Liveness, "awaits_heartbeat", return_false),
        mode="merge",
    ),
    Rule(
        "recovering-does-not-vote",
        "A recovering replica does not vote.",
        replace_with(election, "may_vote_for", _ignore_recovery),
    ),
    Rule(
        "recovering-does-not-count",
        "A recovering replica counts for no quorum.",
        combine(replace_with(lease, "on_reply", _trust_recovering), replace_with(lease, "on_lost_disk", do_nothing)),
    ),
    Rule(
        "recovered-counts-from-disk",
        "A leader counts or promotes a recovered replica only when the end of its recovery is on its disk.",
        replace_with(lease, "has_waited_for_disk", return_true),
    ),
    Rule(
        "recovery-waits-for-entries",
        "A recovering replica votes only after it has all entries.",
        replace_with(recovery, "finish_if_caught_up", _recover_at_once),
    ),
    Rule(
        "recovery-asks-terms",
        "A recovering replica first requests the terms of all others.",
        replace_with(recovery, "missing_terms", _skip_terms),
    ),
    Rule(
        "recovery-floor",
        "A group that a node learns of while it catches up after a loss may have existed before the loss.",
        replace_with(ReplicaLifecycle, "_initial_voter_status", _always_voter),
    ),
    Rule(
        "metadata-never-goes-back",
        "The snapshot that replaces damaged metadata is not older than that metadata.",
        replace_with(snapshot, "snapshot_needed", _accept_older_snapshots),
    ),
)
