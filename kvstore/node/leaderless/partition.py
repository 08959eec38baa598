"""One leaderless replica inside a node: its log and rows on disk, and the requests of its clients.

Writes are collected as in leader mode (`WriteGathering`): the writes of a step, or those of several steps while the
disk is busy, become one log entry and one message to each other replica. Many clients cost little more than one.
"""

from collections.abc import Callable
from random import Random

from msgspec import json
from msgspec.msgpack import encode
from msgspec.structs import replace

from kvstore.core.commands import PutBatch, WriteBatch
from kvstore.core.errors import ConsistencyNotSupported, InvalidRequest, NotReady
from kvstore.core.hybrid_clock import HybridClock, Stamp
from kvstore.core.ids import GroupId, Index, Millis, NodeId
from kvstore.core.merge_functions.merger import MergeFunctionRegistry
from kvstore.core.vector_clocks import draw_node_actor
from kvstore.core.voter_status import VoterStatus
from kvstore.node.causal.causal_partition import PAGE_RECORDS_MAX, CausalPartition, check_response_size
from kvstore.node.causal.merkle_tree import StateTree
from kvstore.node.causal.state import CausalState
from kvstore.node.leader.serving.read_results import PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX, PlainRead
from kvstore.node.leaderless.log import LogTail
from kvstore.node.leaderless.replica_changes import KNOWS_OF_DEAD, configuration_of, encode_round, fallback_nodes_in
from kvstore.node.requests.messages import (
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
from kvstore.node.requests.messages import Answer as NodeAnswer
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.orderly_stops import OrderlyStops
from kvstore.placement.keyspace_table import Place
from kvstore.placement.keyspaces import REPLICAS_MAX
from kvstore.placement.replica_change import Progress, ReplicaChange
from kvstore.placement.ring import Ring
from kvstore.replication.attempts import Attempt
from kvstore.replication.leaderless.anti_entropy.driver import AntiEntropyDriver
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import ExchangeResult
from kvstore.replication.leaderless.configuration import ChangeStep
from kvstore.replication.leaderless.effects import (
    Answer,
    Compared,
    Effects,
    PageDone,
    PageRequested,
    ReadDone,
    ReadRequested,
    Reconfigured,
    Refused,
    RepairRequested,
    TombstoneKept,
    WhyNotGcRequested,
    WriteDone,
    WriteRequested,
    WritesRequested,
)
from kvstore.replication.leaderless.hedging import Hedging
from kvstore.replication.leaderless.reconfiguration import unfinished_work
from kvstore.replication.leaderless.replica import LeaderlessReplica
from kvstore.replication.leaderless.settings import ExchangeSettings, LeaderlessSettings, Throttle
from kvstore.replication.merkle import bits_for
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import GroupMetadata, load_metadata, put_metadata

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
        ring: Ring,
        now: Millis,
        is_down: Callable[[NodeId], bool],
        awaits_heartbeat: Callable[[NodeId], bool],
        slowness: Callable[[NodeId, Millis], float],
        hedging: Hedging,
        functions: MergeFunctionRegistry,
        stops: OrderlyStops,
    ) -> None:
        """Load the state and replay the log. Raises Corruption if the log is damaged: the rows are of no use then,
        either (see `state.py`).
        """
        super().__init__(me, where, functions, stops)
        self.group, self.group_metadata, self._clock = group, group_metadata, clock
        self._engine, self._is_down, self._awaits_heartbeat = engine, is_down, awaits_heartbeat
        recovering = group_metadata.voter_status == VoterStatus.RECOVERING
        configuration, fallback_nodes, down, _ = self._read_ring(ring, is_current=not recovering)
        self.wake_at: Millis | None = Millis(0)
        self.dirty_since: Millis | None = None
        self.state = CausalState(engine, group_metadata.data_id, lww=settings.lww)
        counted = StateTree(self.state, bits_for(len(where.keyspace.partitions)))
        for entry in entry_log.load(engine, group, self.state.applied.index):
            self.state.replay(entry)
        self.tail = LogTail(self.state.applied.index)
        if self.state.applied != self.state.flushed:
            self.dirty_since = Millis(0)
        clock.observe(Stamp(self.state.stamp))
        self.replica: LeaderlessReplica = LeaderlessReplica(
            me=me,
            configuration=configuration,
            settings=settings,
            table=self.state,
            last=self.state.applied.index,
            clock=clock,
            actor=draw_node_actor(rng, me),
            rng=rng,
            recovering=recovering,
            anti_entropy=AntiEntropyDriver(counted, rng, exchanges, throttle),
            fallback_nodes=fallback_nodes,
            slowness=slowness,
            hedging=hedging,
            throttle=throttle,
            copy_from=group_metadata.staging_cursor,
        )
        self.replica.down |= down
        self._open_stop_mark(now)

    @property
    def related_nodes(self) -> tuple[NodeId, ...]:
        """Nodes whose failures and returns matter to the replica."""
        return self.voters + self.replica.fallback_nodes

    def _set_voter_status(self, batch: DiskBatch, voter_status: VoterStatus) -> None:
        self.group_metadata = replace(self.group_metadata, voter_status=voter_status, staging_cursor=b"")
        put_metadata(batch, self.group, self.group_metadata)

    # ── changes of the replicas ──────────────────────────────────────────────────────────────────────────────────

    def _read_ring(self, ring: Ring, *, is_current: bool) -> Reconfigured:
        where, replicas = ring.place_of(self.group), ring.replica_set(self.group)
        assert where is not None and replicas is not None, "the ring names the partition"
        self._partition_place, self.replica_set, self.voters = where, replicas, replicas.nodes
        configuration = configuration_of(replicas)._replace(is_current=is_current)
        fallback_nodes = fallback_nodes_in(ring, replicas)
        down = {node for node in replicas.nodes + fallback_nodes if node != self._me and self._is_down(node)}
        return Reconfigured(configuration, fallback_nodes, down, where.keyspace.settings.write_quorum)

    def follow_ring(self, out: StepOutput, ring: Ring, *, is_current: bool = False) -> None:
        """Handle that the replicas, the step of their change, or the nodes of the cluster may be others.

        `is_current`: the ring is known to be no older than any that this node had before it lost its disk.
        """
        replica = self.replica
        event = self._read_ring(ring, is_current=is_current or replica.configuration.is_current)
        if event != (replica.configuration, replica.fallback_nodes, event.down, replica.settings.write_quorum):
            self.finish(out, may_propose=True)  # while this replica still coordinates
            self.step_replica(out, event)

    def change_progress(self, out: StepOutput, change: ReplicaChange) -> Progress:
        """Return how far this replica is with the present step of a change."""
        replica = self.replica
        copied = replica.copied_bytes if self._me in change.arriving else 0
        waits_for = unfinished_work(replica)
        if not waits_for and change.step == ChangeStep.COPYING:
            row = load_metadata(self._engine, self.group)
            waits_for = "" if row is not None and row.voter_status == VoterStatus.VOTER else "waits for its disk"
        value = KNOWS_OF_DEAD if replica.configuration.replaces_lost_copies else b""
        if change.step == ChangeStep.PREPARING and self._me in change.before:
            value = encode_round(replica.gc_epochs.collected)
        return Progress(not waits_for, waits_for, copied, value)

    # ── events ───────────────────────────────────────────────────────────────────────────────────────────────────

    def on_stopping(self, out: StepOutput) -> None:
        """Leave the actor to the next process. Writes that still wait for a value get another one."""
        self.finish(out, may_propose=True)
        self._mark_stop(out)
        self.replica.write_as_another()

    def _persist(self, out: StepOutput, effects: Effects) -> None:
        if effects.damaged:  # the rows may have had writes of the marked actor
            self._previous_stop = None
            self._store_stop_mark(out, None)
        if effects.append:
            entry_log.append(out.batch, self.group, effects.append, None)
            is_new = self.replica.compared_source is not None and self._me not in self.replica.configuration.before
            self.tail.extend(effects.append, is_arriving=is_new)
            if self.feed_history is not None:
                self.feed_history.on_log_cut(self.tail.begins)
            end = self.replica.last
            out.log_ends[self.group] = end
            self.state.advance(end)
            if self.dirty_since is None:
                self.dirty_since = out.now.monotonic
        if self.group_metadata.voter_status == VoterStatus.RECOVERING and not self.replica.is_recovering:
            self._set_voter_status(out.batch, VoterStatus.VOTER)

    # ── requests ─────────────────────────────────────────────────────────────────────────────────────────────────

    def write(self, out: StepOutput, handle: int, request: WriteRequest, batch: WriteBatch, deadline: Millis) -> None:
        """Accept a checked batch.

        Raises InvalidRequest, OperationExpired, ConsistencyNotSupported or MergeFunctionMissing.
        """
        self._check_coordinates()
        needed = self._write_quorum(request)
        self._check_disk_is_confirmed(needed)
        if (stop := self._pop_confirmed_stop()) is not None:
            self.replica.actor, self.replica.counter = stop.actor, stop.counter
        self.state.check_age(batch)
        commands = batch if isinstance(batch, PutBatch) else batch.commands
        sloppy = self._is_sloppy(request)
        attempt = Attempt.arriving(out.now, request.expires_at, request.age_ms)
        event = WriteRequested(handle, batch.client, commands, needed, deadline, sloppy, batch.atomic, attempt)
        self._collected_writes.append((event, len(request.commands)))

    def _check_coordinates(self) -> None:
        """Check that this replica takes requests of clients. Raises NotReady or MergeFunctionMissing."""
        if not self.replica.is_coordinator:
            raise NotReady(f"the replica on {self._me} is arriving, leaving or recovering; nothing was done")
        self.check_can_serve()

    def _check_disk_is_confirmed(self, quorum: int) -> None:
        """Raise NotReady if this replica alone would answer, from a disk that a peer may still prove to be older.

        Larger quorums need no check, because peers ignore such a node (`storage/rollback.py`).
        """
        if quorum == 1 and self._is_starting:
            self._check_not_awaiting([peer for peer in self.voters if self._awaits_heartbeat(peer)])
            self._is_starting = False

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
        """Return the quorum of a write, as `WriteRequested` has it."""
        if request.write_quorum:
            return self._check_quorum(request.write_quorum, "write")
        match request.acks:
            case Acks.DEFAULT:
                return self._partition_place.keyspace.settings.write_quorum
            case Acks.MAJORITY:
                return 0
            case Acks.ALL:
                return REPLICAS_MAX
        raise ConsistencyNotSupported(
            "a leaderless keyspace has no leader: ask for a number of replicas, quorum or all"
        )

    def _check_quorum(self, requested: int, what: str) -> int:
        """Return the quorum of a request. While their number changes, it may exceed the replicas of this partition."""
        count = max(len(self.voters), self._partition_place.keyspace.settings.replicas)
        if not 1 <= requested <= count:
            raise InvalidRequest(
                f"a {what} quorum of {requested}: the keyspace has {count} replicas, ask for 1 to {count}"
            )
        return requested

    def read(self, out: StepOutput, handle: int, request: PlainRead, deadline: Millis) -> None:
        """Serve a checked read. Raises InvalidRequest, ConsistencyNotSupported or MergeFunctionMissing."""
        if isinstance(request, OutcomeRequest):
            self._answer_outcome(out, handle, request)
            return
        self._check_coordinates()
        if request.level != ReadLevel.DEFAULT:
            raise ConsistencyNotSupported(
                "a leaderless keyspace has no leader: ask for a number of replicas, one, quorum or all"
            )
        default = self._partition_place.keyspace.settings.read_quorum
        needed = self._check_quorum(request.read_quorum, "read") if request.read_quorum else default
        self._check_disk_is_confirmed(needed)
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

    def _convert_answer(self, out: StepOutput, answer: Answer, now: Millis) -> NodeAnswer:
        match answer:
            case WriteDone(results=results, on_disk=on_disk, siblings=siblings, sloppy=sloppy):
                receipt = self._receipt(
                    on_disk, on_disk=on_disk, siblings=self._siblings_in_receipt(siblings), sloppy=sloppy
                )
                return Written(encode(results), receipt)
            case ReadDone(records=records, answered=answered, siblings=siblings, repaired=repaired):
                check_response_size(records)
                seen = [self._record_for_reader(record, now) if record else None for record in records]
                siblings = self._siblings_in_receipt(siblings, seen)
                return Found(encode(seen), self._receipt(answered, siblings=siblings, repaired=repaired))
            case PageDone(records=records, upto=upto, answered=answered):
                return PageFound(self._encode_page(out, records, now), bool(upto), self._receipt(answered))
            case Compared(outcomes=outcomes):
                return AdminResult(json.encode([_comparison_result(outcome) for outcome in outcomes]))
            case TombstoneKept():
                return AdminResult(json.encode(_why_not_gc(answer)))
            case Refused(error=error):
                return Failure.of(error)

    def _unexpired(self, record: bytes, now: Millis) -> bytes:
        """Return a record without expired values. A CRDT stays even if it is empty: it has the removed elements."""
        return record if self._partition_place.keyspace.settings.merges else super()._unexpired(record, now)

    def _receipt(
        self,
        replicas: int,
        *,
        on_disk: int = 0,
        siblings: int = 0,
        repaired: tuple[NodeId, ...] = (),
        sloppy: bool = False,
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
            repaired=len(repaired),
            repaired_nodes=repaired,
        )

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def on_slice_done(self, out: StepOutput) -> None:
        """Handle that a slice is on disk. After the last one, the log is not needed up to there."""
        if self.state.is_flushing and self.state.end_slice():
            catch_up = self.replica.catch_up
            cursor = catch_up.cursor if catch_up is not None else self.group_metadata.staging_cursor
            self.group_metadata = replace(self.group_metadata, log_start=self.state.flushed, staging_cursor=cursor)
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


def _page_request(handle: int, request: PageRequest, needed: int, deadline: Millis) -> PageRequested:
    size = min(request.bytes_max or PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX)
    return PageRequested(handle, request.start, request.end, request.limit or PAGE_RECORDS_MAX, size, needed, deadline)


def _why_not_gc(kept: TombstoneKept) -> WhyNotGc:
    if not kept.is_deleted:
        return WhyNotGc("alive" if kept.is_known else "absent")
    return WhyNotGc("kept" if kept.objections else "collected", {str(n): why for n, why in kept.objections.items()})
