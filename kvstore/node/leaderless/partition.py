"""One leaderless replica inside a node: its log and rows on disk, and the requests of its clients.

Writes are collected as in leader mode (`WriteGathering`): the writes of a step, or those of several steps while the
disk is busy, become one log entry and one message to each other replica. Many clients cost little more than one.
"""

from collections.abc import Callable
from random import Random

from msgspec import json
from msgspec.msgpack import encode

from kvstore.core.commands import PutBatch, WriteBatch
from kvstore.core.errors import (
    ConsistencyNotSupported,
    InvalidRequest,
    RequestTooLarge,
)
from kvstore.core.hybrid_clock import HybridClock, Stamp, wall_of
from kvstore.core.ids import GroupId, Index, Millis, NodeId
from kvstore.core.limits import RECORD_BYTES_MAX, REQUEST_BYTES_MAX
from kvstore.core.merge_functions.merger import MergeFunctionRegistry
from kvstore.core.text_format import quoted
from kvstore.node.causal_partition import PAGE_RECORDS_MAX, RECOVERED, RECOVERING, CausalPartition
from kvstore.node.leader.read_results import PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX, PlainRead
from kvstore.node.leaderless.log import LogTail
from kvstore.node.leaderless.merkle_tree import StateTree
from kvstore.node.leaderless.state import CausalState
from kvstore.node.requests import (
    Acks,
    AdminResult,
    ComparedPeer,
    Failure,
    Found,
    OutcomeFound,
    OutcomeRequest,
    PageFound,
    PageRequest,
    ReadLevel,
    ReadRequest,
    Receipt,
    RepairRequest,
    Sloppy,
    WhyNotGc,
    WhyNotGcRequest,
    WriteRequest,
    Written,
)
from kvstore.node.requests import Answer as NodeAnswer
from kvstore.node.step_output import StepOutput
from kvstore.placement.keyspace_table import Place
from kvstore.placement.keyspaces import majority_of
from kvstore.replication.leaderless.anti_entropy.driver import AntiEntropyDriver
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import ExchangeResult
from kvstore.replication.leaderless.effects import (
    Answer,
    Compared,
    Effects,
    Event,
    PageDone,
    PageRequested,
    ReadDone,
    ReadRequested,
    Refused,
    RepairRequested,
    TombstoneKept,
    WhyNotGcRequested,
    WriteDone,
    WriteRequested,
    WritesRequested,
)
from kvstore.replication.leaderless.hedging import Hedging
from kvstore.replication.leaderless.reads import TOO_LARGE
from kvstore.replication.leaderless.replica import LeaderlessReplica
from kvstore.replication.leaderless.settings import ExchangeSettings, LeaderlessSettings, Throttle
from kvstore.replication.merkle import bits_for
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import GroupMetadata, put_metadata

RESPONSE_TIME_MS = 250
"""Time reserved for the answer to a repair request to reach its client."""


