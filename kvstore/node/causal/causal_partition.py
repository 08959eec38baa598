"""Base classes of leaderless and multileader partitions: steps of the replica, collected writes, and flushes.

`EventDrivenReplica` makes one step of the replica for every event. It is also the base class of hint stores.
`CausalPartition` adds what the partitions of both modes have in common.

Writes are collected as in leader mode (`WriteGathering`): the replica gets the writes of a step together, or those of
several steps while the disk is busy. Thus many clients cost little more than one.
"""

from typing import Any

from kvstore.core.causality import most_siblings, visible_at
from kvstore.core.errors import Corruption, KvError, NotReady, OutcomeUnknown, RequestTooLarge
from kvstore.core.hybrid_clock import HybridClock, Stamp, wall_of
from kvstore.core.ids import GroupId, Millis, NodeId
from kvstore.core.limits import RECORD_BYTES_MAX, REQUEST_BYTES_MAX
from kvstore.core.log_entries import LogPosition
from kvstore.core.merge_functions.merger import MergeFunctionRegistry, Merger
from kvstore.core.text_format import quoted
from kvstore.node.causal.state import CausalState
from kvstore.node.feeds.feed_history import FeedHistory
from kvstore.node.leader.serving.read_results import encode_rows
from kvstore.node.requests.messages import Answer, Failure
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.orderly_stops import OrderlyStops
from kvstore.placement.keyspace_table import Place
from kvstore.placement.replica_change import Progress, ReplicaChange, ReplicaSet
from kvstore.replication.events import PeerDown, PeerUp, Persisted, Received, RowDamaged, TimePassed
from kvstore.replication.leaderless.reads import TOO_LARGE
from kvstore.replication.leaderless.replica import LeaderlessReplica
from kvstore.replication.multileader.replica import MultileaderReplica
from kvstore.storage.engine import DiskBatch
from kvstore.storage.group_metadata import GroupMetadata, StopMark, put_metadata
from kvstore.storage.keys import META, VALUE

PAGE_RECORDS_MAX = 10_000
BATCH_BYTES_MAX = 1 << 20
"""Bytes of client commands that a replica gets together. Messages between replicas are larger: they have siblings."""


class EventDrivenReplica:
    """Steps its replica with each event and adds the effects to the output of the node's step."""

    def step_replica(self, out: StepOutput, event: Any) -> None:
        raise NotImplementedError

    def receive(self, out: StepOutput, sender: NodeId, message: Any) -> None:
        """Handle a message of a peer."""
        self.step_replica(out, Received(sender, message))

    def on_persisted(self, out: StepOutput, end: LogPosition) -> None:
        """Handle that the log is on disk up to this entry."""
        self.step_replica(out, Persisted(end))

    def on_peer_up(self, out: StepOutput, peer: NodeId, *, restarted: bool) -> None:
        """Handle a peer that is up (again). A restarted one counts as down first, because it has lost its requests."""
        if restarted:
            self.step_replica(out, PeerDown(peer))
        self.step_replica(out, PeerUp(peer))

    def on_peer_down(self, out: StepOutput, peer: NodeId) -> None:
        self.step_replica(out, PeerDown(peer))

    def on_time(self, out: StepOutput) -> None:
        """Handle the time `wake_at`."""
        self.step_replica(out, TimePassed())


