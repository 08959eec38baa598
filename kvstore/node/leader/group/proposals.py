"""Turns the writes that a group's leader has collected into log entries, and answers them.

`PartitionGroup` calls `propose_collected` at the end of a step, and `answer` when it has applied an entry. A write with
`acks=leader` may be answered earlier, when this disk has it, and one with `acks=all` later. A write with request id 0
needs no answer. A write with `partition_runs` spans several partitions, and one with `commit` is part of a transaction.

Values expire by the log's time: the timestamp of the last applied entry, which stands still without writes. So a leader
proposes an entry without commands when a value expires by its clock: one entry for all expiries within
`TIME_ENTRY_INTERVAL_MS`, and at once if a linearizable or snapshot read finds such a value. The read waits for that
entry. So no client gets a value that has expired by the leader's clock, and none gets the answer that it has expired
before all replicas agree.
"""

from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from msgspec.msgpack import encode
from msgspec.structs import replace

from kvstore.clocks.hybrid_clock import AHEAD_MS_MAX, HybridClock, Timestamp, wall_of
from kvstore.core.errors import KvError, OutcomeUnknown, Overloaded
from kvstore.core.format_levels import SPARED_LOCKS
from kvstore.core.ids import Index, Instant, Millis, PartitionId, Term
from kvstore.core.ranges import KeyRange, KeySet
from kvstore.data_model.commands import TimestampRun
from kvstore.data_model.log_entries import ControlCommand, Entry, LogPosition
from kvstore.node.leader.group.apply_budget import ApplyBudget
from kvstore.node.leader.rows.expiry import NEVER
from kvstore.node.leader.serving.expiry_dates import with_converted_dates
from kvstore.node.leader.serving.held_locks import locks_written, sparing_locks
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leader.serving.queued_writes import ON_PROPOSAL, QueuedWrite, refuse
from kvstore.node.peers.peer_clocks import PeerClocks
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import Acks, Failure, Receipt, Written
from kvstore.node.storage.answers import BatchAnswers
from kvstore.replication.raft.effects import ProposalRequested
from kvstore.transactions.messages import (
    Decision,
    DecisionForgotten,
    DecisionQuery,
    ExpiringBranch,
    LogBatch,
    PrepareRequest,
    keys_written,
)

if TYPE_CHECKING:
    from kvstore.node.leader.group.partition_group import PartitionGroup


PAYLOAD_BYTES_MAX = 4 << 20
TIME_ENTRY_INTERVAL_MS = 200
PARTLY_APPLIED = "a transaction has locked one of the keys, and others may be written: retry for each partition"
# members of an enum are slow to look up
_LEADER = Acks.LEADER
_ALL = Acks.ALL


def _arrival(write: QueuedWrite) -> int:
    """Order the writes of a client: request ids count up, and those of forwarded requests down from 0."""
    return abs(write.request_id)


class AppliedWrite(NamedTuple):
    """A write with `acks=all` whose answer waits until every replica has its entry."""

    entry: Index
    write: QueuedWrite
    results: BatchAnswers


class ProposedEntry:
    """The writes of one log entry that is not applied yet."""

    __slots__ = ("_keys", "_partition_keys", "answers_early", "first_timestamp", "locks", "term", "writes")

    def __init__(self, term: Term, writes: list[QueuedWrite], first_timestamp: int, locks: set[bytes]) -> None:
        self.term = term
        self.writes = writes
        self.first_timestamp = first_timestamp
        self.locks = locks
        """The keys in which it puts locks or elections."""
        self.answers_early = _LEADER in [write.acks for write in writes]
        """Whether a write is answered as soon as this disk has it."""
        self._keys: dict[int, frozenset[bytes]] = {}
        self._partition_keys: dict[PartitionId, list[bytes]] = {}

    def fail(self, out: StepOutput, error: KvError) -> None:
        _fail(out, self.writes, error)

    def changes(self, partition: LeaderPartition, keys: KeySet | None) -> bool:
        """Return whether it writes one of `keys`; None: any key of the partition.

        A range is limited to the partition. Single keys may be anywhere in its keyspace.
        """
        if keys is None:
            return any(write.concerns(partition) for write in self.writes)
        if isinstance(keys, KeyRange):
            return not keys.isdisjoint(self._keys_in(partition.id))
        return not keys.isdisjoint(self._keys_of(partition.settings.keyspace))

    def _keys_in(self, partition: PartitionId) -> list[bytes]:
        """Return the keys that it writes in a partition."""
        if not self._partition_keys:
            for write in self.writes:
                keys = iter(keys_written(write.batch))
                for each, count in write.partition_runs or [(write.partition.id, None)]:
                    self._partition_keys.setdefault(each, []).extend(islice(keys, count))
        return self._partition_keys.get(partition, [])

    def _keys_of(self, keyspace: int) -> frozenset[bytes]:
        """Return the keys that it writes. They are computed when needed, which is only with transactions."""
        keys = self._keys.get(keyspace)
        if keys is None:
            batches = (write.batch for write in self.writes if write.partition.settings.keyspace == keyspace)
            keys = self._keys[keyspace] = frozenset(key for batch in batches for key in _awaited_keys(batch))
        return keys


