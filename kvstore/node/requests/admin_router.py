"""Passes each request that is not a read or a write to the component of this node that answers it.

`RequestRouter` calls `route`, after it has forwarded the requests that name another node. Most cases inspect or
maintain this node. The rest need the leader of a Raft group: a transfer of leadership, and the changes of the cluster,
which go to the metadata group (group 0). `forwarded` means that a request came from a peer and not from a client. The
request classes say what each one means.
"""

import msgspec

from kvstore.core.errors import InvalidRequest, NotReady, WrongMode
from kvstore.core.ids import METADATA_GROUP, GroupId, NodeId
from kvstore.core.merge_functions.merger import MergeFunctionRegistry
from kvstore.core.request_failures import before_any_change
from kvstore.node.backup.service import BackupService
from kvstore.node.causal.conflict_ledger import ConflictLedger
from kvstore.node.causal.ledger_hand_over import LedgerHandOver
from kvstore.node.feeds.feed_copy import FeedCopies
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.members.disaster_recovery import ReplicaRecovery, inventory_of
from kvstore.node.members.identity import Identity
from kvstore.node.members.split_check import SplitCheck
from kvstore.node.metadata.group import MetadataGroup
from kvstore.node.metadata.leader import LeaderRequest, MetadataLeader
from kvstore.node.metadata.level_raise import LevelRaise
from kvstore.node.replicas.kinds import CausalReplica
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.cluster_requests import (
    AcknowledgeLossRequest,
    BackupLogRequest,
    BackupMarkRequest,
    BackupPageRequest,
    CountRowsRequest,
    FeedCopyPage,
    FeedCopyRequest,
    ForceVoterRequest,
    InventoryRequest,
    LedgerPart,
    LedgerPartStored,
    QuotaReport,
    RestorePageRequest,
    SplitCheckRequest,
)
from kvstore.node.requests.epoch_waiters import EpochWaiters
from kvstore.node.requests.key_copies import read_key_copy
from kvstore.node.requests.messages import (
    LEADERS_EPOCH,
    AdminRequest,
    AdminResult,
    ConflictsRequest,
    CreateKeyspaceRequest,
    HoldLevelRequest,
    KeyCopyRequest,
    RepairRequest,
    RingRequest,
    ScrubRequest,
    StatusRequest,
    TransferRequest,
    WhyNotGcRequest,
)
from kvstore.node.requests.open_requests import OpenRequests
from kvstore.node.requests.redirects import Redirects
from kvstore.node.status.report import StatusReporter
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.lost_writes import LostWrites
from kvstore.node.storage.quota_meter import QuotaMeter
from kvstore.node.storage.scrubber import Scrubber
from kvstore.replication.raft import effects as raft

Inspection = KeyCopyRequest | InventoryRequest | SplitCheckRequest | CountRowsRequest | ConflictsRequest | StatusRequest
"""The requests that only read the state of this node."""