class CausalPartition(EventDrivenReplica):
    """Base class of the partitions of both modes, which add how requests are served and what change feeds contain."""

    group: GroupId
    group_metadata: GroupMetadata
    voters: tuple[NodeId, ...]
    replica_set: ReplicaSet
    state: CausalState
    replica: LeaderlessReplica | MultileaderReplica
    dirty_since: Millis | None
    wake_at: Millis | None
    _clock: HybridClock

    def __init__(self, me: NodeId, where: Place, functions: MergeFunctionRegistry, stops: OrderlyStops) -> None:
        self._me, self._partition_place, self._functions = me, where, functions
        function = where.keyspace.settings.function
        self.merger: Merger | None = functions.get(function)
        """Merges siblings into one value for readers; None if the keyspace has no merge function, or the node lacks
        it.
        """
        self.missing_merge_function = "" if self.merger is not None else function
        """The merge function that this node does not have. The replica then works for the others, but answers no
        clients.
        """
        self.feed_history: FeedHistory | None = None
        self._is_starting = True
        """Whether peers may still prove that the disk is an older copy (`storage/rollback.py`)."""
        self._stops = stops
        self._previous_stop: StopMark | None = None
        """The mark of the previous process, until it is decided whether its actor continues."""
        self._collected_writes: list[tuple[Any, int]] = []
        """Writes that the replica has not got yet (`WriteRequested` of the mode), and their bytes."""

    def follow_settings(self, where: Place) -> None:
        """Use the changed settings of the keyspace (`placement/alteration.py`)."""
        self._partition_place, settings = where, where.keyspace.settings
        self.merger = self._functions.get(settings.function)
        self.missing_merge_function = "" if self.merger is not None else settings.function
        replica = self.replica
        if isinstance(replica, MultileaderReplica):
            replica.settings = replica.settings._replace(topology=settings.topology, hub=settings.hub)
        replica.settings = replica.settings._replace(value_bytes_max=settings.value_bytes_max, merger=self.merger)

    def step_replica(self, out: StepOutput, event: Any) -> None:
        """Step the replica and add its effects to the output of the node's step."""
        effects = self.replica.step(out.now, event)
        self._persist(out, effects)
        if (mark := self.group_metadata.stop_mark) is not None and not self._stops.is_of_this_process(mark):
            self._store_stop_mark(out, None)  # also gives the witnesses a write of this start to record
        for peer, message in effects.send:
            out.send(self.group, peer, message)
        for peer, message in effects.send_after_fsync:
            out.send_after_fsync(self.group, peer, message)
        if effects.replies:
            self._send_replies(out, effects.replies)
        out.damaged += [(self.group, f"the row of key {quoted(key)} was damaged") for key in effects.damaged]
        out.lost += [(self.group, lost) for lost in effects.lost]
        self.wake_at = effects.wake_at

    def _send_replies(self, out: StepOutput, replies: list[Any]) -> None:
        """Send the replies and remove them. An error refers to the frames of the step, which would keep it and the
        values of its request in memory.
        """
        for handle, answer in replies:
            now = max(out.now.wall, wall_of(self._clock.latest))
            try:
                out.reply(handle, self._convert_answer(out, answer, now))
            except RequestTooLarge as error:
                out.reply(handle, Failure.of(error))
        replies.clear()

    def _persist(self, out: StepOutput, effects: Any) -> None:
        """Add the disk writes that follow from the replica's effects."""
        raise NotImplementedError

    def _convert_answer(self, out: StepOutput, answer: Any, now: Millis) -> Answer:
        """Convert an answer of the replica into one of the node. Values that have expired by `now` count as deleted.

        Raises RequestTooLarge.
        """
        raise NotImplementedError

    def replicate(self, out: StepOutput, writes: list[Any]) -> None:
        """Pass writes to the replica, which replicates them together."""
        raise NotImplementedError

    def on_stopping(self, out: StepOutput) -> None:
        """Handle that the node stops in an orderly way, and admits no more requests."""
        raise NotImplementedError

    def follow_replicas(self, out: StepOutput, replica_set: ReplicaSet) -> None:
        """Handle that the metadata has other replicas for the group, or another step of their change."""
        self.replica_set, self.voters = replica_set, replica_set.nodes

    def change_progress(self, out: StepOutput, change: ReplicaChange) -> Progress | None:
        """Return how far this replica is with the present step of a change; None if it has nothing to report."""
        return None

    @property
    def has_other_source(self) -> bool:
        """Whether other replicas may have what this one has lost."""
        return any(voter != self._me for voter in self.voters)

    @property
    def has_collected_writes(self) -> bool:
        """Whether there are collected writes."""
        return bool(self._collected_writes)

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        """At the end of a step: pass the collected writes to the replica if allowed. Return whether there were any."""
        proposes = bool(self._collected_writes) and may_propose
        while self._collected_writes and may_propose:
            count, size = 0, 0
            while count < len(self._collected_writes) and (
                not count or size + self._collected_writes[count][1] <= BATCH_BYTES_MAX
            ):
                size += self._collected_writes[count][1]
                count += 1
            self.replicate(out, [write for write, _ in self._collected_writes[:count]])
            del self._collected_writes[:count]
        return proposes

    def check_can_serve(self) -> None:
        """Check that the node has the merge function of the keyspace. Raises MergeFunctionMissing."""
        if self.missing_merge_function:
            raise self._functions.missing(self.missing_merge_function, self._me)

    def _check_not_awaiting(self, peers: list[NodeId]) -> None:
        """Raise NotReady if the node has started, and needs the first message of these peers before it answers."""
        if peers:
            raise NotReady(
                f"{self._me} has just started and waits for a message of {' '.join(peers)}; nothing was done"
            )

    def _open_stop_mark(self, now: Millis) -> None:
        mark = self._stops.take(self.group, self.group_metadata.stop_mark, self.state.applied.index, now)
        self._previous_stop = None if self.replica.is_recovering else mark

    def _pop_confirmed_stop(self) -> StopMark | None:
        """Return the mark of the previous process if its actor may continue. Raises NotReady while that is open."""
        mark = self._previous_stop
        if mark is not None and self._stops.is_pending(mark):
            raise NotReady(f"{self._me} has just started and waits until that is recorded; nothing was done")
        self._previous_stop = None
        return mark if mark is not None and self._stops.is_confirmed(mark) else None

    def _mark_stop(self, out: StepOutput) -> None:
        """Store the mark for the next process. One that is not confirmed keeps its witnesses."""
        previous, stops = self._previous_stop, self._stops
        writer = previous or self.replica
        if previous is not None and not stops.is_confirmed(previous):
            self._store_stop_mark(out, stops.renewed(previous))
        elif writer.counter:
            self._store_stop_mark(out, stops.mark(writer.actor, writer.counter, self.state.applied.index, self.voters))

    def _store_stop_mark(self, out: StepOutput, mark: StopMark | None) -> None:
        self.group_metadata = self.group_metadata.with_stop_mark(mark)
        put_metadata(out.batch, self.group, self.group_metadata)

    def _record_for_reader(self, record: bytes, now: Millis) -> bytes:
        """Return encoded versions for a reader: without expired ones, and as one value if there is a merge function."""
        visible = self._unexpired(record, now)
        return visible if self.merger is None else self.merger.merge_for_reader(visible, now)

    def _encode_page(self, out: StepOutput, records: list[tuple[bytes, bytes]], now: Millis) -> bytes:
        return encode_rows(out, [(key, self._record_for_reader(record, now)) for key, record in records])

    def _unexpired(self, record: bytes, now: Millis) -> bytes:
        return visible_at(record, now)

    def record_for_feed(self, record: bytes, stamp: int = 0) -> bytes:
        """Return encoded versions for a change feed, as of a stamp or of the present; b"" if the key does not exist.
        The merge function is not applied.
        """
        return self._unexpired(record, wall_of(Stamp(stamp or self._clock.latest))) if record else b""

    def _siblings_in_receipt(self, siblings: int, visible: list[bytes | None] | None = None) -> int:
        """Return the number of siblings for a receipt: those that readers get, or just got."""
        if self.merger is None:
            return siblings
        return min(siblings, 1) if visible is None else most_siblings(filter(None, visible))

    def on_damaged_row(self, out: StepOutput, table: bytes, row: bytes, error: Corruption) -> bool:
        """Handle a damaged row found by a scrub. Return False if it cannot be repaired, as for results of
        operations, which other replicas do not have.
        """
        if table == VALUE and self.has_other_source:
            self.step_replica(out, RowDamaged(row))
            return True
        out.damaged.append((self.group, str(error)))
        return table == META and self.state.rewrite_meta(out.rows)

    def flush_piece(self, out: StepOutput, rows: DiskBatch, rows_max: int) -> int:
        """Add some more rows of a flush, and begin one if necessary. Return their number.

        It is 0 if the flush has to wait: the log must be on disk as far as the rows are.
        """
        if not self.state.is_flushing:
            self.state.begin_flush()
            self.dirty_since = None
        if self.replica.persisted < self.state.flush_end.index:
            return 0
        return self.state.flush_slice(rows, rows_max)

    def fail_open_requests(self, out: StepOutput, error: KvError) -> None:
        """Answer all open requests, because the partition was dropped."""
        for write, _ in self._collected_writes:
            out.reply(write.handle, Failure.of(error))
        self._collected_writes = []
        unknown = OutcomeUnknown(str(error))
        for handle in self.replica.handles():
            out.reply(handle, Failure.of(unknown))


def check_response_size(records: list[bytes]) -> None:
    """Check that the records fit into a message. Raises RequestTooLarge."""
    size = sum(map(len, records))
    if len(records) > 1 and size > REQUEST_BYTES_MAX:
        raise RequestTooLarge(TOO_LARGE)
    if size > RECORD_BYTES_MAX:
        raise RequestTooLarge(
            f"the siblings of this key make {size >> 20} MiB, and at most {RECORD_BYTES_MAX >> 20} fit into a "
            "message: they cannot be resolved any more, but delete removes them"
        )
