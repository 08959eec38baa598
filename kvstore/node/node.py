"""A whole node as a function, `step(now, events) -> Effects`, without a socket, a clock or randomness of its own."""

from heapq import heappop, heappush
from random import Random

from kvstore.core.errors import Corruption, KvError, NotConnected
from kvstore.core.hybrid_clock import HybridClock
from kvstore.core.ids import METADATA_GROUP, NEVER, GroupId, Instant, Millis, NodeId
from kvstore.core.log_entries import GROUPS_LEVEL
from kvstore.core.merge_functions.merger import MergeFunctionRegistry
from kvstore.node.backup.service import BackupService
from kvstore.node.causal.clock_refusals import ClockRefusals
from kvstore.node.causal.conflict_ledger import ConflictLedger
from kvstore.node.causal.ledger_hand_over import LedgerHandOver
from kvstore.node.config import NodeConfig
from kvstore.node.effects import (
    NODE_LEVEL,
    ClientRequest,
    CpuMeasured,
    Effects,
    Event,
    Forward,
    ForwardReply,
    FrameArrived,
    LinkLost,
    MemberListArrived,
    NodeHeartbeat,
    OfflineLeaderConnected,
    OfflineLeaderDisconnected,
    OfflineLeaderMessages,
    PeerMessage,
    PeerRefused,
    Persisted,
    RequestsAbandoned,
    RowsWritten,
    Stopping,
    TimePassed,
)
from kvstore.node.feeds.feed_copy import FeedCopies
from kvstore.node.feeds.first_readers import FirstReaders
from kvstore.node.feeds.watchers import Feeds
from kvstore.node.leader.group.hand_over import HandOverMember
from kvstore.node.leader.group.shared_group import SharedGroup
from kvstore.node.leader.txn.transaction_coordinator import TransactionCoordinators
from kvstore.node.members.change_reports import change_reports
from kvstore.node.members.liveness import Identity, PeerChange
from kvstore.node.members.member_tracker import MemberTracker, create_liveness
from kvstore.node.members.node_reports import NodeReporter
from kvstore.node.metadata.leader import MetadataLeader, Report
from kvstore.node.metadata.level_raise import LevelRaise
from kvstore.node.metadata.state import is_being_founded
from kvstore.node.multileader.commit_backlog import CommitBacklog
from kvstore.node.readiness import lacks_data
from kvstore.node.replicas.raft_group import RaftGroup
from kvstore.node.replicas.registry import Replicas
from kvstore.node.replicas.replica_factory import check_founders
from kvstore.node.replicas.replica_lifecycle import ReplicaLifecycle
from kvstore.node.requests.backlog import Backlog
from kvstore.node.requests.epoch_waiters import EpochWaiters
from kvstore.node.requests.forwards import HOPS_MAX, Forwarded, Forwards
from kvstore.node.requests.messages import Answer, Failure, FeedRequest, OutcomeRequest, Request, UsageReport
from kvstore.node.requests.open_requests import OpenRequests
from kvstore.node.requests.request_router import resume_pages, route_deferred, route_request
from kvstore.node.step_output import PendingWrites, StepOutput
from kvstore.node.storage.disk_health import DiskHealth
from kvstore.node.storage.disk_space import DiskSpace, needs_disk_space
from kvstore.node.storage.flush_scheduler import FlushScheduler
from kvstore.node.storage.lost_writes import LostWrites
from kvstore.node.storage.peer_disks import PeerDisks
from kvstore.node.storage.quota_meter import QuotaMeter
from kvstore.node.storage.rollback import describe_rollback, is_rolled_back
from kvstore.node.storage.scrubber import Scrubber
from kvstore.node.storage.write_admission import WriteAdmission
from kvstore.placement.ring import Ring
from kvstore.placement.spreading import UsageCounter
from kvstore.replication.leaderless.messages import PageFetched
from kvstore.replication.multileader.messages import Commits
from kvstore.replication.raft.messages import SnapshotChunk
from kvstore.storage.disk_history import DiskHistory
from kvstore.storage.engine import DiskBatch, Engine

POSITION_REPORT_DELAY_MS = 10
"""Milliseconds from a disk write until peers get the new disk position (`storage/rollback.py`).

While frames leave anyway, it goes with them after half that time, and the other peers get it with the next heartbeat:
frames of its own took a tenth of a busy node's time.
"""


