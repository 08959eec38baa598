"""Recovery of a replica that lost its disk, or a part of its log: it becomes a voter again without a membership change.

Before the loss it may have acknowledged entries and given votes. While it is RECOVERING it never votes or campaigns,
its replies are marked, and the leader replicates to it but does not count it (commit, lease, reads, check-quorum). To
become a voter again it must

(a) receive the current term of every other voter, adopt the largest and regard its own vote of that term as used;
(b) then ask the leader for the index that its log must reach. The leader confirms its leadership by a round of
    heartbeats that begins after the query, without counting this replica, and answers with its commit index. When the
    log is on disk up to that index, under that same leader, the replica is a voter again; this is on disk before it
    acknowledges anything as one.

The leader counts it again only after such an acknowledgement. Its other replies do not wait for the disk, so a power
cut could still make it RECOVERING again. If the leader had promoted it by then, the new voters might lack a majority,
and without a leader it would never recover.

Why this is safe, with 2f + 1 voters, this replica R among them, and at most f of them recovering at any time:

*Votes.* A candidate persists its term before it requests votes. So every vote that R gave to another voter was in a
term at most the largest received in (a), and of that one R's vote counts as used: none is given twice. (A vote for
itself counted only in the campaign that ended with the loss.) The nonce excludes answers to an earlier loss.

*Entries.* Let e be an entry that a leader of term t committed with the help of R before the loss: it was on the disks
of R and of f of the 2f others. Let T be the term of the leader that answers in (b).
  T < t is impossible: f others were in term t before the loss, so they refuse the heartbeats of T after the query, and
  the f that remain are no majority.
  T = t: that leader committed e before the query, so its commit index covers e.
  T > t: its f + 1 voters include one that held e when it voted: one of the f others, or R, before the loss or after an
  earlier recovery. That voter required a log at least as up-to-date as its own (§5.4.1), so by the usual induction e is
  in the leader's log, before the first entry of its term, which is committed before it answers.
Either way e is at or below the index that R must reach, and on R's disk again before R counts.

*Late messages.* Replies that R sent before the loss may arrive after it. The leader that answers in (b) ignores every
reply to a message that it sent before it learned of the loss, by its own clock (`Progress.distrusted_at`): only this
leader could commit something new with such a reply that its answer does not cover. A leader of an earlier term could,
too, but only entries that are in the log of T below T's first entry, by the argument above, which does not depend on
when the reply arrives.

With two voters there is no majority without R, and a single voter has no other to ask: they stay RECOVERING.

*Changes of members.* R may not know the voters any more. The leader answers (b) only while its configuration is
committed, so R's log has it in the end, and (a) is repeated whenever R's configuration changes. A candidate that R's
vote from before the loss could still elect has that configuration: with an older one its log lacks a committed entry,
and a later one did not exist before the loss. So the voters of that configuration are the ones to ask.

*Learners.* If R is no voter in that configuration, no such candidate counts its vote, and (a) asks no node. A new
replica is a learner that starts as RECOVERING, because its node may have had a replica of the group before. So it
becomes ready for its promotion even while a voter is dead.
"""

from typing import TYPE_CHECKING

from kvstore.core.ids import Millis, NodeId, Term
from kvstore.data_model.log_entries import HardState, LogPosition
from kvstore.replication.raft import follower, lease, membership, quiesce, read_index
from kvstore.replication.raft.effects import Effects
from kvstore.replication.raft.leader import ReadRequester
from kvstore.replication.raft.messages import RecoveryQuery, RecoveryReply, TermQuery, TermReply
from kvstore.storage.voter_status import VoterStatus

if TYPE_CHECKING:
    from kvstore.replication.raft.replica import RaftReplica

VOTE_USED = NodeId("-")
"""In a hard state: the vote of that term is used, and its receiver unknown. No node has this name."""


class Recovery:
    """Progress of a recovery."""

    __slots__ = ("has_terms", "nonce", "retry_at", "target", "terms")

    def __init__(self, nonce: int, now: Millis) -> None:
        self.nonce = nonce
        self.terms: dict[NodeId, Term] = {}  # (a) by voter
        self.has_terms = False  # (a) is complete
        self.target: LogPosition | None = None  # (b) the leader's term, and the index that this log must reach
        self.retry_at = now