def _awaited_keys(batch: LogBatch) -> list[bytes]:
    """Return the keys whose readers wait for a batch.

    If a branch to be prepared depends on a leaderless value with a ttl, these include the keys that it has read: a
    reader must not find that value expired while the transaction may still commit.
    """
    return batch.keys if isinstance(batch, ExpiringBranch) and batch.primary else keys_written(batch)


class Proposals:
    """The entries that this leader has proposed, until their writes are answered."""

    def __init__(self, group: "PartitionGroup", clock: HybridClock, peer_clocks: PeerClocks) -> None:
        self._group = group
        self._raft = group.raft
        self._clock = clock
        self._peer_clocks = peer_clocks
        self.entries: dict[Index, ProposedEntry] = {}
        """Those that are not applied yet."""
        self.awaiting_all_replicas: deque[AppliedWrite] = deque()
        self.time = Millis(0)
        """The log's time after this leader's latest entry."""
        self._clock_offset: int | None = None
        """The wall clock minus the monotonic clock at this process's last proposal; None before the first."""
        self._budget = ApplyBudget(self.entries)

    def is_writing(self, partition: LeaderPartition, keys: KeySet | None, until: int) -> bool:
        """Return whether a write to one of the keys (None: to any) is in progress, at a timestamp up to `until`."""
        for proposed in self.entries.values():
            if proposed.first_timestamp > until:
                return False
            if proposed.changes(partition, keys):
                return True
        return False

    def has_entry_until(self, until: int) -> bool:
        """Return whether any entry in progress has a timestamp up to `until`."""
        return any(proposed.first_timestamp <= until for proposed in self.entries.values())

    @property
    def is_preparing(self) -> bool:
        """Whether an entry in progress prepares a branch of a two-phase commit."""
        return any(
            write.commit is None and isinstance(write.batch, PrepareRequest) and not write.batch.is_single_partition
            for proposed in self.entries.values()
            for write in proposed.writes
        )

    def propose_collected(self, out: StepOutput) -> None:
        """Propose the collected writes, and then the transactions, with as many in each entry as fit."""
        group = self._group
        partitions = group.queues.take_writing()
        writes = [write for partition in partitions for write in partition.take_writes(out)]
        if len(partitions) > 1 and any(write.partition_runs for write in writes):
            writes.sort(key=_arrival)  # writes of one key may have waited in the queues of different partitions

        # Writes beyond the budget go back to their partitions, and wait for a later entry.
        if late := self._budget.defer(writes, group.one_phase_commits.turns()):
            for write in writes:
                if write.request_id in late:
                    write.partition.block(write)
            writes = [write for write in writes if write.request_id not in late]

        while writes:
            # An entry takes at least one write, however large, or that write would never leave the queue.
            size = len(writes[0].data)
            taken = 1
            while taken < len(writes) and size + len(writes[taken].data) <= PAYLOAD_BYTES_MAX:
                size += len(writes[taken].data)
                taken += 1
            self.propose_entry(out, writes[:taken])
            writes = writes[taken:]

        if group.one_phase_commits.ready:
            for branches in group.one_phase_commits.take_entries(out, PAYLOAD_BYTES_MAX, late):
                self.propose_entry(out, branches)
        out.proposed_rows += self._budget.admitted_rows
        self._budget.on_proposed(self._raft.last.index)

    def propose_entry(
        self, out: StepOutput, writes: list[QueuedWrite], control_commands: Sequence[ControlCommand] = ()
    ) -> bool:
        """Propose an entry. Return whether it is in the log; if not, its writes are answered."""
        group = self._group
        count = sum([write.timestamps for write in writes])
        if out.leader_ahead_ms:
            writes = [with_converted_dates(out, group, write) for write in writes]
        locks = locks_written(writes)
        writes = self._sparing_locks(writes, locks)

        # The timestamps must follow those of earlier leaders, whose clocks may have been ahead of this one.
        if (state := group.state) is not None:
            self._clock.observe(Timestamp(state.timestamp))
            group.closed_timestamps.begin_term(self._raft.term, state.closed_timestamp)
        first = self._clock.reserve(out.leader_wall, max(1, count))  # an entry without writes carries the log's time

        closed = group.closed_timestamps.next_to_close(out.leader_wall)
        payload = group.encode_payload(first, writes, closed, control_commands)
        acks = [write.acks for write in writes]
        # Unless the entry is awaited on every replica, Raft may send it later to the followers outside the quorum.
        may_defer = not control_commands and _ALL not in acks
        effects = group.step_replica(out, ProposalRequested((payload,), may_defer))

        if effects.accepted is not None:
            term, index = effects.accepted
            self.entries[index] = ProposedEntry(term, writes, first, locks)
            self.time = wall_of(first)
            self._clock_offset = out.now.wall - out.now.monotonic
            if ON_PROPOSAL in acks:
                _answer_on_proposal(out, writes, first + count - 1)
            return True

        group.closed_timestamps.on_entry_refused()
        if effects.overloaded:
            error = Overloaded("the partition's log is full of uncommitted writes", retry_after_ms=50)
            _fail(out, writes, error)
        else:
            refuse(out, writes)
        return False

    def _sparing_locks(self, writes: list[QueuedWrite], new_locks: set[bytes]) -> list[QueuedWrite]:
        """Return the writes of an entry, with marks on those that may hit a lock."""
        group = self._group
        in_progress = new_locks.union(*[proposed.locks for proposed in self.entries.values()])
        may_have_locks = in_progress or (group.state is not None and group.state.is_expiring)
        if not (may_have_locks and SPARED_LOCKS.is_at(group.changes.metadata.level)):
            return writes
        return [sparing_locks(group, write, in_progress) for write in writes]

    def is_clock_steady(self, now: Instant) -> bool:
        """Return whether this process has timestamped an entry, and the wall clock has not jumped ahead since."""
        return self._clock_offset is not None and now.wall - now.monotonic <= self._clock_offset + AHEAD_MS_MAX

    def propose_time(self, out: StepOutput, due: Millis) -> Millis | None:
        """Propose an entry without writes if the next expiry, at `due`, needs one now. Return when to check again."""
        wall = out.leader_wall
        if due == NEVER or due <= self.time or self._group.queues.writing:  # an entry with that time is on its way
            return None
        if not any(partition.has_blocked_reads for partition in self._group.queues.blocked.values()):
            # The log's time never goes back, so a clock that has jumped ahead must not set it. Unless peers have
            # confirmed this clock, or it has been steady, the entry is put off.
            is_trusted = self._peer_clocks.is_checked or self.is_clock_steady(out.now)
            due = max(due, Millis((self.time if is_trusted else wall) + TIME_ENTRY_INTERVAL_MS))
        if due <= wall:
            self.propose_entry(out, [])
            due = Millis(wall + TIME_ENTRY_INTERVAL_MS)
        return Millis(out.now.monotonic + due - wall)

    # ── answers ──────────────────────────────────────────────────────────────────────────────────────────────────

    def pop_committed(self, out: StepOutput, entry: Entry) -> ProposedEntry | None:
        """Return the writes of a committed entry, if this leader has proposed it."""
        proposed = self.entries.pop(entry.index, None)
        self._budget.on_resumed()
        if proposed is not None and proposed.term != entry.term:
            # The entry of another leader has this index, so this leader's entry can never be committed.
            refuse(out, proposed.writes)
            return None
        return proposed

    def answer(
        self, out: StepOutput, index: Index, proposed: ProposedEntry, answers: list[BatchAnswers | None]
    ) -> None:
        """Answer the writes of an entry that was applied."""
        partition: LeaderPartition | None = None
        receipt: Receipt | None = None
        replicas = self._raft.replicas_with(index)
        for write, results in zip(proposed.writes, answers, strict=True):
            if write.commit is not None:
                if not write.commit.on_applied(out, index, results):
                    self._group.one_phase_commits.blocked.append(write.commit)
                continue

            # A write without results waits for another entry, unless some of its partitions may have applied it.
            if results is None and write.partition_runs:
                _fail(out, [write], OutcomeUnknown(PARTLY_APPLIED))
                continue
            if results is None:
                write.partition.block(write)
                continue

            if isinstance(write.batch, PrepareRequest):
                write.partition.on_validated(out, write.batch, results)

            if write.acks == _ALL and self._raft.stored_on_all < index:
                self.awaiting_all_replicas.append(AppliedWrite(index, write, results))
            # `_answer_early` clears the request id of a write that it answers
            elif write.acks != _LEADER or write.request_id:
                # Consecutive writes of one partition share their receipt.
                if receipt is None or write.partition is not partition:
                    partition = write.partition
                    receipt = write.partition.receipt(index, replicas)
                out.reply(write.request_id, Written(encode(results), receipt))

    def answer_fully_replicated(self, out: StepOutput) -> None:
        """Answer the writes that waited for every replica."""
        while self.awaiting_all_replicas and self.awaiting_all_replicas[0].entry <= self._raft.stored_on_all:
            index, write, results = self.awaiting_all_replicas.popleft()
            out.reply(write.request_id, Written(encode(results), write.partition.receipt(index)))

    def drop_closed(self, is_open: Callable[[int], bool]) -> None:
        """Drop the writes that wait for every replica although their clients have given up."""
        if self.awaiting_all_replicas:
            self.awaiting_all_replicas = deque(
                each for each in self.awaiting_all_replicas if is_open(each.write.request_id)
            )

    def on_persisted(self, out: StepOutput, end: LogPosition) -> None:
        """Handle that this disk has the log up to `end`."""
        early: list[tuple[Index, ProposedEntry]] = []
        has_early_answers = False
        for index, proposed in self.entries.items():
            if index > end.index or proposed.term != end.term:
                break
            early.append((index, proposed))
            has_early_answers |= proposed.answers_early

        if has_early_answers:
            self._answer_early(out, early)

    def _answer_early(self, out: StepOutput, entries: list[tuple[Index, ProposedEntry]]) -> None:
        """Answer writes with `acks=leader`, since they are on this disk. The receipt counts one replica.

        A write that may be a retry waits until it is applied, because its answer is that of the first attempt. The
        first attempt was applied, or is in an earlier entry: a leader proposes only when it has applied everything that
        it found in its log. A write also waits if the state is damaged, or if it has transactions that an earlier
        leader prepared.
        """
        seen: dict[tuple[PartitionId, int], int] = {}
        """The largest operation number of each client in a partition's entries that are not applied yet."""
        for index, proposed in entries:
            timestamp = proposed.first_timestamp
            for position, write in enumerate(proposed.writes):
                batch = write.batch
                state = write.partition.state
                if isinstance(batch, Decision | DecisionQuery | DecisionForgotten):
                    timestamp += len(batch)
                    continue

                is_new = batch.first > seen.get((write.partition.id, batch.client), 0)
                is_new = is_new and state is not None and state.takes_at_once(batch)
                if is_new and write.acks == Acks.LEADER and write.request_id:
                    receipt = write.partition.receipt(index)
                    out.reply(write.request_id, Written(encode(TimestampRun(timestamp, len(batch))), receipt))
                    proposed.writes[position] = replace(write, request_id=0)

                for partition, _ in write.partition_runs or [(write.partition.id, 0)]:
                    seen[partition, batch.client] = max(seen.get((partition, batch.client), 0), batch.last)
                timestamp += len(batch)

    def on_leadership_lost(self, out: StepOutput) -> None:
        """Answer all writes in progress: the next leader may commit them or not."""
        lost = OutcomeUnknown("leadership moved while the write was in progress")
        _fail(out, self._unanswered(), lost)
        self.entries.clear()
        self.awaiting_all_replicas.clear()
        self.time = Millis(0)

    def fail_writes_of(self, out: StepOutput, partition: LeaderPartition, error: KvError) -> None:
        """Answer the writes in progress of a dropped partition."""
        _fail(out, [write for write in self._unanswered() if write.partition is partition], OutcomeUnknown(str(error)))

    def _unanswered(self) -> list[QueuedWrite]:
        proposed = [write for entry in self.entries.values() for write in entry.writes]
        return proposed + [write for _, write, _ in self.awaiting_all_replicas]


def _answer_on_proposal(out: StepOutput, writes: list[QueuedWrite], last_timestamp: int) -> None:
    """Answer the writes that wait only for their timestamp. Their second answer, after the commit, is dropped."""
    for write in writes:
        if write.acks == ON_PROPOSAL:
            out.reply(write.request_id, Written(encode([]), replace(write.partition.receipt(), stamp=last_timestamp)))


def _fail(out: StepOutput, writes: list[QueuedWrite], error: KvError) -> None:
    """Answer writes that still wait for their answer with an error."""
    failure = Failure.of(error)
    for write in writes:
        if write.request_id:
            out.reply(write.request_id, failure)
