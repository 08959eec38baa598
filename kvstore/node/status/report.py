"""Builds the status report of a node: one JSON document for the shell, `/api/v1/status` and monitoring.

It collects figures from most components and changes none. `document.py` explains the fields.
"""

from collections.abc import Callable

from kvstore.core.ids import Instant, NodeId
from kvstore.core.merge_functions.merger import MergeFunctionRegistry
from kvstore.node.causal.clock_refusals import ClockRefusals
from kvstore.node.causal.conflict_ledger import ConflictLedger
from kvstore.node.config import NodeConfig
from kvstore.node.leader.txn.transaction_coordinator import TransactionCoordinators
from kvstore.node.members.clock_guard import ClockGuard
from kvstore.node.members.identity import Identity
from kvstore.node.members.liveness import Liveness
from kvstore.node.metadata.leader import MetadataLeader
from kvstore.node.metadata.level_raise import LevelRaise
from kvstore.node.replicas.registry import Replicas
from kvstore.node.requests.open_requests import OpenRequests
from kvstore.node.status.document import BackupStatus, MergeFunctionStatus, NodeStatus, OfflineLeaderStatus, PeerStatus
from kvstore.node.status.future_stamps import future_stamp_warnings
from kvstore.node.status.health import Health
from kvstore.node.status.leader_zone import leader_zone_warnings
from kvstore.node.status.members import (
    members_status,
    moves_status,
    partitions_lacking_replicas,
    staged_keyspaces_warnings,
)
from kvstore.node.status.offline_leaders import SyncProblem, offline_leader_warnings, offline_leaders_status
from kvstore.node.status.readiness import Readiness
from kvstore.node.status.replicas import list_replicas
from kvstore.node.status.splits import SplitObserver
from kvstore.node.status.totals import conflicts_status, hints_status, transactions_status
from kvstore.node.storage.disk_space import DiskSpace
from kvstore.node.storage.lost_writes import LostWrites
from kvstore.node.storage.quota_meter import QuotaMeter
from kvstore.node.storage.scrubber import Scrubber
from kvstore.placement.keyspace_advice import keyspace_advice
from kvstore.storage.engine import Engine


