"""The invariants of Raft, checked by an observer of every step of every replica.

They are those of figure 3 of the Raft paper (election safety, append-only, log matching, leader completeness, state
machine safety), what must be on disk before a message is sent, one vote a term across all losses of a disk, and the
guarantees of reads. The configuration in force must be the last one in a replica's log.
"""

from kvstore.core.ids import Index, NodeId, Term
from kvstore.data_model.log_entries import CONFIGURATION_PREFIX, Entry, HardState, LogPosition
from kvstore.replication.quorum import majority
from kvstore.replication.raft.configuration import Configuration
from kvstore.replication.raft.configuration_log import decode_configuration
from kvstore.replication.raft.effects import Effects, Event, ReadRequested
from kvstore.replication.raft.messages import AppendReply, Message, SnapshotReply, TermReply, VoteReply, VoteRequest
from kvstore.storage.voter_status import VoterStatus
from tests.support.raft.raft_cluster import RaftCluster, RaftNode, StepObserver


def must_wait_for_the_disk(message: Message) -> bool:
    """Return whether this message must not be sent before the disk has the state that it depends on."""
    match message:
        case VoteReply(granted=True, pre=False) | VoteRequest(pre=False) | SnapshotReply() | TermReply():
            return True
        case AppendReply(rejected=0):
            return True
    return False


class RaftInvariants(StepObserver):
    """Raises AssertionError, naming the invariant, at the step that breaks it."""

    def __init__(self) -> None:
        self.leaders: dict[Term, NodeId] = {}
        self.entries: dict[tuple[Term, Index], tuple[Term | None, bytes]] = {}  # and the term of the one before
        self.committed: list[Entry] = []
        self.votes: dict[tuple[NodeId, Term], NodeId] = {}
        self.requested_at: dict[int, int] = {}  # a read's context: how much was committed when it was asked
        self.history: list[tuple[int, int]] = [(0, 0)]  # (our time, committed) whenever it grew
        self.configurations: list[Entry] = []  # the committed ones
        self.wiped = False  # then "on a majority of disks" cannot be looked up any more

    def stepped(self, cluster: RaftCluster, node: RaftNode, event: Event, effects: Effects) -> None:
        for _, message in effects.send:
            assert not must_wait_for_the_disk(message), f"persist before promise: {node.name} sends {message} at once"
        self._log_matching(node, effects)
        if node.alive.is_leader:
            self._leader(node)
        self._state_machine_safety(cluster, node, effects)
        self._readers(cluster, node, event, effects)
        if effects.append or effects.install or effects.role_changed:
            logged = self.configuration_of(cluster, node)
            assert node.alive.configuration == logged, f"configuration: {node.alive} has {logged} in its log"

    def configuration_of(self, cluster: RaftCluster, node: RaftNode) -> Configuration:
        """Return the last configuration in a replica's log, or in the entries that it has compacted."""
        log = node.alive.log
        entries = [entry for entry in self.configurations if entry.index <= log.start.index] + log.entries
        last = next((entry for entry in reversed(entries) if entry.payload.startswith(CONFIGURATION_PREFIX)), None)
        return decode_configuration(0, last.payload).configuration if last else Configuration(cluster.first_voters)

    def left(self, cluster: RaftCluster, sender: NodeId, to: NodeId, message: Message) -> None:
        disk = cluster.nodes[sender].disk
        match message:
            case VoteReply(term=term, granted=True, pre=False):
                self._vote(sender, term, to, disk.hard_state)
            case VoteRequest(term=term, pre=False):
                self._vote(sender, term, sender, disk.hard_state)
            case AppendReply(rejected=0, recovering=recovering, match=match):
                assert disk.end.index >= match, f"persist before promise: {sender} has {disk.end}, says {match}"
                assert recovering or disk.voter_status is VoterStatus.VOTER, f"{sender} is no voter on its disk"
            case TermReply(term=term):
                assert disk.hard_state.term >= term, f"persist before promise: {sender} tells an unrecorded term"

    def disk_lost(self, node: NodeId) -> None:
        """Its votes for others stand; the one for itself counted in the memory of its own campaign only."""
        self.wiped = True
        self.votes = {vote: who for vote, who in self.votes.items() if not (vote[0] == who == node)}

    def _vote(self, voter: NodeId, term: Term, candidate: NodeId, hard_state: HardState) -> None:
        recorded = hard_state.term > term or hard_state == (term, candidate)
        assert recorded, f"persist before promise: {voter} votes for {candidate} in {term}, its disk says {hard_state}"
        assert self.votes.setdefault((voter, term), candidate) == candidate, f"one vote a term: {voter} in term {term}"

    def _log_matching(self, node: RaftNode, effects: Effects) -> None:
        log = node.alive.log
        for entry in effects.append:
            known = log.term_at(Index(entry.index - 1)), entry.payload
            same = self.entries.setdefault((entry.term, entry.index), known)
            assert same == known, f"log matching: two entries {entry.index}@{entry.term}"

    def _leader(self, node: RaftNode) -> None:
        """At most one a term, and it holds everything that was committed before."""
        replica = node.alive
        leader = self.leaders.get(replica.term)
        if leader == node.name:
            return
        assert leader is None, f"election safety: {leader} and {node.name} both lead term {replica.term}"
        self.leaders[replica.term] = node.name
        if self.committed and self.committed[-1].index > replica.log_start.index:
            last = self.committed[-1]
            has = replica.log.has(LogPosition(last.term, last.index))
            assert has, f"leader completeness: {node.name} leads term {replica.term} without {last.index}@{last.term}"

    def _state_machine_safety(self, cluster: RaftCluster, node: RaftNode, effects: Effects) -> None:
        for entry in effects.committed:
            if entry.index <= len(self.committed):
                known = self.committed[entry.index - 1]
                assert known == entry, f"state machine safety: {node.name} commits {entry}, another {known}"
                continue
            assert entry.index == len(self.committed) + 1, f"{node.name} commits {entry.index} too early"
            if not self.wiped:
                holders = {
                    name for name, other in cluster.nodes.items() if other.disk.term_at(entry.index) == entry.term
                }
                logged = self.configuration_of(cluster, node)
                for voters in filter(None, (logged.voters, logged.outgoing)):
                    is_majority = len(holders & set(voters)) >= majority(len(voters))
                    assert is_majority, f"{entry} is committed by {logged}, and only on the disks of {sorted(holders)}"
            self.committed.append(entry)
            if entry.payload.startswith(CONFIGURATION_PREFIX):
                self.configurations.append(entry)
        if effects.committed:
            self.history.append((cluster.now, len(self.committed)))

    def _readers(self, cluster: RaftCluster, node: RaftNode, event: Event, effects: Effects) -> None:
        replica = node.alive
        if isinstance(event, ReadRequested):
            self.requested_at[event.context] = len(self.committed)
        for context, index in effects.reads_ready:
            requested = self.requested_at[context]
            assert index >= requested, (
                f"stale read: {node.name} answers from {index}, {requested} was committed before it"
            )
        for other in cluster.nodes.values():
            if other.replica is not None and other.replica.has_lease(cluster.clock(other)):
                behind = len(self.committed) > other.replica.commit
                assert not behind, f"stale lease: {other.name} holds one at {other.replica.commit}"
        if replica.fresh is not None:
            instant, index = replica.fresh
            ours = (instant - node.clock_offset) / node.clock_rate
            before = max(committed for when, committed in self.history if when < ours or committed == 0)
            assert index >= before, f"stale follower: {node.name} is fresh as of {ours} at {index}, not {before}"