class LeaderlessPartition(CausalPartition):
    """The replica of one partition. The log start in its metadata is only for `verify`: the state has it too."""

    def __init__(
        self,
        group: GroupId,
        group_metadata: GroupMetadata,
        *,
        me: NodeId,
        where: Place,
        engine: Engine,
        clock: HybridClock,
        rng: Random,
        settings: LeaderlessSettings,
        exchanges: ExchangeSettings,
        throttle: Throttle,
        fallback_nodes: tuple[NodeId, ...],
        slowness: Callable[[NodeId, Millis], float],
        hedging: Hedging,
        functions: MergeFunctionRegistry,
    ) -> None:
        """Load the state and replay the log. Raises Corruption if the log is damaged: the rows are of no use then,
        either (see `state.py`).
        """
        super().__init__(me, where, functions)
        self.group, self.group_metadata, self._clock = group, group_metadata, clock
        self.voters: tuple[NodeId, ...] = where.partition.replicas
        self.wake_at: Millis | None = Millis(0)
        self.dirty_since: Millis | None = None
        self.state = CausalState(engine, group_metadata.data, lww=settings.lww)
        counted = StateTree(self.state, bits_for(len(where.keyspace.partitions)))
        for entry in entry_log.load(engine, group, self.state.applied.index):
            self.state.replay(entry)
        self.tail = LogTail(self.state.applied.index)
        if self.state.applied != self.state.flushed:
            self.dirty_since = Millis(0)
        clock.observe(Stamp(self.state.stamp))
        self.replica: LeaderlessReplica = LeaderlessReplica(
            me=me,
            replicas=self.voters,
            settings=settings,
            table=self.state,
            last=self.state.applied.index,
            clock=clock,
            actor=rng.getrandbits(63) | 1,
            rng=rng,
            recovering=int(self.group_metadata.voter_status) == RECOVERING,
            anti_entropy=AntiEntropyDriver(counted, rng, exchanges, throttle),
            fallback_nodes=fallback_nodes,
            slowness=slowness,
            hedging=hedging,
        )

    @property
    def related_nodes(self) -> tuple[NodeId, ...]:
        """Nodes whose failures and returns matter to the replica."""
        return self.voters + self.replica.fallback_nodes

    def _set_voter_status(self, batch: DiskBatch, voter_status: int) -> None:
        self.group_metadata = self.group_metadata.with_voter_status(voter_status)
        put_metadata(batch, self.group, self.group_metadata)

    # ── events ───────────────────────────────────────────────────────────────────────────────────────────────────

    def step_replica(self, out: StepOutput, event: Event) -> None:
        """Step the replica and add its effects to the output of the node's step."""
        effects = self.replica.step(out.now, event)
        self._persist(out, effects)
        for peer, message in effects.send:
            out.send(self.group, peer, message)
        for peer, message in effects.send_after_fsync:
            out.send_after_fsync(self.group, peer, message)
        for handle, answer in effects.replies:
            out.reply(handle, self._answer(answer, out.now.wall))
        out.damaged += [(self.group, f"the row of key {quoted(key)}") for key in effects.damaged]
        out.lost += [(self.group, lost) for lost in effects.lost]
        self.wake_at = effects.wake_at

    def _persist(self, out: StepOutput, effects: Effects) -> None:
        if effects.append:
            entry_log.append(out.batch, self.group, effects.append, None)
            self.tail.extend(effects.append)
            end = self.replica.last
            out.log_ends[self.group] = end
            self.state.advance(end)
            if self.dirty_since is None:
                self.dirty_since = out.now.monotonic
        if int(self.group_metadata.voter_status) == RECOVERING and not self.replica.is_recovering:
            self._set_voter_status(out.batch, RECOVERED)

    # ── requests ─────────────────────────────────────────────────────────────────────────────────────────────────

    def write(self, out: StepOutput, handle: int, request: WriteRequest, batch: WriteBatch, deadline: Millis) -> None:
        """Accept a checked batch.

        Raises InvalidRequest, OperationExpired, ConsistencyNotSupported or MergeFunctionMissing.
        """
        self.check_can_serve()
        needed = self._write_quorum(request)
        self.state.check_age(batch)
        commands = batch if isinstance(batch, PutBatch) else batch.commands
        sloppy = self._is_sloppy(request)
        event = WriteRequested(handle, batch.client, commands, needed, deadline, sloppy, batch.atomic)
        self._collected_writes.append((event, len(request.commands)))

    @property
    def has_proposed(self) -> bool:
        """Whether clients wait for writes that are in progress."""
        return self.replica.write_replicator.pending_writes > 0

    def replicate(self, out: StepOutput, writes: list[WriteRequested]) -> None:
        """Give the replica writes that are to be replicated together."""
        self.step_replica(out, WritesRequested(writes))

    def _is_sloppy(self, request: WriteRequest) -> bool:
        if request.sloppy == Sloppy.DEFAULT:
            return self._partition_place.keyspace.settings.sloppy
        return request.sloppy == Sloppy.YES

    def _write_quorum(self, request: WriteRequest) -> int:
        count = len(self.voters)
        if request.write_quorum:
            return _quorum(request.write_quorum, count, "write")
        match request.acks:
            case Acks.DEFAULT:
                return self._partition_place.keyspace.settings.w
            case Acks.MAJORITY:
                return majority_of(count)
            case Acks.ALL:
                return count
        raise ConsistencyNotSupported(
            "a leaderless keyspace has no leader: ask for a number of replicas, quorum or all"
        )

    def read(self, out: StepOutput, handle: int, request: PlainRead, deadline: Millis) -> None:
        """Serve a checked read. Raises InvalidRequest, ConsistencyNotSupported or MergeFunctionMissing."""
        if isinstance(request, OutcomeRequest):
            self._answer_outcome(out, handle, request)
            return
        self.check_can_serve()
        if request.level != ReadLevel.DEFAULT:
            raise ConsistencyNotSupported(
                "a leaderless keyspace has no leader: ask for a number of replicas, one, quorum or all"
            )
        settings = self._partition_place.keyspace.settings
        needed = _quorum(request.read_quorum or settings.r, len(self.voters), "read")
        if isinstance(request, ReadRequest):
            self.step_replica(out, ReadRequested(handle, request.keys, needed, deadline))
        else:
            self.step_replica(out, _page_request(handle, request, needed, deadline))

    def _answer_outcome(self, out: StepOutput, handle: int, request: OutcomeRequest) -> None:
        """Answer with what this replica has recorded of an operation. Raises OperationExpired."""
        outcome = self.state.known_outcome(request.client, request.sequence)
        out.reply(handle, OutcomeFound(encode(outcome), self._receipt(1)))

    def compare(self, out: StepOutput, handle: int, request: RepairRequest, deadline: Millis) -> None:
        """Compare with other replicas now. What is unfinished shortly before the deadline is reported as such."""
        peers = tuple(map(NodeId, request.peers))
        self.step_replica(out, RepairRequested(handle, peers, request.check, Millis(deadline - RESPONSE_TIME_MS)))

    def why_not_gc(self, out: StepOutput, handle: int, request: WhyNotGcRequest, deadline: Millis) -> None:
        """Report what keeps the tombstone of a key, or remove it now."""
        self.step_replica(out, WhyNotGcRequested(handle, request.key, deadline))

    def _answer(self, answer: Answer, wall: Millis) -> NodeAnswer:
        """Convert an answer of the replica into one of the node. Values expired by the hybrid clock count as
        deleted.
        """
        try:
            return self._convert_answer(answer, max(wall, wall_of(self._clock.latest)))
        except RequestTooLarge as error:
            return Failure.of(error)

    def _convert_answer(self, answer: Answer, now: Millis) -> NodeAnswer:
        """Convert an answer. Raises RequestTooLarge."""
        match answer:
            case WriteDone(results=results, on_disk=on_disk, siblings=siblings, sloppy=sloppy):
                receipt = self._receipt(
                    on_disk, on_disk=on_disk, siblings=self._siblings_in_receipt(siblings), sloppy=sloppy
                )
                return Written(encode(results), receipt)
            case ReadDone(records=records, answered=answered, siblings=siblings, repaired=repaired):
                _check_size(records)
                seen = [self._record_for_reader(record, now) if record else None for record in records]
                siblings = self._siblings_in_receipt(siblings, seen)
                return Found(encode(seen), self._receipt(answered, siblings=siblings, repaired=repaired))
            case PageDone(records=records, upto=upto, answered=answered):
                visible = [(key, self._record_for_reader(record, now)) for key, record in records]
                return PageFound(encode(visible), bool(upto), self._receipt(answered))
            case Compared(outcomes=outcomes):
                return AdminResult(json.encode([_comparison_result(outcome) for outcome in outcomes]))
            case TombstoneKept():
                return AdminResult(json.encode(_why_not_gc(answer)))
            case Refused(error=error):
                return Failure.of(error)

    def _record_for_reader(self, record: bytes, now: Millis) -> bytes:
        """Return a record for a reader. A CRDT is returned even if it is empty, because it has the removed elements."""
        return record if self._partition_place.keyspace.settings.merges else super()._record_for_reader(record, now)

    def _receipt(
        self, replicas: int, *, on_disk: int = 0, siblings: int = 0, repaired: int = 0, sloppy: bool = False
    ) -> Receipt:
        return Receipt(
            mode="leaderless",
            group=self.group,
            partition=self._partition_place.number,
            term=0,
            node=self._me,
            acknowledged=replicas,
            on_disk=on_disk,
            index=self.replica.last.index,
            stamp=self._clock.latest,
            sloppy=sloppy,
            siblings=siblings,
            repaired=repaired,
        )

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def on_slice_done(self, out: StepOutput) -> None:
        """Handle that a slice is on disk. After the last one, the log is not needed up to there."""
        if self.state.is_flushing and self.state.end_slice():
            self.group_metadata = self.group_metadata.with_log_start(self.state.flushed)
            put_metadata(out.batch, self.group, self.group_metadata)
            entry_log.compact(out.batch, self.group, Index(self.state.flushed.index))