class StatusReporter:
    """`operations` and `call_durations` are counters that the routers and the server keep up to date."""

    def __init__(
        self,
        *,
        me: NodeId,
        config: NodeConfig,
        identity: Identity,
        engine: Engine,
        liveness: Liveness,
        replicas: Replicas,
        open_requests: OpenRequests,
        metadata_leader: MetadataLeader,
        level_raise: LevelRaise,
        transaction_coordinators: TransactionCoordinators,
        clock_guard: ClockGuard,
        clock_refusals: ClockRefusals,
        functions: MergeFunctionRegistry,
        disk_space: DiskSpace,
        scrubber: Scrubber,
        quota_meter: QuotaMeter,
        lost_writes: LostWrites,
        ledger: ConflictLedger,
        readiness: Readiness,
        health: Health,
        splits: SplitObserver,
        operations: dict[str, int],
        call_durations: dict[str, list[int]],
    ) -> None:
        self._me = me
        self._config = config
        self._identity = identity
        self._engine = engine
        self._liveness = liveness
        self._replicas = replicas
        self._open_requests = open_requests
        self._metadata_leader = metadata_leader
        self._level_raise = level_raise
        self._transaction_coordinators = transaction_coordinators
        self._clock_guard = clock_guard
        self._clock_refusals = clock_refusals
        self._functions = functions
        self._disk_space = disk_space
        self._scrubber = scrubber
        self._quota_meter = quota_meter
        self._lost_writes = lost_writes
        self._ledger = ledger
        self._readiness = readiness
        self._health = health
        self._splits = splits
        self._operations = operations
        self._call_durations = call_durations
        self.version = ""
        """Set by the server."""
        self.sync_problems: dict[NodeId, SyncProblem] = {}
        """By the names of offline leaders; the service that admits them sets it."""
        self.warnings: list[str] = []
        """What an operator should change, though the node is healthy. The server updates them."""
        self.backup_status: Callable[[], BackupStatus | None] | None = None
        """Set by the backup scheduler, if the node has one."""

    @property
    def backups(self) -> BackupStatus | None:
        return None if self.backup_status is None else self.backup_status()

    def offline_leaders(self, now: Instant) -> list[OfflineLeaderStatus]:
        return offline_leaders_status(self._replicas, self.sync_problems, self._liveness.clocks.corrected(now).wall)

    def report(self, now: Instant) -> NodeStatus:
        ring = self._replicas.ring
        metadata = self._replicas.metadata
        offline_leaders = self.offline_leaders(now)
        listing = list_replicas(self._replicas, now)
        problems = self._health.problems()
        return NodeStatus(
            node=self._me,
            cluster=self._config.cluster.id,
            timeline=ring.timeline if ring is not None else 0,
            zone=self._config.node.zone,
            incarnation=f"{self._identity.incarnation:016x}",
            founded=self._identity.founded,
            ready=self._readiness.is_ready,
            healthy=not problems,
            problems=problems,
            epoch=ring.epoch if ring is not None else 0,
            leads=listing.led_count,
            replicas=listing.partition_count,
            requests_open=self._open_requests.requests_open,
            bytes_open=self._open_requests.bytes_open,
            storage_bytes=self._engine.size_bytes(),
            storage_bytes_max=self._config.storage.map_bytes_max,
            clock_ahead_ms=self._clock_guard.ahead_ms,
            peers=self._peers(now),
            hints=hints_status(self._replicas),
            hedged=self._replicas.hedging.counts,
            merge_functions={
                str(each.function): MergeFunctionStatus(each.merges, each.failures, each.last_failure)
                for each in self._functions
            },
            groups=listing.entries,
            scrub=self._scrubber.status,
            conflicts=conflicts_status(self._ledger, self._clock_refusals),
            transactions=transactions_status(self._replicas, self._transaction_coordinators),
            outside=offline_leaders,
            format_level=self._level_raise.status,
            unlisted=listing.unlisted,
            warnings=[
                *self.warnings,
                *future_stamp_warnings(self._replicas, self._liveness.clocks.corrected(now).wall),
                *offline_leader_warnings(offline_leaders),
                *staged_keyspaces_warnings(metadata),
                *leader_zone_warnings(self._liveness, ring),
            ],
            keyspaces=len(metadata.keyspaces)
            - sum(each.settings.has_intents for each in metadata.keyspaces.with_own_replicas),
            members=members_status(self._replicas),
            moves=moves_status(self._replicas, self._metadata_leader),
            partitions_lacking_replicas=partitions_lacking_replicas(self._replicas),
            quotas=self._quota_meter.usage(),
            redis=self._config.listen.redis if self._config.listen is not None else "",
            operations=dict(self._operations),
            call_durations=self._call_durations,
            takes_backups=self.backup_status is not None,
            backups=self.backups,
            lost_writes=self._lost_writes.losses,
            leader_zone=self._liveness.agreed_leader_zone(),
            storage_free_bytes=max(0, self._disk_space.free_bytes),
            storage_file_bytes=self._engine.folder_bytes(),
            replacements=self._metadata_leader.plans.outlooks,
            advice=keyspace_advice(ring, metadata.split, metadata.plan.is_balancing) if ring is not None else (),
            split=self._splits.running,
            cancelled_split=self._splits.cancelled,
            version=self.version,
        )

    def _peers(self, now: Instant) -> dict[str, PeerStatus]:
        return {
            name: PeerStatus(
                peer.up,
                None if peer.last_frame_at is None else now.monotonic - peer.last_frame_at,
                peer.clock_ahead_ms,
                round(peer.failure_detector.phi(now.monotonic), 1),
                self._replicas.hedging.delay_ms(name, now.monotonic),
                peer.round_trip.ms,
            )
            for name, peer in self._liveness.peers.items()
        }
