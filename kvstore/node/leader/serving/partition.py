"""Takes the requests for one partition in leader mode, and holds them until its Raft group can serve them.

The node's request router calls `write`, and `read` of the base class. Writes are *collected* until the Raft group takes
them for its next log entry; it also answers them. Requests are *blocked* while transactions have locked their keys, and
try again after each applied entry.

A *divisible* write may be refused with a list of its locked keys, so that the client sends the others again. For writes
to several partitions, see `spanning.py`.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.msgpack import encode
from msgspec.structs import replace

from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX, HybridClock, Timestamp, timestamp_at, wall_of
from kvstore.core.errors import (
    Corruption,
    KvError,
    NotReady,
    OperationExpired,
    OperationReused,
    TransactionConflict,
    WrongPartition,
)
from kvstore.core.ids import Index, Millis, NodeId, PartitionId
from kvstore.core.ranges import KeySet
from kvstore.core.staged_names import is_intents, owner_name
from kvstore.data_model.commands import Command, CommandBatch, Kind, WriteBatch
from kvstore.node.leader.rows.history import HistoryLimits
from kvstore.node.leader.serving.admission import NO_PREPARED_LOCKS
from kvstore.node.leader.serving.queued_writes import ON_PROPOSAL, BlockedWrites, QueuedWrite
from kvstore.node.leader.serving.read_results import AnyRead
from kvstore.node.leader.serving.reads import LeaderPartitionReads
from kvstore.node.leader.serving.spanning import check_spanning_write, refusal_of_locked, runs_of
from kvstore.node.leader.state.partition_state import PartitionState
from kvstore.node.leader.state.write_batches import check_rows
from kvstore.node.leader.transactions.drop_fence import check_drop_fence
from kvstore.node.step.output import StepOutput
from kvstore.node.step.requests import Acks, ReadRequest, Receipt, WriteRequest
from kvstore.node.step.write_fence import check_write_fence
from kvstore.node.storage.answers import BatchAnswers
from kvstore.node.storage.client_table import CLIENT_WINDOW_TIMESTAMPS, expired
from kvstore.partitioning.hand_over import partition_settings
from kvstore.partitioning.keyspace_table import Place
from kvstore.transactions.locks import TransactionId
from kvstore.transactions.messages import (
    PLAIN_BATCHES,
    Decision,
    DecisionQuery,
    LockRequest,
    LogBatch,
    PrepareRequest,
    TransactionBatch,
    keys_written,
    latest_earlier_timestamp,
)

if TYPE_CHECKING:
    from kvstore.node.leader.group.partition_group import PartitionGroup

PartitionsBeside = Callable[["LeaderPartition", Iterable[PartitionId]], dict[PartitionId, "LeaderPartition"]]
"""`Replicas.partitions_beside`."""


def _is_unconditional_write(batch: LogBatch) -> bool:
    """Return whether the batch is written whatever the state is."""
    return isinstance(batch, PLAIN_BATCHES) and batch.is_unconditional_write


def _aged(command: Command, age_ms: int) -> Command:
    """Shorten the ttl of a put that is written later than it was committed: the ttl counts from the commit."""
    if command.kind != Kind.PUT or not command.duration_ms or age_ms <= 0:
        return command
    return replace(command, ttl_ms=max(1, command.duration_ms - age_ms))


def _with_writes(write: QueuedWrite, state: PartitionState, wall: Millis) -> QueuedWrite:
    """Add its writes to a decision, because the log must contain them."""
    decision = write.batch
    if not isinstance(decision, Decision) or not decision.committed:
        return write
    prepared = state.open.locks.prepared.get(TransactionId(decision.client, decision.sequence))
    if prepared is None:
        return write
    age_ms = wall - wall_of(Timestamp(decision.committed))
    commands = [replace(_aged(command, age_ms), sequence=position) for position, command in enumerate(prepared.writes)]
    decision = replace(decision, commands=commands)
    return replace(write, data=encode(decision), batch=decision, timestamps=len(decision))


def _check_retry(state: PartitionState, batch: WriteBatch, timestamp: int) -> None:
    """Raise OperationExpired or OperationReused.

    The log refuses a reused id, too. But once the answers are forgotten, a change feed could take the refused write for
    an executed one.
    """
    state.client_table.check_retry(batch.client, batch.first, timestamp)
    with suppress(Corruption):  # found again when the batch is applied
        if state.client_table.is_reused(batch.client, batch.first, batch.fingerprint, timestamp):
            raise OperationReused()


class LeaderPartition(LeaderPartitionReads):
    """A partition with a replica on this node, which leads or follows."""

    def __init__(
        self,
        partition: PartitionId,
        raft_group: "PartitionGroup",
        *,
        me: NodeId,
        place: Place,
        clock: HybridClock,
        forward: Callable[[StepOutput, int, AnyRead, NodeId], None],
        check_room_to_wait: Callable[[], None],
        partitions_beside: PartitionsBeside,
    ) -> None:
        super().__init__(partition, raft_group, me=me, place=place, clock=clock, forward=forward)
        self._check_room_to_wait = check_room_to_wait
        self._partitions_beside = partitions_beside
        self.settings = partition_settings(place.keyspace)
        self.history = HistoryLimits(self.settings.history_versions, self.settings.history_seconds)
        self.follow_settings(place)
        self._collected_writes: list[QueuedWrite] = []
        self._blocked_writes = BlockedWrites(self.admission)
        self._is_dropped = False
        self._reads: list[tuple[int, AnyRead]] = []
        self._blocked_reads: list[tuple[int, AnyRead]] = []

    def follow_settings(self, place: Place) -> None:
        """Use the keyspace's defaults for requests. The settings of the state machine change only by the log."""
        self.keyspace = place.keyspace
        self._default_acks = Acks[place.keyspace.settings.acks.upper()]

    # ── writes ───────────────────────────────────────────────────────────────────────────────────────────────────

    def write(self, out: StepOutput, request_id: int, request: WriteRequest, batch: LogBatch) -> None:
        """Queue a checked write for the next log entry of the group.

        Raises ClockTooFarAhead, OperationExpired, Overloaded, TransactionConflict or WrongPartition.
        """
        data = encode(batch)  # the bytes of the client may have further fields, which were not checked
        acks = request.acks or self._default_acks

        if request.spans:  # its result is known only when it is applied
            assert isinstance(batch, PLAIN_BATCHES), "`check_write` refuses others"
            runs = runs_of(self.keyspace, batch.keys)
            acks = max(acks, Acks.MAJORITY)
            write = QueuedWrite(self, request_id, data, batch, len(batch), acks, None, runs, False, request.caller_wall)
            self._collected_writes.append(write)
            self.raft_group.queues.add_writing(self)
            return

        # No other replica could repair a damaged row, so a batch that depends on one must stay out of the log.
        state = self.raft_group.state_of(self.id)
        if self.raft_group.is_single_replica and state is not None:
            try:
                check_rows(state, batch)
            except Corruption as error:
                self.fail(out, [request_id], error)
                self.raft_group.on_damage(out, error)
                return

        if not isinstance(batch, PLAIN_BATCHES):
            try:
                self.admit_transaction(out, batch)
            except TransactionConflict:
                if not (isinstance(batch, PrepareRequest) and batch.is_single_partition):
                    raise  # its coordinator aborts it
                self.abort(out, request_id, batch, acks)
                return

        if acks == Acks.LEADER and (self.admission.is_transactional or not _is_unconditional_write(batch)):
            acks = Acks.MAJORITY  # its result is known only when it is applied: stronger than requested, never weaker

        # An intent is a transaction's write to a leaderless keyspace, kept in a hidden keyspace until it is published.
        # These batches delete published intents. They need not wait for their commit: a sweep repeats lost ones.
        if type(batch) is CommandBatch and is_intents(self.keyspace.name):
            acks = ON_PROPOSAL

        write = QueuedWrite(self, request_id, data, batch, len(batch), acks, caller_wall=request.caller_wall)
        if not self.admission.must_wait(batch, NO_PREPARED_LOCKS if state is None else state.open.locks):
            self._collected_writes.append(write)
            self.raft_group.queues.add_writing(self)
            return

        # Transactions have locked keys of the batch. The client of a commit may have other work that it can do.
        if request.never_waits and isinstance(batch, PrepareRequest):
            self.release(out, TransactionId(batch.client, batch.sequence))
            self.abort(out, request_id, batch, acks)
            return

        # If only some keys are locked, its client may prefer to send the others apart.
        if request.divisible and isinstance(batch, PLAIN_BATCHES) and not batch.atomic:
            are_locked = self.are_locked(batch.keys)
            if not all(are_locked):
                raise refusal_of_locked(are_locked)
            write = replace(write, is_divisible=len(set(batch.keys)) > 1)
        self._check_room_to_wait()
        self.block(write)
        self._blocked_writes.replace_earlier_copy(out, write)

    def take_writes(self, out: StepOutput) -> list[QueuedWrite]:
        """Return the collected writes for a log entry, and refuse those that it must not have.

        These are retries that are older than all kept answers, spanning writes that not all their partitions accept,
        commits while the keyspace is being dropped, and new writes while a copy replaces it.

        Called when everything in the log is applied.
        """
        writes = self._collected_writes
        self._collected_writes = []

        state = self.raft_group.state_of(self.id)
        if not self.raft_group.changes.accepts_writes(self.id, state):
            self.fail(out, [write.request_id for write in writes], self.not_leader())
            return []
        if state is not None and state.open.locks and any(isinstance(write.batch, Decision) for write in writes):
            writes = list(self._without_repeated_decisions(writes))

        settings = self.keyspace.settings
        taken = []
        for write in writes:
            batch = write.batch
            try:
                if settings.is_fenced and isinstance(batch, (*PLAIN_BATCHES, PrepareRequest)):
                    check_write_fence(settings)  # the write may have waited for a lock since before the fence
                if not isinstance(batch, PLAIN_BATCHES):
                    self._check_fence_of_owner(batch)
                    check_drop_fence(batch, self.keyspace, 0 if state is None else state.revision)
                    write = write if state is None else _with_writes(write, state, out.leader_wall)
                elif write.partition_runs:
                    check_spanning_write(self.raft_group, batch, write.partition_runs, timestamp_at(out.leader_wall))
                elif state is None:
                    pass  # the entry that opens it is not applied yet
                elif batch.first <= state.client_table.new_after(batch.client):  # it may be a retry
                    _check_retry(state, batch, max(timestamp_at(out.leader_wall), state.timestamp))
            except (NotReady, OperationExpired, OperationReused, TransactionConflict, WrongPartition) as error:
                self.fail(out, [write.request_id], error)
            else:
                taken.append(write)
        return taken

    def _check_fence_of_owner(self, batch: TransactionBatch) -> None:
        """Refuse a commit of intents while their keyspace is fenced. The deletes of published intents go on."""
        name = self.keyspace.name
        if isinstance(batch, PrepareRequest) and is_intents(name):
            owner = self.raft_group.changes.metadata.keyspaces.get(owner_name(name))
            if owner is not None:
                check_write_fence(owner.settings)

    def _without_repeated_decisions(self, writes: list[QueuedWrite]) -> Iterator[QueuedWrite]:
        """Let a decision wait while another one for its transaction is not applied yet.

        Both would get the writes, and a change feed cannot always tell that the second one had no effect.
        """
        proposed = (each for entry in self.raft_group.proposals.entries.values() for each in entry.writes)
        decided = {
            (each.batch.client, each.batch.sequence)
            for each in proposed
            if each.partition is self and isinstance(each.batch, Decision)
        }

        for write in writes:
            if isinstance(batch := write.batch, Decision):
                if (batch.client, batch.sequence) in decided:
                    self.block(write)
                    continue
                decided.add((batch.client, batch.sequence))
            yield write

    def block(self, write: QueuedWrite) -> None:
        """Let a write wait until a transaction releases its keys."""
        if self._is_dropped:
            return  # it was answered then
        self._blocked_writes.add(write)
        self.raft_group.queues.add_blocked(self)

    @property
    def waits_for_all_replicas(self) -> bool:
        """Whether writes are answered only after all replicas have them, unless they set `acks`."""
        return self._default_acks == Acks.ALL

    # ── transactions ─────────────────────────────────────────────────────────────────────────────────────────────

    def admit_transaction(self, out: StepOutput, batch: TransactionBatch) -> None:
        """Check a transaction before it waits for its entry.

        Raises ClockTooFarAhead, OperationExpired or TransactionConflict.
        """
        # `observe` below gives the batch a timestamp after that of its snapshot, its participants or its commit.
        before = Timestamp(latest_earlier_timestamp(batch))
        if isinstance(batch, PrepareRequest):
            if (state := self.state) is not None:
                now = max(timestamp_at(out.leader_wall), state.timestamp)
                state.client_table.check_retry(batch.client, batch.first, now)
                if 0 < batch.prepared_at < now - CLIENT_WINDOW_TIMESTAMPS // 2:  # the record of its abort may be gone
                    raise expired(batch.client, batch.sequence)
            self._clock.check(out.leader_wall, before)
            self.admission.admit(batch)
        self._clock.observe(before)

    def abort(self, out: StepOutput, request_id: int, branch: PrepareRequest, acks: int = Acks.MAJORITY) -> None:
        """Refuse a commit because of locks. This is its primary partition, whose log decides it.

        Another copy of the request may have committed, or may still arrive. So a `DecisionQuery` is logged, which
        returns an earlier decision, or else aborts the transaction for good.
        """
        query = DecisionQuery(branch.client, branch.sequence, branch.fingerprint)
        self.write(out, request_id, WriteRequest(self.id, encode(query), acks), query)

    @property
    def has_locks(self) -> bool:
        """Whether running transactions have locked keys."""
        return bool(self.admission.locks.owners)

    def are_locked(self, keys: Iterable[bytes]) -> list[bool]:
        """Return for each key whether a running or prepared transaction has locked it against writes."""
        state = self.state
        running = self.admission.locks
        prepared = state.open.locks if state is not None else NO_PREPARED_LOCKS
        return [prepared.blocks_write(key) or running.blocks_write((key,)) for key in keys]

    def must_wait(self, batch: LogBatch) -> bool:
        """Return whether a batch has to wait until a transaction releases its keys."""
        state = self.state
        return self.admission.must_wait(batch, state.open.locks if state is not None else NO_PREPARED_LOCKS)

    # ── reads ────────────────────────────────────────────────────────────────────────────────────────────────────

    def queue_read(self, request_id: int, request: AnyRead) -> None:
        self._reads.append((request_id, request))
        self.raft_group.queues.add_reading(self)

    def take_reads(self) -> list[tuple[int, AnyRead]]:
        """Return the queued reads, which the caller serves."""
        reads = self._reads
        self._reads = []
        return reads

    def _block_read(self, request_id: int, request: AnyRead) -> None:
        self._blocked_reads.append((request_id, request))
        self.raft_group.queues.add_blocked(self)

    def _wait_for_lock(self, request_id: int, lock: LockRequest, request: ReadRequest) -> None:
        self._check_room_to_wait()
        self._lock_queue.add(request_id, lock, request.keys, request)
        self.raft_group.queues.add_blocked(self)

    def _expect_locks(self) -> None:
        self.raft_group.queues.add_active(self)

    def _find_beside(self, partition_ids: list[PartitionId]) -> dict[PartitionId, "LeaderPartition"]:
        return self._partitions_beside(self, partition_ids)

    @property
    def has_blocked_reads(self) -> bool:
        return bool(self._blocked_reads)

    # ── requests that wait ───────────────────────────────────────────────────────────────────────────────────────

    def resume_blocked(self, now: Millis) -> None:
        """Resume writes and reads whose keys may have been released."""
        if free := self._blocked_writes.take_free():
            self._collected_writes = free + self._collected_writes
            self.raft_group.queues.add_writing(self)
        self._blocked_reads += self._lock_queue.grant(self.admission.locks, now)
        if self._blocked_reads:
            self._reads += self._blocked_reads
            self._blocked_reads = []
            self.raft_group.queues.add_reading(self)
        if not (self._blocked_writes or self._lock_queue):
            self.raft_group.queues.unblock(self)

    def release(self, out: StepOutput, transaction: TransactionId) -> None:
        """Release the locks of a transaction that was given up."""
        if self.admission.locks.end(transaction, out.now.monotonic):
            self.resume_blocked(out.now.monotonic)
            self.raft_group.one_phase_commits.resume_blocked()

    def on_heartbeat(self, out: StepOutput, is_open: Callable[[int], bool]) -> bool:
        """At every heartbeat: drop locks and waiting requests whose clients have given up.

        Return whether other requests can continue.
        """
        self._blocked_writes.on_heartbeat(out, is_open)
        self._reads = [(request_id, request) for request_id, request in self._reads if is_open(request_id)]
        self._blocked_reads = [
            (request_id, request) for request_id, request in self._blocked_reads if is_open(request_id)
        ]
        self._lock_queue.drop_closed(is_open)
        self._arrival_timestamps = {
            request_id: timestamp for request_id, timestamp in self._arrival_timestamps.items() if is_open(request_id)
        }

        were_reserved = self._blocked_writes.end_reservations()
        if not (self.admission.locks.expire(out.now.monotonic) or were_reserved):
            return False
        self._blocked_reads += self._lock_queue.take_refused(self.admission.locks)
        self.resume_blocked(out.now.monotonic)
        return True

    @property
    def is_idle(self) -> bool:
        """Whether no request waits here, and nothing has to be remembered of transactions that run."""
        waiting = self._collected_writes or self._reads or self._blocked_reads or self._lock_queue
        remembered = self._arrival_timestamps or self.admission.locks.may_expire
        return self._blocked_writes.is_idle and not (waiting or remembered)

    def is_writing(self, keys: KeySet | None, until: int) -> bool:
        return self.raft_group.proposals.is_writing(self, keys, until)

    def will_write(self, keys: KeySet) -> bool:
        if self.is_writing(keys, TIMESTAMP_MAX):
            return True
        # A write to several partitions has not passed the locks yet: `take_writes` checks it.
        passed = (write.batch for write in self._collected_writes if not write.partition_runs)
        return bool(self._collected_writes) and any(not keys.isdisjoint(keys_written(batch)) for batch in passed)

    def on_validated(self, out: StepOutput, branch: PrepareRequest, answers: BatchAnswers) -> None:
        """Handle that the log has validated a branch of a transaction."""
        self.admission.on_validated(branch, answers, out.now.monotonic)

    # ── answers ──────────────────────────────────────────────────────────────────────────────────────────────────

    def receipt(self, index: Index = Index(0), replicas: int = 0) -> Receipt:  # noqa: B008
        """Return the receipt for the entry at this index; 0: a request that is not logged.

        `replicas` is the number of replicas that have the entry, if the caller knows it.
        """
        raft_group = self.raft_group
        raft = raft_group.raft
        position = index and index + raft_group.offset_of(self.id)
        count = replicas or raft.replicas_with(index)
        number = self._number
        return Receipt("leader", self.id, number, raft.term, self._me, count, count, position, self._clock.latest)

    def on_leadership_lost(self, out: StepOutput) -> None:
        """Refuse what waits here, and drop all locks."""
        self.fail_waiting(out, self.not_leader())
        self.admission.drop_locks()
        self._arrival_timestamps.clear()

    def fail_waiting(self, out: StepOutput, error: KvError) -> None:
        """Answer the requests that wait here and are in no log entry."""
        self.fail(out, [write.request_id for write in self._collected_writes + self._blocked_writes.take_all()], error)
        self.fail(out, [request_id for request_id, _ in self._reads + self._blocked_reads], error)
        self.fail(out, self._lock_queue.take_request_ids(), error)
        self._collected_writes = []
        self._reads = []
        self._blocked_reads = []

    def fail_open_requests(self, out: StepOutput, error: KvError) -> None:
        """Answer all open requests, because the partition was dropped or has left its group."""
        self._is_dropped = True
        self.fail_waiting(out, error)
        self.raft_group.fail_requests_of(out, self, error)

    # ── damage ───────────────────────────────────────────────────────────────────────────────────────────────────

    def on_damaged_row(self, out: StepOutput, table: bytes, row: bytes, error: Corruption) -> bool:
        """Handle a damaged row found by a scrub. Return False if it cannot be repaired."""
        if self.raft_group.state is not None:
            self.raft_group.on_damaged_read(out, error)
        return not self.raft_group.is_single_replica
