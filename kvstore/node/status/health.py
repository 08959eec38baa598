"""Lists what keeps a node from being healthy, as sentences for an operator.

The status report and the HTTP probes call `Health.problems`. It is this node's own view, and asks no peer.
`peers/identity.py` explains the founding (bootstrap) of a cluster, and why replicas recover.
"""

from collections.abc import Iterator

from kvstore.core.ids import NodeId
from kvstore.core.recovery_advice import RECOVERY_ADVICE, for_last_replicas
from kvstore.crdt.merge_functions.merger import MergeFunctionRegistry
from kvstore.node.config import NodeConfig
from kvstore.node.feeds.feed_peers import FeedPeers
from kvstore.node.members.level_raise import LevelRaise
from kvstore.node.members.member_tracker import MemberTracker
from kvstore.node.metadata.state import is_being_founded
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.peers.clock_guard import ClockGuard
from kvstore.node.peers.identity import WAITING_WITHOUT_PERMIT, Identity
from kvstore.node.peers.liveness import Liveness
from kvstore.node.replicas.kinds import CausalReplica
from kvstore.node.replicas.registry import Replicas
from kvstore.node.status.members import (
    incomplete_keyspaces_problems,
    keyspaces_only_on,
    lost_partitions_problems,
    nodes_with_undelivered_writes,
)
from kvstore.node.status.readiness import Readiness, counted_replicas
from kvstore.node.status.splits import SplitObserver
from kvstore.node.upkeep.damage_reports import DamageReports
from kvstore.node.upkeep.disk_health import DiskHealth
from kvstore.node.upkeep.disk_space import DiskSpace
from kvstore.node.upkeep.lost_writes import LostWrites
from kvstore.planning.disk_room import margin_bytes
from kvstore.replication.raft.leader import ProgressState
from kvstore.storage.engine import Engine
from kvstore.storage.replica_metadata import BEHIND

STALLED_DISK = "the disk has stalled, so other nodes lead where they can; check the device and its load"
NO_ROOM_FOR_FEEDS = "that waits for room: free disk space, raise storage.map_bytes_max, or keep less of the feeds"


