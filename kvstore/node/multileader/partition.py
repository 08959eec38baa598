"""One leader of a multileader partition inside a node: its log and rows on disk, and the requests of its clients.

Writes are collected as in the other modes (`WriteGathering`): the writes of a step, or those of several steps while
the disk is busy, become one commit. Thus many clients cost little more than one.

A request of a client that has seen more (`core/session_token.py`) than is applied here waits for those writes. After a
timeout the client gets an error that lets it try another leader, because this one may be cut off.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from random import Random

from msgspec import json
from msgspec.msgpack import encode

from kvstore.core.causality import Context, descends, encode_context
from kvstore.core.change_feed import ACTOR_KEY
from kvstore.core.commands import PutBatch, WriteBatch
from kvstore.core.dropped_values import DroppedValue
from kvstore.core.errors import (
    ConsistencyNotSupported,
    Corruption,
    InvalidRequest,
    KvError,
    NotReady,
    OperationExpired,
    OutsidePrefix,
)
from kvstore.core.hybrid_clock import HybridClock, Stamp
from kvstore.core.ids import GroupId, Index, Millis, NodeId
from kvstore.core.limits import OUTCOME_WINDOW_MS
from kvstore.core.log_entries import LogPosition
from kvstore.core.merge_functions.merger import MergeFunctionRegistry
from kvstore.core.session_token import decode_position
from kvstore.core.text_format import quoted
from kvstore.core.voter_status import VoterStatus
from kvstore.node.causal.causal_partition import PAGE_RECORDS_MAX, CausalPartition, check_response_size
from kvstore.node.leader.serving.read_results import PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX, PlainRead
from kvstore.node.multileader.replica_change import observe_clocks, progress_of
from kvstore.node.multileader.session_waits import SessionWaits, decode_seen
from kvstore.node.multileader.state import MultileaderState, open_log
from kvstore.node.requests.messages import (
    Acks,
    AdminResult,
    Failure,
    Found,
    OutcomeFound,
    OutcomeRequest,
    PageFound,
    PageRequest,
    ReadLevel,
    ReadRequest,
    Receipt,
    Sloppy,
    WhyNotGc,
    WriteRequest,
    Written,
)
from kvstore.node.requests.messages import Answer as NodeAnswer
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.orderly_stops import OrderlyStops
from kvstore.placement.keyspace_table import Place
from kvstore.placement.keyspaces import Keyspace, majority_of
from kvstore.placement.replica_change import Progress, ReplicaChange, ReplicaSet
from kvstore.replication.attempts import Attempt
from kvstore.replication.events import PeerDown, Received
from kvstore.replication.multileader.conflict_policies import LAST_WRITER_WINS
from kvstore.replication.multileader.effects import (
    Answer,
    Effects,
    Event,
    PageDone,
    PageRequested,
    ReadDone,
    ReadRequested,
    Refused,
    WriteDone,
    WriteRequested,
    WritesRequested,
)
from kvstore.replication.multileader.kept_log import without_deleted_values
from kvstore.replication.multileader.log import decode_step
from kvstore.replication.multileader.log_retention import log_needed_from
from kvstore.replication.multileader.log_shipping import OfflineRelation
from kvstore.replication.multileader.membership import ALL_LEADERS, Membership
from kvstore.replication.multileader.messages import Commits
from kvstore.replication.multileader.replica import MultileaderReplica
from kvstore.replication.multileader.settings import MultileaderSettings
from kvstore.replication.multileader.step_log import LOG_TERM
from kvstore.storage import entry_log
from kvstore.storage.engine import Engine
from kvstore.storage.group_metadata import GroupMetadata, put_metadata

RESTORED_PER_STEP = 100
"""Entries that are read at once from a log that was put aside."""
FEED_LOG_DIVISOR = 4
"""One part in this many of the largest log size is kept for change feeds, if no leader needs it."""


class MultileaderPartition(CausalPartition):
    """The replica of one partition."""

    def __init__(
        self,
        group: GroupId,
        group_metadata: GroupMetadata,
        *,
        me: NodeId,
        where: Place,
        replica_set: ReplicaSet,
        now: Millis,
        engine: Engine,
        clock: HybridClock,
        rng: Random,
        settings: MultileaderSettings,
        functions: MergeFunctionRegistry,
        stops: OrderlyStops,
        disk: str = "",
        has_checked_disk: Callable[[NodeId], bool] = lambda peer: True,
        is_down: Callable[[NodeId], bool] = lambda peer: False,
    ) -> None:
        """Load the state and the log. Raises Corruption if the end of the log is damaged: it is unknown then what was
        acknowledged.

        `disk` is where the disk is now. If it is a copy, this leader may have written more, which the others have not
        sent back yet. It writes as another actor from now on, so that no number is used twice. `has_checked_disk`:
        whether a node has sent, since the start, the last state of this node's disk that it knows.
        """
        super().__init__(me, where, functions, stops)
        self.group, self.group_metadata, self._clock = group, group_metadata, clock
        self.replica_set, self.voters = replica_set, replica_set.nodes
        self.wake_at: Millis | None = Millis(0)
        self.dirty_since: Millis | None = None
        self.state: MultileaderState = MultileaderState(engine, group_metadata.data_id, settings.policy)
        log = open_log(engine, group, Index(group_metadata.log_start.index), self.state)
        if self.state.applied != self.state.flushed:
            self.dirty_since = Millis(0)
        clock.observe(Stamp(max(self.state.stamp, group_metadata.collected_stamp)))
        observe_clocks(clock, replica_set.change)
        self.replica: MultileaderReplica = MultileaderReplica(
            me=me,
            membership=Membership.of(replica_set),
            settings=settings,
            table=self.state,
            log=log,
            clock=clock,
            rng=rng,
            recovering=group_metadata.voter_status == VoterStatus.RECOVERING,
            offline_relations=offline_relations_of(where),
            is_new_actor=group_metadata.disk not in ("", disk),
            missing_keys=group_metadata.missing_keys,
        )
        self.replica.tombstone_collector.on_collected(group_metadata.collected_stamp)
        self.replica.down.update(filter(is_down, self.replica.links))
        self._disk, self._has_checked_disk, self._is_down = disk, has_checked_disk, is_down
        self._opened_at = now
        self._open_stop_mark(now)
        self._engine, self._restored_up_to = engine, Index(0)
        self.session_waits = SessionWaits()
        self._persisted_vector = self.replica.vector
        """The vector of the log on disk. It is the one in receipts, since a crash could undo the rest."""
        self._pending_vectors: deque[tuple[Index, Context]] = deque()

    @property
    def related_nodes(self) -> tuple[NodeId, ...]:
        """Nodes whose failures and returns matter to the replica."""
        return (*self.voters, *offline_relations_of(self._partition_place))

    @property
    def has_other_source(self) -> bool:
        """Whether there is another leader, in this cluster or in the home cluster."""
        return any(link.is_source for link in self.replica.links.values())

    @property
    def keyspace(self) -> Keyspace:
        return self._partition_place.keyspace

    @property
    def serves_offline_leaders(self) -> bool:
        """Where the last writer wins, this needs another replica to have checked this node's disk since the start.

        An offline leader cannot recognise an older disk, and would relay unsent puts that undo deletes (`kept_log.py`).
        """
        peers = [peer for peer in self.voters if peer != self._me]
        if not peers or self.replica.settings.policy is not LAST_WRITER_WINS:
            return True
        return any(map(self._has_checked_disk, peers))

    def update_offline_leaders(self, where: Place) -> None:
        """Update the offline leaders."""
        if where.keyspace is not self._partition_place.keyspace:
            self._partition_place = where
            self.replica.set_offline_leaders(offline_relations_of(where))

    def follow_replicas(self, out: StepOutput, replica_set: ReplicaSet) -> None:
        """Handle that the metadata has other replicas for the group, or another step of their change."""
        super().follow_replicas(out, replica_set)
        observe_clocks(self._clock, replica_set.change)
        linked = set(self.replica.links)
        self.step_replica(out, Membership.of(replica_set)._replace(is_current=self.replica.membership.is_current))
        for peer in [peer for peer in self.replica.links if peer not in linked and self._is_down(peer)]:
            self.step_replica(out, PeerDown(peer))

    def deactivate(self) -> None:
        """Serve no clients until `activate`, because the ring may be outdated. Called before the first step."""
        self.replica.membership = self.replica.membership._replace(is_current=False)

    def activate(self, out: StepOutput) -> None:
        self.step_replica(out, Membership.of(self.replica_set))

    def change_progress(self, out: StepOutput, change: ReplicaChange) -> Progress:
        """Return how far this replica is with the present step of a change."""
        return progress_of(self, change)

    # ── events ───────────────────────────────────────────────────────────────────────────────────────────────────

    def step_replica(self, out: StepOutput, event: Event) -> None:
        super().step_replica(out, event)
        if len(self.session_waits):
            self.session_waits.on_applied(out, self.replica.vector)
            ends = self.session_waits.wake_at
            if ends is not None and (self.wake_at is None or ends < self.wake_at):
                self.wake_at = ends

    def _persist(self, out: StepOutput, effects: Effects) -> None:
        if effects.append:
            entry_log.append(out.batch, self.group, effects.append, None)
            end = LogPosition(LOG_TERM, self.replica.log.last)
            out.log_ends[self.group] = end
            self._pending_vectors.append((end.index, self.replica.vector))
            self.state.advance(end)
            if self.dirty_since is None:
                self.dirty_since = out.now.monotonic
        group_metadata, voter_status = (
            self.group_metadata,
            VoterStatus.RECOVERING if self.replica.is_recovering else VoterStatus.VOTER,
        )
        if group_metadata.voter_status != voter_status:
            group_metadata = group_metadata.with_voter_status(voter_status)
        if effects.append and group_metadata.disk != self._disk:  # the log has the new actor from now on
            group_metadata = group_metadata.with_disk(self._disk)
        missing_keys = self.replica.row_repair.missing_keys
        if (missing_keys or group_metadata.missing_keys) and missing_keys != {*group_metadata.missing_keys}:
            group_metadata = group_metadata.with_missing_keys(missing_keys)
        collected_stamp = self.replica.tombstone_collector.collected_stamp
        if group_metadata.collected_stamp != collected_stamp:
            group_metadata = group_metadata.with_collected_stamp(collected_stamp)
        if group_metadata is not self.group_metadata:
            self.group_metadata = group_metadata
            put_metadata(out.batch, self.group, group_metadata)

    def on_persisted(self, out: StepOutput, end: LogPosition) -> None:
        """Handle that the log is on disk up to this entry."""
        while self._pending_vectors and self._pending_vectors[0][0] <= end.index:
            self._persisted_vector = self._pending_vectors.popleft()[1]
        super().on_persisted(out, end)

    def on_stopping(self, out: StepOutput) -> None:
        """Let the next process keep the actor although a peer is down, unless this one could not have kept it."""
        is_in_doubt = self._is_starting and (self._peers_without_vector() or self.replica_set.dead)
        if len(self.voters) > 1 and (self._previous_stop is not None or not is_in_doubt):
            self.finish(out, may_propose=True)
            self._mark_stop(out)

    def on_time(self, out: StepOutput) -> None:
        """Handle the time `wake_at`. A step continues the merge of one partition: the one with the oldest alarm."""
        if (transfer := self.replica.state_transfer) is not None and transfer.is_merging:
            if out.has_merged:
                return
            out.has_merged = True
        self.session_waits.fail_timed_out(
            out, out.now.monotonic, f"{self._me} has not yet applied everything that this session has seen"
        )
        super().on_time(out)

    # ── requests ─────────────────────────────────────────────────────────────────────────────────────────────────

    def check_can_serve(self) -> None:
        """Check that this leader can serve clients. Raises MergeFunctionMissing, or NotReady right after a start.

        Other leaders may have writes of this one that its disk has lost. So it first waits for messages of all that are
        up. If one is down, it is unknown what that one has, and this leader writes as another actor from then on,
        unless it was stopped in an orderly way (`storage/orderly_stops.py`).
        """
        super().check_can_serve()
        if not self._is_starting:
            return
        replica = self.replica
        without_vector = self._peers_without_vector()
        self._check_not_awaiting([peer for peer in replica.up if peer in without_vector])
        has_own_writes = self._pop_confirmed_stop() is not None or not (without_vector or self.replica_set.dead)
        self._is_starting = False
        if replica.counter and not has_own_writes:
            replica.write_as_another()

    def _peers_without_vector(self) -> list[NodeId]:
        return [
            peer
            for peer, link in self.replica.links.items()
            if link.offline_relation is None and not (link.ever_sent_vector and self._has_checked_disk(peer))
        ]

    def write(self, out: StepOutput, handle: int, request: WriteRequest, batch: WriteBatch, deadline: Millis) -> None:
        """Accept a checked batch.

        Raises InvalidRequest, OutsidePrefix, NotReady, ConsistencyNotSupported or MergeFunctionMissing.
        """
        self.check_can_serve()
        if self._defer_if_early(
            out, handle, request, deadline, lambda later: self.write(later, handle, request, batch, deadline)
        ):
            return
        self._check_prefix(batch.keys)
        self._check_admitted()
        self.state.check_age(batch)
        commands = batch if isinstance(batch, PutBatch) else batch.commands
        needed = self._required_disks(request)
        attempt = Attempt.arriving(out.now, request.expires_at, request.age_ms)
        event = WriteRequested(
            handle, batch.client, commands, needed, deadline, batch.atomic, request.divisible, attempt
        )
        self._collected_writes.append((event, len(request.commands)))

    @property
    def has_proposed(self) -> bool:
        """Whether writes are on their way to the disk."""
        return self.replica.writes.has_unpersisted

    def replicate(self, out: StepOutput, writes: list[WriteRequested]) -> None:
        """Give the replica writes that are to be replicated together."""
        self.step_replica(out, WritesRequested(writes))

    def _required_disks(self, request: WriteRequest) -> int:
        """Return how many leaders must have a write on disk before it is acknowledged."""
        count = len(self.replica_set.replicas)
        if request.sloppy == Sloppy.YES:
            raise ConsistencyNotSupported("a multileader keyspace keeps no hints: ask for one, quorum or all")
        most = max(count, self.keyspace.settings.replicas)  # the setting rises before the partitions grow
        if request.write_quorum > most:
            raise InvalidRequest(f"a write on {request.write_quorum} disks: the keyspace has {most} leaders")
        if request.write_quorum:
            return request.write_quorum
        match request.acks:
            case Acks.MAJORITY:
                return majority_of(count)
            case Acks.ALL:
                return ALL_LEADERS
        return self._partition_place.keyspace.settings.w if request.acks == Acks.DEFAULT else 1

    def read(self, out: StepOutput, handle: int, request: PlainRead, deadline: Millis) -> None:
        """Serve a checked read. Raises ConsistencyNotSupported or MergeFunctionMissing."""
        if isinstance(request, OutcomeRequest):
            outcome = self.state.known_outcome(request.client, request.sequence)
            if outcome is None:
                self._check_remembers(out.now.monotonic)
            out.reply(handle, OutcomeFound(encode(outcome), self._receipt()))
            return
        self.check_can_serve()
        if request.level not in (ReadLevel.DEFAULT, ReadLevel.FOLLOWER) or request.read_quorum > 1:
            raise ConsistencyNotSupported(
                "a multileader keyspace is read at one leader, which has its own writes at once and those of others "
                "a little later: ask for read=one, or set no level"
            )
        if self._defer_if_early(
            out, handle, request, deadline, lambda later: self.read(later, handle, request, deadline)
        ):
            return
        if isinstance(request, ReadRequest):
            self._check_prefix(request.keys)
            self.step_replica(out, ReadRequested(handle, request.keys))
        else:
            size = min(request.bytes_max or PAGE_BYTES_DEFAULT, PAGE_BYTES_MAX)
            self.step_replica(
                out, PageRequested(handle, request.start, request.end, request.limit or PAGE_RECORDS_MAX, size)
            )

    def _check_remembers(self, now: Millis) -> None:
        """Raise OperationExpired if all replicas that could know a recent operation have been removed.

        A state transfer brings only the operations whose values are still there. The oldest replica answers for the
        others. It does not know its own age after a restart.
        """
        joined, replicas = self.group_metadata.joined, self.replica_set
        is_oldest = joined and joined <= min(replicas.joined_by(node) or 0 for node in replicas.replicas)
        if is_oldest and now < self._opened_at + OUTCOME_WINDOW_MS:
            raise OperationExpired(
                "all replicas of the partition have moved, and the new ones do not know all earlier operations: the "
                "write may have happened; read the key"
            )

    def continues_feed_in_merge(self, cursor: bytes) -> bool:
        """Return whether a merge is going on, and the cursor is from this leader's feed. Raises InvalidRequest."""
        replica = self.replica
        return bool(cursor) and replica.serves_feed_in_merge and decode_position(cursor).get(ACTOR_KEY) == replica.actor

    def leaders_with_older_log(self, cursor: bytes) -> tuple[NodeId, ...]:
        """Return the leaders that are up and came first, if a change brought this one after a cursor of the change
        feed. Raises InvalidRequest or Corruption.
        """
        joined, replica = self.group_metadata.joined, self.replica
        if not joined or not cursor or replica.is_recovering:
            return ()
        if replica.log.find_position(decode_position(cursor), replica.vector, Index(0)) is not None:
            return ()
        numbers = {peer: self.replica_set.joined_by(peer) or 0 for peer in replica.up}
        return tuple(peer for peer, number in numbers.items() if number == min(numbers.values()) < joined)

    def _check_prefix(self, keys: Iterable[bytes]) -> None:
        """Check that an offline leader is responsible for the keys. Raises OutsidePrefix."""
        home = self._partition_place.keyspace.home
        if home is None or not home.prefix:
            return  # the usual case
        for key in keys:
            if not key.startswith(home.prefix):
                raise OutsidePrefix(
                    f"{home.name} has only keys that begin with {quoted(home.prefix)}, not {quoted(key)}", key=key
                )

    def _check_admitted(self) -> None:
        """Raise NotReady if the cluster keeps no tombstones for this offline leader yet, and the last writer wins."""
        home = self.keyspace.home
        if home is not None and home.awaits_admission and self.replica.settings.policy is LAST_WRITER_WINS:
            raise NotReady(
                f"the cluster has not admitted {home.name} yet, so a write could undo later deletes; nothing was "
                "written: open the database with `join=` while the cluster can be reached"
            )

    def _defer_if_early(
        self,
        out: StepOutput,
        handle: int,
        request: WriteRequest | ReadRequest | PageRequest,
        deadline: Millis,
        serve: Callable[[StepOutput], None],
    ) -> bool:
        """Delay a request if its client has seen more than is applied here. Return whether it waits.

        Raises InvalidRequest.
        """
        if not request.after:
            return False
        after = decode_seen(request.after, self.replica.actor, self.replica.counter)
        if descends(self.replica.vector, after):
            return False
        times_out_at = Millis(out.now.monotonic + self.replica.settings.context_timeout_ms)
        self.session_waits.add(handle, after, min(deadline, times_out_at), serve)
        if self.wake_at is None or times_out_at < self.wake_at:
            self.wake_at = times_out_at
        return True

    def _convert_answer(self, out: StepOutput, answer: Answer, now: Millis) -> NodeAnswer:
        match answer:
            case WriteDone(results=results, on_disk=on_disk, siblings=siblings):
                return Written(encode(results), self._receipt(on_disk, self._siblings_in_receipt(siblings)))
            case ReadDone(records=records, siblings=siblings):
                check_response_size(records)
                seen = [self._record_for_reader(record, now) if record else None for record in records]
                return Found(encode(seen), self._receipt(siblings=self._siblings_in_receipt(siblings, seen)))
            case PageDone(records=records, upto=upto):
                return PageFound(self._encode_page(out, records, now), bool(upto), self._receipt())
            case Refused(error=error):
                return Failure.of(error)

    def why_not_gc(self, key: bytes, wall: Millis) -> NodeAnswer:
        """Report which nodes keep the tombstone of a key."""
        try:
            siblings = self.state.known(key).siblings
            if any(each.value is not None and not 0 < each.expires <= wall for each in siblings):
                return _why_not_gc("alive")
            return _why_not_gc(
                "kept" if siblings else "absent", self.replica.tombstone_collector.objections(self.replica, key)
            )
        except Corruption as error:
            return Failure.of(error)

    def _receipt(self, on_disk: int = 0, siblings: int = 0) -> Receipt:
        return Receipt(
            mode="multileader",
            group=self.group,
            partition=self._partition_place.number,
            term=0,
            node=self._me,
            acknowledged=on_disk or 1,
            on_disk=on_disk,
            index=self.replica.log.last,
            stamp=self._clock.latest,
            siblings=siblings,
            position=encode_context(self._persisted_vector),
        )

    # ── flushes ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def on_slice_done(self, out: StepOutput) -> None:
        """Handle that a slice is on disk. After the last one, the log may be shortened."""
        if self.state.is_flushing and self.state.end_slice():
            self.replica.log.on_flushed()
            self._shorten_log(out)

    def _shorten_log(self, out: StepOutput) -> None:
        """Drop entries that neither leaders nor change feeds need. Of the first one that stays, only the vector is
        needed.
        """
        replica = self.replica
        flushed = Index(self.state.flushed.index)
        try:
            begins = min(log_needed_from(replica, flushed), self._feed_log_start(flushed))
        except Corruption as error:
            out.damaged.append((self.group, str(error)))
            return
        if begins > max(1, replica.log.start_index):
            replica.log.truncate(begins)
            if self.feed_history is not None:
                self.feed_history.on_log_cut(begins)
            before = Index(begins - 1)
            self.group_metadata = self.group_metadata.with_log_start(LogPosition(LOG_TERM, before))
            put_metadata(out.batch, self.group, self.group_metadata)
            entry_log.compact(out.batch, self.group, before)

    def _feed_log_start(self, flushed: Index) -> Index:
        """Return the first entry that is kept for change feeds. Clients that were away for longer cannot continue."""
        log, kept = self.replica.log, self.replica.settings.log_bytes_max // FEED_LOG_DIVISOR
        return log.start_index if log.bytes_kept <= kept else log.position_of_last(kept, flushed)

    def restore_kept_log(self, out: StepOutput, kept: GroupId, begins_after: Index) -> bool:
        """Apply some more of the log that was put aside because the disk was an older one. Return False at its end."""
        after = max(self._restored_up_to, begins_after)
        try:
            entries = entry_log.load(self._engine, kept, after, RESTORED_PER_STEP)
            commits = [commit.data for entry in entries for commit in decode_step(entry.payload).commits]
            if self.replica.settings.policy is LAST_WRITER_WINS:
                commits = self._without_deleted_values(out, commits)
        except Corruption as error:
            out.damaged.append((self.group, str(error)))
            entries = []
        self.replica.has_kept_log = bool(entries)
        if entries:
            self._restored_up_to = entries[-1].index
            self.step_replica(out, Received(self._me, Commits(0, commits)))
        return bool(entries)

    def _without_deleted_values(self, out: StepOutput, commits: list[bytes]) -> list[bytes]:
        lost: list[DroppedValue] = []
        stamp = self.replica.tombstone_collector.collected_stamp
        commits = [without_deleted_values(data, self.state, self.replica.vector, stamp, lost) for data in commits]
        out.lost += [(self.group, value) for value in lost]
        return commits

    # ── end ───────────────────────────────────────────────────────────────────────────────────────────────────────────

    def fail_open_requests(self, out: StepOutput, error: KvError) -> None:
        """Answer all open requests, because the partition was dropped."""
        for handle in self.session_waits.pop_handles():
            out.reply(handle, Failure.of(error))
        super().fail_open_requests(out, error)


def _why_not_gc(state: str, objections: Mapping[NodeId, str] | None = None) -> AdminResult:
    named = {str(node): why for node, why in (objections or {}).items()}
    return AdminResult(json.encode(WhyNotGc(state, named)))


def offline_relations_of(where: Place) -> dict[NodeId, OfflineRelation]:
    """Return the leaders that are no replicas: offline leaders, or the home cluster's nodes in an embedded database."""
    home = where.keyspace.home
    if home is None:
        return {leader.name: OfflineRelation(leader.prefix) for leader in where.keyspace.offline_leaders}
    return {home.peer(node): OfflineRelation(home.prefix, is_home=True) for node in home.replicas[where.number]}