def _comparison_result(outcome: ExchangeResult) -> ComparedPeer:
    return ComparedPeer(
        outcome.peer,
        outcome.failed,
        outcome.differing,
        outcome.pulled,
        outcome.pushed,
        outcome.skipped,
        outcome.bytes,
        outcome.ms,
    )


def _quorum(requested: int, count: int, what: str) -> int:
    if not 1 <= requested <= count:
        raise InvalidRequest(f"a {what} quorum of {requested}: the keyspace has {count} replicas, ask for 1 to {count}")
    return requested


def _check_size(records: list[bytes]) -> None:
    """Check that the records fit into a message. Raises RequestTooLarge."""
    size = sum(map(len, records))
    if len(records) > 1 and size > REQUEST_BYTES_MAX:
        raise RequestTooLarge(TOO_LARGE)
    if size > RECORD_BYTES_MAX:
        raise RequestTooLarge(
            f"the siblings of this key make {size >> 20} MiB, and at most {RECORD_BYTES_MAX >> 20} fit into a "
            "message: they cannot be resolved any more, but delete removes them"
        )


def _page_request(handle: int, request: PageRequest, needed: int, deadline: Millis) -> PageRequested:
    size = min(request.bytes_max or PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX)
    return PageRequested(handle, request.start, request.end, request.limit or PAGE_RECORDS_MAX, size, needed, deadline)


def _why_not_gc(kept: TombstoneKept) -> WhyNotGc:
    if not kept.is_deleted:
        return WhyNotGc("alive" if kept.is_known else "absent")
    return WhyNotGc("kept" if kept.objections else "collected", {str(n): why for n, why in kept.objections.items()})