class Health:
    """Reads the components that can have a problem."""

    def __init__(
        self,
        *,
        me: NodeId,
        config: NodeConfig,
        identity: Identity,
        engine: Engine,
        liveness: Liveness,
        replicas: Replicas,
        member_tracker: MemberTracker,
        clock_guard: ClockGuard,
        functions: MergeFunctionRegistry,
        disk_space: DiskSpace,
        disk_health: DiskHealth,
        lost_writes: LostWrites,
        splits: SplitObserver,
        readiness: Readiness,
        feed_peers: FeedPeers,
        damage: DamageReports,
        level_raise: LevelRaise,
    ) -> None:
        self._me = me
        self._config = config
        self._identity = identity
        self._engine = engine
        self._liveness = liveness
        self._replicas = replicas
        self._member_tracker = member_tracker
        self._clock_guard = clock_guard
        self._functions = functions
        self._disk_space = disk_space
        self._disk_health = disk_health
        self._lost_writes = lost_writes
        self._splits = splits
        self._readiness = readiness
        self._feed_peers = feed_peers
        self._damage = damage
        self._level_raise = level_raise
        self.expired_certificates: list[str] = []
        """A problem for each. The server updates them."""

    def problems(self) -> list[str]:
        """Return all present problems; none if the node is healthy."""
        return [
            *self.expired_certificates,
            *self._incidents(),
            *self._missing_members(),
            *self._recovering_replicas(),
            *self._older_disks(),
            *self._missing_merge_functions(),
            *self._disk_and_clock(),
        ]

    def warnings(self) -> Iterator[str]:
        yield from self._damage.warnings()
        down = set(filter(self._liveness.is_down, self._liveness.peers))
        if down and (keyspaces := keyspaces_only_on(self._replicas.metadata, down)):
            yield for_last_replicas(down, keyspaces)

    def _incidents(self) -> Iterator[str]:
        if migration := self._level_raise.migration_problem:
            yield migration
        yield from map(str, self._lost_writes.losses)
        yield from self._damage.problems()
        if stuck := self._splits.problem:
            yield stuck
        yield from self._liveness.refused.values()
        if self._identity.founded and self._replicas.metadata_group.damage:
            yield self._replicas.metadata_group.damage
        for replica in self._replicas.raft_groups():
            if replica.has_discarded_rows:
                yield f"group {replica.id} waits for a snapshot: its outdated rows were deleted to make room"
        yield from _far_behind(self._replicas)

    def _missing_members(self) -> Iterator[str]:
        if not self._identity.founded and self._member_tracker.must_ask:
            yield f"waiting to join the cluster at {', '.join(self._config.cluster.join)}"
        elif not self._identity.founded and not self._identity.may_found:
            yield WAITING_WITHOUT_PERMIT
        elif not self._identity.founded:
            missing = [name for name, peer in self._liveness.peers.items() if not peer.up]
            yield f"waiting for the founding: no message of {', '.join(missing) or 'a peer that knows this node'} yet"
        elif is_being_founded(self._replicas.metadata):
            yield "this node has not received the keyspaces yet, or the cluster is being founded"

        for name, peer in self._liveness.peers.items():
            if not peer.up:
                yield f"{name} is down"
        for name in filter(self._liveness.is_up, nodes_with_undelivered_writes(self._replicas.metadata)):
            yield f"{name} has returned, and is still delivering its writes; keep it running until that is done"
        if any(partition.delivers_single_copies for partition in self._replicas.multileader_partitions()):
            yield "this node is still delivering writes that only it has; keep it running until that is done"

        without_leader = sum(replica.raft.leader is None for replica in self._replicas.settled_raft_groups())
        if without_leader:
            yield f"{without_leader} groups have no leader" if without_leader > 1 else "1 group has no leader"

    def _recovering_replicas(self) -> Iterator[str]:
        incomplete = [
            replica for replica in counted_replicas(self._replicas, self._me) if replica.replica_metadata.is_recovering
        ]
        if merging := sum(isinstance(replica, MultileaderPartition) for replica in incomplete):
            yield (
                f"{merging} multileader replicas are recovering from a long outage, or from the loss of this node's "
                f"disk; {RECOVERY_ADVICE}"
            )
        if recovering := len(incomplete) - merging:
            yield f"{recovering} replicas are recovering from the loss of this node's disk; {RECOVERY_ADVICE}"
        if feeds := len(set(self._readiness.recovering_feeds()) - {replica.id for replica in incomplete}):
            advice = "stop no other node until that is done" if self._feed_peers.has_room else NO_ROOM_FOR_FEEDS
            yield f"{feeds} replicas are recovering their change feeds from other nodes; {advice}"

        is_only_voter = any(
            replica.replica_metadata.is_recovering and replica.raft.is_only_voter
            for replica in self._replicas.settled_raft_groups()
        )
        # A recovery would delete the rows of an older disk, which has advice of its own.
        emptied = (each for each in incomplete if each.replica_metadata.disk != BEHIND)
        if is_only_voter or any(isinstance(each, CausalReplica) and not each.has_other_source for each in emptied):
            yield "the lost disk had the only replica of some partitions: kvstore cluster recover lists them"

        yield from incomplete_keyspaces_problems(self._replicas.metadata)
        yield from lost_partitions_problems(self._replicas.metadata)

    def _older_disks(self) -> Iterator[str]:
        if recovers_from_older_disk(self._replicas):
            yield (
                "this node's disk is an older copy, and the node catches up. If too few other nodes are up to date for "
                "that, stop one such node and run: kvstore node accept-older DIR (writes that only newer disks "
                "had are lost then)"
            )
        for name, state in self._liveness.peers.items():
            if state.is_behind:
                yield f"{name} has an older disk: its messages are ignored"

    def _missing_merge_functions(self) -> Iterator[str]:
        for name, why in self._functions.refused.items():
            yield f"merge function {name} was not admitted: {why}"
        for keyspace in self._replicas.metadata.keyspaces.with_own_replicas:
            if (
                keyspace.settings.function
                and self._functions.get(keyspace.settings.function) is None
                and any(self._me in partition.replicas for partition in keyspace.partitions)
            ):
                yield f"{keyspace.name} is not served here: there is no merge function {keyspace.settings.function}"

    def _disk_and_clock(self) -> Iterator[str]:
        if (lack := disk_space_problem(self._disk_space, self._engine)) is not None:
            yield f"{lack}; free disk space, raise storage.map_bytes_max, or delete keys"
        if self._disk_health.is_stalled:
            yield STALLED_DISK
        if self._clock_guard.ahead_ms > self._config.limits.clock_ahead_ms_max:
            yield f"this node's clock is {self._clock_guard.ahead_ms} ms ahead of most others"
        if (behind_ms := self._liveness.clock_behind_ms()) > self._config.limits.clock_ahead_ms_max:
            yield f"this node's clock is {behind_ms} ms behind most others"


def disk_space_problem(disk_space: DiskSpace, engine: Engine) -> str | None:
    """Describe the problem if the disk is full or nearly full."""
    free_bytes = disk_space.free_bytes
    if disk_space.is_full:
        return "the disk is full or the storage limit is reached: only deletes are accepted"
    if free_bytes < margin_bytes(engine.size_bytes() + free_bytes):
        return f"the disk is nearly full: {max(0, free_bytes) >> 20} MiB are left, then only deletes are accepted"
    return None


def recovers_from_older_disk(replicas: Replicas) -> bool:
    """Return whether replicas still catch up because the disk is an older copy (`upkeep/rollback.py`)."""
    return any(
        replica.replica_metadata.disk == BEHIND and replica.replica_metadata.is_recovering for replica in replicas.all()
    )


def _far_behind(replicas: Replicas) -> Iterator[str]:
    """Describe the replicas that have kept their disk, but need a copy of the state. Until then, stop no node."""
    for replica in replicas.raft_groups():
        for each in replica.raft.followers():
            is_voter = each.peer not in replica.raft.configuration.learners
            if each.pace == ProgressState.SNAPSHOT.value and is_voter and not (each.down or each.recovering):
                yield f"{each.peer} is far behind in group {replica.id}, and gets a snapshot"
    leaders = (partition.replica for partition in replicas.multileader_partitions())
    if copying := sum(each.recovery.transfer is not None and not each.state.is_recovering for each in leaders):
        yield f"{copying} multileader replicas are far behind, and copy the state of another leader"