class AdminRouter:
    """A table from the type of a request to its component. It has no state of its own."""

    def __init__(
        self,
        *,
        me: NodeId,
        identity: Identity,
        replicas: Replicas,
        open_requests: OpenRequests,
        redirects: Redirects,
        metadata_leader: MetadataLeader,
        level_raise: LevelRaise,
        split_check: SplitCheck,
        quota_meter: QuotaMeter,
        recovery: ReplicaRecovery,
        functions: MergeFunctionRegistry,
        scrubber: Scrubber,
        lost_writes: LostWrites,
        ledger: ConflictLedger,
        ledger_hand_over: LedgerHandOver,
        feed_copies: FeedCopies,
        backups: BackupService,
        epoch_waiters: EpochWaiters,
        stored_epoch_waiters: EpochWaiters,
        status: StatusReporter,
    ) -> None:
        self._me = me
        self._identity = identity
        self._replicas = replicas
        self._open_requests = open_requests
        self._redirects = redirects
        self._metadata_leader = metadata_leader
        self._level_raise = level_raise
        self._split_check = split_check
        self._quota_meter = quota_meter
        self._recovery = recovery
        self._functions = functions
        self._scrubber = scrubber
        self._lost_writes = lost_writes
        self._ledger = ledger
        self._ledger_hand_over = ledger_hand_over
        self._feed_copies = feed_copies
        self._backups = backups
        self._epoch_waiters = epoch_waiters
        self._stored_epoch_waiters = stored_epoch_waiters
        self._status = status

    def route(self, out: StepOutput, handle: int, request: AdminRequest, forwarded: bool) -> None:
        """Route a request. If that raises KvError, nothing was done."""
        match request:
            case RepairRequest():
                self._leaderless_partition(request.group).compare(
                    out, handle, request, self._open_requests.deadline_of(handle)
                )
            case WhyNotGcRequest():
                leader = self._replicas.multileader_partition(request.group)
                if leader is not None:
                    with before_any_change:
                        out.reply(handle, leader.why_not_gc(request.key, out.now.wall))
                else:
                    self._leaderless_partition(request.group).why_not_gc(
                        out, handle, request, self._open_requests.deadline_of(handle)
                    )
            case BackupMarkRequest() | BackupPageRequest() | BackupLogRequest() | RestorePageRequest():
                self._backups.on_request(out, handle, request)
            case ScrubRequest():
                self._check_founded()
                self._scrubber.request_pass(handle)
            case RingRequest(epoch=epoch) if epoch == LEADERS_EPOCH:
                self._check_founded()
                self._replicas.touch(METADATA_GROUP)
                self._replicas.metadata_group.read_epoch(out, handle)
            case RingRequest(epoch=epoch, is_stored=True):
                self._stored_epoch_waiters.add(handle, epoch)
            case RingRequest(epoch=epoch):
                self._epoch_waiters.add(handle, epoch)
            case HoldLevelRequest(held=held):
                self._level_raise.hold(out, handle, held=held)
            case AcknowledgeLossRequest():
                self._lost_writes.acknowledge(out, handle)
            case ForceVoterRequest():
                self._recovery.on_force_request(out, handle, request)
            case LedgerPart() | LedgerPartStored():
                self._ledger_hand_over.on_request(out, request)
                out.reply(handle, AdminResult())
            case QuotaReport():
                self._quota_meter.on_report(out.now.monotonic, request)
                out.reply(handle, AdminResult())
            case FeedCopyRequest():
                self._feed_copies.on_request(out, request)
                out.reply(handle, AdminResult())
            case FeedCopyPage():
                self._feed_copies.on_page(out, request)
                out.reply(handle, AdminResult())
            case _ if isinstance(request, Inspection):
                with before_any_change:
                    result = self._inspect(out, request)
                out.reply(handle, AdminResult(result))
            case _:
                self._route_to_leader(out, handle, request, forwarded)

    def _inspect(self, out: StepOutput, request: Inspection) -> bytes:
        match request:
            case KeyCopyRequest():
                return msgspec.msgpack.encode(read_key_copy(self._replicas, request.group, request.key, out.now.wall))
            case InventoryRequest():
                return msgspec.msgpack.encode(inventory_of(self._replicas))
            case SplitCheckRequest():
                return msgspec.json.encode(self._split_check.answer(out.now.monotonic, request))
            case CountRowsRequest():
                return msgspec.json.encode(self._split_check.count_rows(request))
            case ConflictsRequest():
                return msgspec.msgpack.encode(self._ledger.read_page(out, request))
            case StatusRequest():
                return msgspec.json.encode(self._status.report(out.now))

    def _route_to_leader(
        self,
        out: StepOutput,
        handle: int,
        request: TransferRequest | LeaderRequest,
        forwarded: bool,
    ) -> None:
        if isinstance(request, CreateKeyspaceRequest) and request.settings.function:
            with before_any_change:
                self._functions.check(request.settings.function, self._me)
        replica = self._replicas.touch_partition(request.group)
        if replica is None and request.group != METADATA_GROUP:
            replicas = self._replicas.place_of(request.group).partition.replicas
            self._redirects.to_leader(out, handle, request, self._redirects.preferred_replica(out, replicas), forwarded)
            return
        if replica is None:
            raise NotReady("the node has not been founded yet")
        if isinstance(replica, CausalReplica):
            raise WrongMode("every replica of this partition accepts writes: there is no leadership to transfer")
        if not replica.raft.is_leader:
            self._redirects.to_leader(out, handle, request, replica.raft.leader, forwarded)
        elif isinstance(request, TransferRequest):
            replica.step_replica(out, raft.TransferLeadership(NodeId(request.to) if request.to else None))
            out.reply(handle, AdminResult())
        else:
            assert isinstance(replica, MetadataGroup), "changes of the cluster go to group 0"
            self._metadata_leader.on_request(out, handle, replica, request)

    def _leaderless_partition(self, partition_id: GroupId) -> LeaderlessPartition:
        """Return this node's leaderless replica of a partition. Raises WrongMode or InvalidRequest if there is none."""
        place = self._replicas.place_of(partition_id)
        replica = self._replicas.touch(partition_id)
        if place.keyspace.settings.mode != "leaderless":
            raise WrongMode(
                f"{place.keyspace.name} is in {place.keyspace.settings.mode} mode: its replicas follow logs, and "
                "need no comparison"
            )
        if not isinstance(replica, LeaderlessPartition):
            raise InvalidRequest(f"{self._me} holds no replica of partition {place.number} of {place.keyspace.name}")
        return replica

    def _check_founded(self) -> None:
        if not self._identity.founded:
            raise NotReady("the node has not been founded yet")