class Node:
    """One node: its groups, peers, open client requests and pending disk writes."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        engine: Engine,
        now: Instant,
        rng: Random,
        functions: MergeFunctionRegistry | None = None,
    ) -> None:
        """`functions` are the available merge functions; None: the built-in ones."""
        self.config, self.identity, self.engine = config, identity, engine
        self.me = identity.me
        self.clock = HybridClock(ahead_ms_max=Millis(config.limits.clock_ahead_ms_max))
        self.liveness = create_liveness(config, identity, engine)
        self.member_tracker = MemberTracker(self, self._open_replicas)
        self.open_requests = OpenRequests(config.limits)
        self.flush_scheduler = FlushScheduler(config.storage)
        self.forwards = Forwards(self.liveness, self.open_requests, rng.getrandbits(62))
        self.functions = functions or MergeFunctionRegistry()
        self.pending_writes = PendingWrites()
        self.feeds = Feeds(self.me, self.liveness)
        self.replicas = Replicas(
            config,
            self.me,
            engine,
            self.clock,
            rng,
            self.forwards.forward,
            self.liveness,
            self.functions,
            self.pending_writes.unfinished,
            self.feeds.oldest_cursors,
        )
        self.disk_space = DiskSpace(engine, self.replicas, self.flush_scheduler, self.open_requests)
        self.feed_copies = FeedCopies(self.me, self.replicas, self.liveness, self.forwards)
        self.usage = UsageCounter()
        self.lifecycle = ReplicaLifecycle(config, self.me, engine, self.replicas, self.usage)
        self.transaction_coordinators = TransactionCoordinators(self._start_internal_request)
        self._is_coordinating = False
        """Whether they had work in the latest step."""
        self.metadata_leader = MetadataLeader(self.liveness, config)
        self._hand_over_member = HandOverMember(self, self._report)
        self._reporter = NodeReporter(self)
        self.scrubber = Scrubber(config.storage, engine, now.monotonic, identity.boot)
        self.quota_meter = QuotaMeter(engine, self.replicas)
        self.ledger = ConflictLedger(config.conflicts, engine)
        self.lost_writes = LostWrites(engine)
        self.ledger_hand_over = LedgerHandOver(
            self.ledger, engine, self.liveness, self.forwards.notify, lambda: self.ring
        )
        self.clock_rejections = ClockRefusals()
        self.damage: list[str] = []
        self.warnings: list[str] = []
        """What an operator should change, though the node is healthy. The server sets them."""
        self.refused_peers: dict[NodeId, str] = {}
        """Peers whose connections were refused, and the reasons."""
        self.operations = {"write": 0, "read": 0, "page": 0, "outcome": 0}
        """Operations that this node served itself, by kind."""
        self.call_durations: dict[str, list[int]] = {}
        """Calls in each bucket of the server's histogram, by kind. The server counts; only reports read them."""
        self.page_backlog = Backlog[tuple[int, Request]]()
        self.first_readers = FirstReaders(self.replicas, self.forwards, self.open_requests)
        self.commit_backlog = CommitBacklog()
        self.epoch_waiters = EpochWaiters(self.open_requests)
        self.stored_epoch_waiters = EpochWaiters(self.open_requests)
        self.disk_health = DiskHealth(
            self.disk_space, self.pending_writes, self.liveness, self.replicas, config.raft.heartbeat_ms
        )
        self.write_admission = WriteAdmission(self.me, self.disk_space, self.disk_health, self.quota_meter)
        self.backups = BackupService(
            identity,
            self.clock,
            self.replicas,
            self.first_readers,
            self.write_admission,
            self.pending_writes,
            operations=self.operations,
            started_at=now.monotonic,
        )
        self._position_report_at = NEVER
        """When peers get the new disk position, unless a heartbeat is sent first."""
        self._alarms: list[tuple[Millis, GroupId]] = []
        self._alarm_of: dict[GroupId, Millis] = {}
        self._timers_at = Millis(0)
        """When the first alarm, the next heartbeat or the position report is due."""
        self._initial_batch = DiskBatch()
        self.history = self.liveness.history = DiskHistory(engine, identity.incarnation, identity.boot)
        self._peer_disks = PeerDisks(engine, self.liveness.peers)
        if identity.founded:
            if identity.member_list is None:
                check_founders(config, identity.members)
            self.lifecycle.open(now, wiped=identity.wiped, batch=self._initial_batch)
            self._set_alarms()
        self.level_raise = LevelRaise(engine, self.liveness, self.replicas, config)

    # ── the step ─────────────────────────────────────────────────────────────────────────────────────────────────

    def step(self, now: Instant, events: list[Event]) -> Effects:
        """Handle all events since the last step, in order. The effects have one batch, and one frame for each peer.

        Most steps have one small event, so a component is called only if it has something to do.
        """
        out = StepOutput(self.liveness.clocks.begin_step(now))
        if self._initial_batch.operations:
            out.batch, self._initial_batch = self._initial_batch, DiskBatch()
        try:
            for event in events:
                if type(event) is FrameArrived:
                    self._on_frame(out, event)
                elif type(event) is ClientRequest:
                    self._on_client_request(out, event)
                elif type(event) is Persisted:
                    self._on_persisted(out, event.ticket)
                else:
                    self._on_rare_event(out, event)
            heartbeats = now.monotonic >= self._timers_at and self._on_time(out)
            if self.identity.founded:
                self._finish(out, heartbeats)
        except Corruption as error:
            out.effects.failure = f"the node's own records are damaged: {error}"
        return self._build_effects(out)

    def _finish(self, out: StepOutput, heartbeats: bool) -> None:
        """Propose what the events have collected, and do the background work that is due."""
        groups = self.replicas
        if heartbeats or METADATA_GROUP in groups.touched:
            self.member_tracker.follow_metadata(out)
        if heartbeats:
            self.level_raise.on_heartbeat(out)
            self.quota_meter.on_heartbeat(out.now)
            if groups.metadata.changes:
                for report in change_reports(self, out):
                    self._report(out, report)
            if (node_report := self._reporter.on_heartbeat(out.now.monotonic)) is not None:
                self._report(out, node_report)
            if self.metadata_leader.on_heartbeat(out, groups.metadata_group):
                groups.touch(METADATA_GROUP)
            self.transaction_coordinators.on_heartbeat(out, groups.on_heartbeat(out, self.open_requests.is_open))
        if groups.hand_over is not None:
            self._hand_over_member.step(out, groups.hand_over, repeat=heartbeats)
        if self.commit_backlog.deferred:
            self._resume_commits(out)
        if self.page_backlog.deferred:
            resume_pages(self, out)
        self._is_coordinating = not self.transaction_coordinators.is_idle
        if self._is_coordinating:
            self._complete_internal_requests(out)
        groups.gathering.finish(out, groups.touched, self.pending_writes.batches)
        if METADATA_GROUP in groups.touched:
            self.lifecycle.finish(out)
            if groups.metadata_group.is_flush_urgent:
                self.flush_scheduler.flush_now(groups.metadata_group)
        if self.first_readers.waiting:
            route_deferred(self, out, self.first_readers.pop_ready())
        if self.feeds.examined or self.feeds.backlog.deferred:
            route_deferred(self, out, self.feeds.resume(out.now.monotonic))
        if self.feeds.polls:
            self.feeds.finish(out, groups)
        if out.now.monotonic >= self.scrubber.wake_at:
            self.scrubber.step(out, groups)
        if flushed := self.flush_scheduler.step(out, groups):
            self.quota_meter.on_flush(flushed)
        if heartbeats:  # after the flusher: its rows of a dropped replica are written before they are deleted
            is_full = self.disk_space.is_full or self.disk_space.was_short
            is_verified = any(map(self.liveness.is_up, self.liveness.peers)) and not self.open_requests.is_clock_ahead
            self.lifecycle.reclaim(out, full=is_full, is_clock_verified=is_verified)
            self.disk_space.was_short = False
            self.clock_rejections.report_lost(out, groups.partition)
            self.ledger.sweep(out)
            self.ledger_hand_over.on_heartbeat(out)
            self.feeds.on_heartbeat(out, groups.partition)
            self.backups.on_heartbeat(out.now.monotonic)
        if out.lost:
            self.ledger.record(out)
        for branch in out.lost_branches:
            self.lost_writes.record(out, branch, groups.metadata.keyspaces)
        if self.replicas.commit_record.is_needed and (heartbeats or out.batch.operations):
            groups.commit_record.save(out, groups.raft_groups(), at_once=heartbeats)

    def _on_rare_event(self, out: StepOutput, event: Event) -> None:
        match event:
            case TimePassed():
                pass
            case RowsWritten(ticket=number):
                self._on_rows_written(out, number)
            case LinkLost(peer=peer, incarnation=incarnation):
                if incarnation is None or not self.liveness.is_stale(peer, incarnation):
                    self._on_link_lost(out, peer)
            case OfflineLeaderMessages(peer=peer, messages=messages):
                self.replicas.on_offline_leader_messages(out, peer, messages)
            case OfflineLeaderConnected(peer=peer):
                self.refused_peers.pop(peer, None)
                self.replicas.on_peer_up(out, peer)
            case OfflineLeaderDisconnected(peer=peer):
                self.replicas.on_peer_down(out, peer)
            case PeerRefused(peer=peer, why=why, keyspace=keyspace):
                self.refused_peers[peer] = why
                if keyspace:
                    self.replicas.on_home_refused(out, keyspace)
            case MemberListArrived():
                self.member_tracker.on_member_list(out, event.sender, event.member_list)
            case RequestsAbandoned(handles=handles):
                for handle in handles:
                    out.reply(handle, Failure.of(NotConnected("the client has disconnected")))
            case Stopping():
                self.open_requests.stopping = True
                for host in (*self.replicas.leaderless_partitions(), *self.replicas.multileader_partitions()):
                    self.replicas.touch(host.group)
                    host.on_stopping(out)
                self.replicas.transfer_leaderships(out)
                if self.config.is_embedded:
                    self.flush_scheduler.flush_all()
                if self.identity.founded:
                    self._peer_disks.save(out.batch, out.now.monotonic, at_once=True)
                    self.replicas.commit_record.save(out, self.replicas.raft_groups(), at_once=True)
            case CpuMeasured():
                usage = self.usage.take(event.duration_ms, event.used_cores, event.idle_cores)
                self._reporter.on_usage(usage)
                if self.config.raft.auto_spread and self.replicas.metadata.level >= GROUPS_LEVEL:
                    self._report(out, UsageReport(self.me, usage))

    def _build_effects(self, out: StepOutput) -> Effects:
        effects = out.effects
        if out.damaged:
            found = dict.fromkeys(f"group {group}: {damage}" for group, damage in out.damaged)
            self.damage += [damage for damage in found if damage not in self.damage]
        if self.epoch_waiters.waiting:
            self.epoch_waiters.answer_ready(out, self.replicas.metadata.epoch)
        if self.stored_epoch_waiters.waiting:
            self.stored_epoch_waiters.answer_ready(out, self.replicas.stored_epoch)
        if effects.replies or out.refusals:
            self._answer(out)
        if out.batch.operations or out.snapshot_groups:
            self.disk_space.allocate_for(out.batch.size_bytes)  # entries of other nodes need space, too
            self._peer_disks.save(out.batch, out.now.monotonic, at_once=self.open_requests.stopping)
            self.history.advance(out.batch)
            self.pending_writes.open(out)
        elif out.messages_after_fsync or out.pending_rows is not None:
            self.pending_writes.open(out)
        now = out.now.monotonic
        if effects.send and self._position_report_at - now <= POSITION_REPORT_DELAY_MS // 2:
            self._add_position_reports(out)
        self._set_alarms()
        wake_at = min(
            self._timers_at, self.flush_scheduler.wake_at, self.replicas.gathering.wake_at, self.scrubber.wake_at
        )
        if self.replicas.hand_over is not None:
            wake_at = min(wake_at, self._hand_over_member.wake_at)
        if self._is_coordinating and (retry_at := self.transaction_coordinators.wake_at(now)) is not None:
            wake_at = min(wake_at, retry_at)
        has_backlog = self.feeds.backlog.deferred or self.page_backlog.deferred or self.commit_backlog.deferred
        effects.wake_at = wake_at if wake_at > now and not has_backlog else now
        return effects

    def _add_position_reports(self, out: StepOutput) -> None:
        self._position_report_at = Millis(out.now.monotonic + POSITION_REPORT_DELAY_MS)
        for peer in self.liveness.peers:
            if peer in out.effects.send:
                out.send(NODE_LEVEL, peer, self.liveness.heartbeat_for(peer, out.now, extra=True))

    def _on_persisted(self, out: StepOutput, number: int) -> None:
        self.history.on_persisted(number)
        if self._position_report_at == NEVER and self.liveness.peers:
            self._position_report_at = Millis(out.now.monotonic + POSITION_REPORT_DELAY_MS)
        log_ends, snapshot_groups = self.pending_writes.on_persisted(
            number, out.effects, self.replicas.snapshots.on_written
        )
        for group in snapshot_groups:
            host = self.replicas.touch(group)
            if isinstance(host, RaftGroup):
                host.on_snapshot_stored(out)
        for group, end in log_ends.items():
            receiver = self.replicas.touch(group) or self.replicas.touch_hint_store(group)
            if receiver is not None:
                receiver.on_persisted(out, end)

    def _on_rows_written(self, out: StepOutput, number: int) -> None:
        for group in self.pending_writes.on_rows_written(number, self.replicas.snapshots.on_written):
            self.flush_scheduler.on_slice_written(group)  # also for a group that was dropped in the meantime
            host = self.replicas.touch(group)
            if host is not None:
                host.on_slice_done(out)

    # ── internal requests ─────────────────────────────────────────────────────────────────────────────────────────────

    def _start_internal_request(self, out: StepOutput, request: Request, deadline: Millis) -> int:
        handle = self.forwards.new_handle()
        self.open_requests.admit_internal(handle, deadline)
        route_request(self, out, handle, request, forwarded=False)
        return handle

    def _report(self, out: StepOutput, report: Report) -> None:
        """Send a report to the leader of group 0. No request waits for the answer: the report is repeated."""
        group = self.replicas.metadata_group
        if group.raft.is_leader:
            self.replicas.touch(METADATA_GROUP)
            self.metadata_leader.on_report(out, group, report)
        elif group.raft.leader is not None:
            self.forwards.notify(out, report, group.raft.leader)

    def _complete_internal_requests(self, out: StepOutput) -> None:
        """Pass answers to the transaction coordinator in this step, so that its next writes share the log entries."""
        while True:
            replies, out.effects.replies = out.effects.replies, []
            for handle, answer in replies:
                if self.transaction_coordinators.accept_answer(handle, answer):
                    self.open_requests.close(handle)
                else:
                    out.effects.replies.append((handle, answer))
            self.transaction_coordinators.step(out)
            if len(out.effects.replies) == len(replies):
                return

    # ── peers ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_frame(self, out: StepOutput, frame: FrameArrived) -> None:
        sender = frame.sender
        for _, message in frame.messages:
            if type(message) is NodeHeartbeat:
                self._on_heartbeat(out, frame, message)
        if self.liveness.is_stale(sender, frame.incarnation):
            return
        if self.liveness.on_frame(sender, out.now) is PeerChange.UP:
            self.refused_peers.pop(sender, None)
            self.replicas.on_peer_up(out, sender)
        space = self.disk_space
        spares_reserve, lacks_memory = space.spares_reserve, space.exceeds_unflushed_limit
        if not self.liveness.accepts(sender, frame.boot):
            self.forwards.hold(out.now.monotonic, frame)
            return
        if self.forwards.held:
            for held in self.forwards.release(frame):
                self._on_node_message(out, sender, held)
        for group, message in frame.messages:
            if type(message) is SnapshotChunk and space.lacks_room(2 * len(message.data)):  # as pages of a B-tree
                self.replicas.on_no_room_for_snapshot(out, group, message)
            elif (
                (spares_reserve and needs_disk_space(message))
                or (lacks_memory and space.drops_for_flush(group, message))
                or (type(message) is PageFetched and space.drops_page(group, message))
            ):
                continue
            elif type(message) is Commits:
                if not self.commit_backlog.defers(out, group, sender, message):
                    self.replicas.receive(out, group, sender, message)
            elif group != NODE_LEVEL:
                self.replicas.receive(out, group, sender, message)
            elif not isinstance(message, NodeHeartbeat):
                self._on_node_message(out, sender, message)

    def _resume_commits(self, out: StepOutput) -> None:
        for group, sender, message in self.commit_backlog.resume(out):
            if not self.disk_space.spares_reserve:
                self.replicas.receive(out, group, sender, message)

    def _on_link_lost(self, out: StepOutput, peer: NodeId) -> None:
        if self.liveness.on_link_lost(peer):
            self.replicas.on_peer_down(out, peer)
        self.forwards.fail_requests_to(out, peer)

    def _on_heartbeat(self, out: StepOutput, frame: FrameArrived, heartbeat: NodeHeartbeat) -> None:
        sender = frame.sender
        self.member_tracker.on_heartbeat(out, sender, heartbeat)
        if heartbeat.incarnation != frame.incarnation or sender not in self.liveness.peers:
            return
        if self.member_tracker.refuses(sender, heartbeat):
            return
        if heartbeat.seen is not None and is_rolled_back(self.history, heartbeat.seen):
            out.effects.rollback_proof = describe_rollback(self.history, sender, heartbeat.seen)
        if self.liveness.on_heartbeat(sender, heartbeat, out.now) is PeerChange.RESTARTED:
            self.forwards.on_peer_restarted(out, sender)
            self.commit_backlog.on_peer_restarted(sender)
            self.replicas.on_peer_up(out, sender, restarted=True)
        was_founded = self.identity.founded
        if was_founded and self.identity.members.get(sender) == heartbeat.incarnation:
            return  # the manifest has this peer
        founding = self.liveness.founding()
        if founding is not None:
            out.effects.founding = founding
            if not was_founded:
                self._open_replicas(out)

    def _open_replicas(self, out: StepOutput) -> None:
        self.lifecycle.open(out.now, wiped=self.identity.wiped, batch=out.batch)

    def _on_node_message(self, out: StepOutput, sender: NodeId, message: PeerMessage) -> None:
        if isinstance(message, Forward) and not self.forwards.is_repeated(sender, message.id):
            handle = self.forwards.add_peer_request(sender, message.id)
            deadline = Millis(out.now.monotonic + message.deadline_ms)
            self._on_client_request(out, ClientRequest(handle, message.request, deadline), forwarded=True)
        elif isinstance(message, ForwardReply):
            for forwarded in self.forwards.pop_requests(message.id):
                self._on_forward_reply(out, forwarded, message.answer)

    def _on_forward_reply(self, out: StepOutput, forwarded: Forwarded, answer: Answer) -> None:
        """Handle the answer of another node. If it names another leader, it did nothing: forward the request there."""
        leader = None
        if isinstance(answer, Failure):
            request = forwarded.request
            is_for_one_node = isinstance(request, OutcomeRequest | FeedRequest) and request.node
            leader = None if is_for_one_node else answer.leader  # the leader would send it back
            self.forwards.on_failure(out.now.monotonic, forwarded.to, answer)
        if leader is None or forwarded.hops == HOPS_MAX or not self.open_requests.is_open(forwarded.handle):
            out.reply(forwarded.handle, answer)
        elif leader != self.me:
            self.forwards.forward(out, forwarded.handle, forwarded.request, NodeId(leader), hops=forwarded.hops + 1)
        else:
            route_request(self, out, forwarded.handle, forwarded.request, forwarded=True)

    # ── time ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_time(self, out: StepOutput) -> bool:
        """Run everything that is due. Return whether heartbeats were."""
        now = out.now.monotonic
        # A heartbeat also renews the alarms before the next one. Most are election timeouts that were postponed since,
        # and would each cause a step without work.
        until = now if now < self.liveness.next_heartbeat_at else now + self.config.raft.heartbeat_ms - 1
        while self._alarms and self._alarms[0][0] <= until:
            when, group = heappop(self._alarms)
            if self._alarm_of.get(group) != when:
                continue  # replaced by an earlier alarm, which has fired
            del self._alarm_of[group]
            # If the replica has a later `wake_at`, that is set at the end of the step.
            host = self.replicas.touch(group) or self.replicas.touch_hint_store(group)
            if host is not None and host.wake_at is not None and host.wake_at <= now:
                host.on_time(out)
        due, silent = self.liveness.check_timeouts(out.now)
        for peer in silent:
            self.replicas.on_peer_down(out, peer)
            self.forwards.on_peer_silent(out, peer)
        if self._position_report_at <= now:
            self._position_report_at = NEVER
            if not due:
                for peer in self.liveness.peers:
                    out.send(NODE_LEVEL, peer, self.liveness.heartbeat_for(peer, out.now, extra=True))
        if due:
            self._send_heartbeats(out)
        return due

    def _send_heartbeats(self, out: StepOutput) -> None:
        self.liveness.has_recovered = self.liveness.has_recovered or self.lifecycle.have_all_recovered()
        self.disk_space.measure()
        self.disk_health.on_heartbeat(out)
        self.member_tracker.send_heartbeats(out)
        self.replicas.commit_record.on_heartbeat(is_any_peer_away=self.liveness.is_any_peer_away(out.now.monotonic))
        self.open_requests.expire(out)
        self.forwards.expire(out)
        self.open_requests.clock_ahead_ms = self.liveness.clock_ahead_ms()
        self.open_requests.is_clock_replaced = self.liveness.clocks.is_replaced_by_majority
        if self.open_requests.is_clock_ahead:
            self.replicas.transfer_leaderships(out)

    def _set_alarms(self) -> None:
        """Record when the replicas with events in this step have to run next."""
        groups, alarms = self.replicas, self._alarms
        groups.stepped, groups.touched = groups.touched.values(), {}
        for host in groups.stepped:
            when = host.wake_at
            if when is not None and when < self._alarm_of.get(host.group, NEVER):
                self._alarm_of[host.group] = when
                heappush(alarms, (when, host.group))
        first = alarms[0][0] if alarms else NEVER
        self._timers_at = min(first, self.liveness.next_heartbeat_at, self._position_report_at)

    # ── clients ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_client_request(self, out: StepOutput, event: ClientRequest, *, forwarded: bool = False) -> None:
        try:
            self.open_requests.admit(
                event.handle, event.request, event.deadline, out.now.monotonic, forwarded=forwarded
            )
        except KvError as error:
            self._answer_unadmitted(out, event.handle, Failure.of(error))
        else:
            route_request(self, out, event.handle, event.request, forwarded)

    def _answer(self, out: StepOutput) -> None:
        """Answer each open request once. Answers to requests of peers are sent to them as messages."""
        replies: list[tuple[int, Answer]] = []
        for handle, answer in out.effects.replies:
            if self.open_requests.close(handle):
                if handle < 0 and self.transaction_coordinators.accept_answer(handle, answer):
                    continue
                if handle < 0:
                    self._answer_unadmitted(out, handle, answer)
                else:
                    replies.append((handle, answer))
        out.effects.replies = replies + out.refusals

    def _answer_unadmitted(self, out: StepOutput, handle: int, answer: Answer) -> None:
        if handle < 0:
            peer, number = self.forwards.pop_peer_request(handle)
            out.send(NODE_LEVEL, peer, ForwardReply(number, answer))
        else:
            out.refusals.append((handle, answer))

    # ── state ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def ring(self) -> Ring | None:
        """The ring; None before this node has received one."""
        return self.replicas.ring

    def leader_of(self, group: GroupId) -> NodeId | None:
        """Return the leader of a partition or of group 0, as far as this node knows."""
        host = self.replicas.raft_group(group)
        if isinstance(host, SharedGroup) and host.group != group and not host.has_row(group):
            return None
        return None if host is None else host.raft.leader

    @property
    def batches_open(self) -> int:
        """Number of batches that are being written to disk."""
        return len(self.pending_writes.batches)

    @property
    def leads_nothing(self) -> bool:
        return not any(host.raft.is_leader for host in self.replicas.raft_groups())

    @property
    def has_leaderships_to_transfer(self) -> bool:
        return any(host.raft.is_leader and not host.raft.is_only_voter for host in self.replicas.raft_groups())

    @property
    def has_present_ring(self) -> bool:
        """Whether the cluster is founded, and the node has applied an entry of the present leader of group 0.

        Until then the ring is that of the rows, and the log may have a newer one.
        """
        group = self.replicas.metadata_group
        if is_being_founded(self.replicas.metadata) or group.raft.leader is None:
            return False
        return group.state is None or group.state.applied.term == group.raft.term

    @property
    def is_ready(self) -> bool:
        """Whether the node serves and has its data, so that the next node may be replaced (`readiness.py`)."""
        return self.is_serving and self.has_its_data

    @property
    def has_its_data(self) -> bool:
        """Whether the node knows all its replicas, and none of them waits for a copy."""
        return self.ring is not None and self.lifecycle.is_metadata_current() and not lacks_data(self.replicas, self.me)

    @property
    def is_serving(self) -> bool:
        """Whether the node can serve: it has the present ring, does not stop, and its Raft groups have leaders."""
        ring = self.ring
        if ring is None or not self.has_present_ring or self.open_requests.stopping:
            return False
        return self.me in ring.nodes and all(
            host.raft.leader is not None and not (isinstance(host, SharedGroup) and host.waits_for_first_partition)
            for host in self.replicas.settled_raft_groups()
        )