# --- the recovering replica ------------------------------------------------------------------------------------------


def tick(replica: "RaftReplica", now: Millis, out: Effects) -> None:
    """Send the queries, and repeat them periodically."""
    recovery = replica.recovery
    assert recovery is not None, "only a recovering replica asks"
    recovery.retry_at = replica.wake_at = Millis(now + replica.settings.recovery_retry_ms)

    # (a)
    if not recovery.has_terms:
        missing = missing_terms(replica, recovery)
        out.send.extend((peer, TermQuery(recovery.nonce)) for peer in missing)
        if missing:
            return
        _adopt_terms(replica, now, recovery, out)

    # (b) The answer of an earlier leader does not count.
    has_target = recovery.target is not None and recovery.target.term == replica.hard_state.term
    if replica.leader is not None and not has_target:
        out.send_after_fsync.append((replica.leader, RecoveryQuery(replica.hard_state.term, recovery.nonce)))
    finish_if_caught_up(replica, now, out)


def missing_terms(replica: "RaftReplica", recovery: Recovery) -> list[NodeId]:
    """(a) Return the voters that have yet to answer, of all configurations in which this replica may be a voter."""
    configurations = [each for each in replica.configurations.from_index(replica.commit) if each.is_voter(replica.me)]
    voters = dict.fromkeys(node for each in configurations for node in each.all_voters)
    return [node for node in voters if node != replica.me and node not in recovery.terms]


def on_term_reply(replica: "RaftReplica", now: Millis, sender: NodeId, reply: TermReply, out: Effects) -> None:
    """(a) Record a voter's term, and continue when all have answered."""
    recovery = replica.recovery
    if recovery is None or recovery.has_terms or reply.nonce != recovery.nonce:
        return
    recovery.terms[sender] = reply.term
    if not missing_terms(replica, recovery):
        tick(replica, now, out)


def _adopt_terms(replica: "RaftReplica", now: Millis, recovery: Recovery, out: Effects) -> None:
    """(a) Adopt the largest term, its vote used."""
    term = max([replica.hard_state.term, *recovery.terms.values()])
    if term > replica.hard_state.term:
        replica.become_follower(now, out, term, None)
    replica.hard_state = out.hard_state = HardState(term, VOTE_USED)
    recovery.has_terms = True


def on_recovery_reply(replica: "RaftReplica", now: Millis, reply: RecoveryReply, out: Effects) -> None:
    """(b) Take the index that this log must reach from the leader of the current term."""
    recovery = replica.recovery
    if recovery is None or reply.nonce != recovery.nonce:
        return
    recovery.target = LogPosition(reply.term, reply.commit)
    finish_if_caught_up(replica, now, out)


def finish_if_caught_up(replica: "RaftReplica", now: Millis, out: Effects) -> None:
    """Become a voter if this log is on disk up to the leader's index, and it is still the same leader."""
    recovery = replica.recovery
    if recovery is None or recovery.target is None or recovery.target.term != replica.hard_state.term:
        return
    stored = min(replica.log.persisted, replica.follower_state.verified)
    if not recovery.has_terms or stored < recovery.target.index:
        return

    replica.recovery = None
    replica.voter_status = out.voter_status = VoterStatus.VOTER
    replica.follower_state.leader_message_at = now  # as after a restart: no vote for an election timeout
    follower.reset_election_timer(replica, now)


# --- the other replicas ----------------------------------------------------------------------------------------------


def on_term_query(replica: "RaftReplica", now: Millis, sender: NodeId, query: TermQuery, out: Effects) -> None:
    """Reply with the term, once it is on disk: this replica requested votes in no later one."""
    if replica.quiesced:
        quiesce.wake(replica, now, out)
    out.send_after_fsync.append((sender, TermReply(replica.hard_state.term, query.nonce)))


def on_recovery_query(replica: "RaftReplica", now: Millis, sender: NodeId, query: RecoveryQuery, out: Effects) -> None:
    """Stop counting the sender, then confirm the leadership without it."""
    leadership = replica.leader_state
    if leadership is None or not membership.is_committed(replica):
        return
    lease.on_lost_disk(replica, now, leadership, leadership.progress[sender])
    read_index.request_confirmation(replica, now, leadership, ReadRequester(query.nonce, sender), out)
