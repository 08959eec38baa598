"""All replicas of a node: opens them from disk, follows the ring, and passes them messages, time and news of peers."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from random import Random

from kvstore.core.errors import KvError, NoLeader, NotReady, UnknownKeyspace
from kvstore.core.hybrid_clock import HybridClock
from kvstore.core.ids import METADATA_GROUP, GroupId, Index, Instant, Millis, NodeId
from kvstore.core.merge_functions.merger import MergeFunctionRegistry
from kvstore.node.config import NodeConfig
from kvstore.node.effects import PeerMessage
from kvstore.node.leader.partition import LeaderPartition
from kvstore.node.leader.partition_group import PartitionGroup
from kvstore.node.leader.read_results import AnyRead
from kvstore.node.leader.sealed_rows import SealedRows
from kvstore.node.leader.shared_group import SharedGroup
from kvstore.node.leaderless.hint_stores import HINTS_ONLY, HintStoreHost, HintStores
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.liveness import Liveness
from kvstore.node.metadata.group import MetadataGroup, load_floor, put_floor
from kvstore.node.metadata.state import Metadata
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.replica_factory import (
    AnyPartition,
    CausalHost,
    DataHost,
    Host,
    RaftHost,
    ReplicaFactory,
    check_founders,
)
from kvstore.node.step_output import StepOutput
from kvstore.node.storage.snapshot_transfer import SnapshotStore
from kvstore.placement.hand_over import HandOver
from kvstore.placement.ring import Place, Ring
from kvstore.placement.shared_groups import single_partitions
from kvstore.replication.leaderless.handoff.hint_store import HintBudget
from kvstore.replication.multileader.messages import Message as MultileaderMessage
from kvstore.replication.raft.effects import TransferLeadership, VoterStatus
from kvstore.storage import entry_log
from kvstore.storage.engine import Batch, Engine
from kvstore.storage.group_metadata import (
    EMPTIED,
    KEPT,
    KEPT_BIT,
    GroupMetadata,
    delete_metadata,
    load_all_metadata,
    load_metadata,
    next_data_id,
    put_metadata,
)
from kvstore.storage.keys import hard_state_key

GATHER_COMMANDS = 128
GATHER_MS = 3
"""Longer than the commits of a few disks one after the other, and short compared with the latency between cities."""
DROPPED = "the keyspace was dropped"
MOVED = "the partition has moved to another group"


class Replicas:
    """The node's replicas, by group."""

    def __init__(
        self,
        config: NodeConfig,
        me: NodeId,
        engine: Engine,
        clock: HybridClock,
        rng: Random,
        forward: Callable[[StepOutput, int, AnyRead, NodeId], None],
        liveness: Liveness,
        functions: MergeFunctionRegistry,
    ) -> None:
        self._config, self._me, self._engine, self._rng = config, me, engine, rng
        self._snapshots = SnapshotStore(engine, config.raft.snapshot_chunk_bytes, next_data_id(engine))
        self._factory = ReplicaFactory(config, me, engine, clock, rng, self._snapshots, forward, liveness, functions)
        budget = HintBudget(config.leaderless.guest_hints_max, config.leaderless.guest_bytes_max)
        self.hint_stores = HintStores(
            me, engine, budget, self._factory.throttle, rng, self._factory.leaderless_settings, liveness.is_up
        )
        self.hedging = self._factory.hedging
        """Latencies of other nodes, measured by reads of leaderless partitions."""
        self._hosts: dict[GroupId, Host] = {}
        self._leader_partitions: dict[GroupId, LeaderPartition] = {}
        """The partitions in leader mode, by the numbers that clients use."""
        self._touched: dict[GroupId, Host | HintStoreHost] = {}
        self.stepped: list[Host | HintStoreHost] = []
        """Replicas with events in the latest step. Observers need to check only these."""
        self._gathering: dict[GroupId, DataHost] = {}
        self._proposed: deque[DataHost] = deque()
        self._proposed_at = Millis(0)
        self.gathered_commands = 0
        """Commands that wait to become log entries."""
        self._dirtied: list[Host] = []
        self._dropped: deque[tuple[Index, GroupId, GroupMetadata]] = deque()
        """Dropped groups, with the index in group 0's log that dropped them. Their rows are deleted when that is
        flushed.
        """
        self._sealed_rows = SealedRows(engine, self._snapshots, self._partition_group, self._close_emptied)
        self.ring: Ring | None = None
        self.hand_over: HandOver | None = None
        """The hand-over in the metadata, if this node has a replica of its partition."""
        self.offline_leader_message_at: dict[NodeId, Millis] = {}
        """Time of each offline leader's last message, by the wall clock."""
        self._floor: Index | None = None
        self._kept: dict[GroupId, GroupMetadata] = {}
        """Data of replicas from an older disk, kept until they have recovered (`storage/rollback.py`)."""
        self._reclaimed = 0

    # ── opening ──────────────────────────────────────────────────────────────────────────────────────────────────

    def open(self, now: Instant, *, wiped: bool, batch: Batch) -> None:
        """Open group 0 and every partition on the disk. Necessary changes of the disk go into the batch.

        Raises Corruption if group 0 cannot be read, ConfigError if the cluster was founded with other nodes.
        """
        found = dict(load_all_metadata(self._engine))
        hint_stores = {
            group: found.pop(group)
            for group, group_metadata in list(found.items())
            if int(group_metadata.voter_status) == HINTS_ONLY
        }
        self._kept = {
            group: found.pop(group)
            for group, group_metadata in list(found.items())
            if group_metadata.voter_status == KEPT
        }
        for group in [group for group, group_metadata in found.items() if group_metadata.voter_status == EMPTIED]:
            self._sealed_rows.emptied[group] = found.pop(group).data
        self._floor = load_floor(self._engine)
        for group, group_metadata in found.items():
            if group_metadata.staging:  # the replica restarts an interrupted snapshot
                self._snapshots.schedule_deletion(batch, group_metadata.staging)
                found[group] = group_metadata.with_staging(0)
                put_metadata(batch, group, found[group])
        if METADATA_GROUP not in found:
            voter_status = VoterStatus.RECOVERING if wiped else VoterStatus.VOTER
            found[METADATA_GROUP] = self._factory.create_metadata(batch, METADATA_GROUP, voter_status)
        host = self._factory.create_metadata_group(batch, found[METADATA_GROUP], now, self._follow_ring)
        self._add(METADATA_GROUP, host, host.raft.voters)
        if host.metadata.epoch:
            check_founders(self._config, [node.id for node in host.metadata.nodes], must_be_all=True)
            self.ring = host.metadata.ring()
            wanted = self._groups_here(host.metadata, self.ring)
            for group in [group for group in found if group not in wanted and group < host.metadata.next_group]:
                if self._was_emptied(host.metadata, group):
                    self._sealed_rows.add_emptied(batch, group, found[group], is_complete=True)
                elif group != METADATA_GROUP:
                    self._remove_rows(batch, group, found[group])
            for group, replicas in wanted.items():
                if group not in found:  # crashed after a snapshot that has the group, before the group's own rows
                    found[group] = self._factory.create_metadata(batch, group, self._initial_voter_status(None))
                self._create(batch, group, found[group], replicas, now, self.ring)
            self._assign_partitions(None, host.metadata, self.ring)
        self.hint_stores.open(batch, hint_stores, self.ring)
        self._touched.update((host.group, host) for host in self.hint_stores)

    def _groups_here(self, metadata: Metadata, ring: Ring) -> dict[GroupId, tuple[NodeId, ...]]:
        """Return the groups with a replica on this node, and the partitions of other modes, with all their nodes."""
        carried = {partition for group in metadata.groups for partition in group.numbers()}
        found = {
            partition: where.partition.replicas
            for partition in ring.groups_on(self._me)
            if partition not in carried and partition not in self._sealed_rows.emptied
            if (where := ring.place_of(partition)) is not None
        }
        return found | {group.id: group.replicas for group in metadata.groups if self._me in group.replicas}

    def _create(
        self,
        batch: Batch,
        group: GroupId,
        group_metadata: GroupMetadata,
        replicas: tuple[NodeId, ...],
        now: Instant,
        ring: Ring,
    ) -> None:
        where = ring.place_of(group)
        if where is None:
            shared = self._factory.create_shared_group(batch, group, group_metadata, replicas, now, self._sealed_rows)
            self._add(group, shared, replicas)
            return
        host = self._factory.create_partition(batch, group, group_metadata, where, now, ring)
        self._add(group, host, replicas)
        if isinstance(host, PartitionGroup):
            self._leader_partitions[group] = self._factory.create_leader_partition(group, host, where)

    def _assign_partitions(self, out: StepOutput | None, metadata: Metadata, ring: Ring) -> None:
        """Let the groups that carry many partitions serve those that the metadata assigns to them."""
        shared = [
            (host, set(group.numbers()))
            for group in metadata.groups
            if isinstance(host := self._hosts.get(group.id), SharedGroup)
        ]
        for host, wanted in shared:
            for partition in sorted(host.partitions.keys() - wanted):
                assert out is not None, "a node that starts has no partitions yet"
                error = UnknownKeyspace(DROPPED) if ring.place_of(partition) is None else NoLeader(MOVED)
                host.partitions.pop(partition).fail_open_requests(out, error)
                del self._leader_partitions[partition]
        for host, wanted in shared:
            for partition in sorted(wanted - host.partitions.keys()):
                where = ring.place_of(partition)
                assert where is not None, "the metadata has a keyspace for each carried partition"
                made = self._factory.create_leader_partition(partition, host, where)
                host.partitions[partition] = self._leader_partitions[partition] = made
        hand_over, view = metadata.hand_over, metadata.view()
        self.hand_over = hand_over if hand_over is not None and self._me in hand_over.replicas else None
        for each in self._hosts.values() if metadata.groups else ():
            if isinstance(each, PartitionGroup):
                each.follow(view)
                self._touched[each.group] = each

    def _add(self, group: GroupId, host: Host, voters: tuple[NodeId, ...]) -> None:
        host.voters = voters
        self._hosts[group] = host
        self._touched[group] = host

    # ── changes of the ring ───────────────────────────────────────────────────────────────────────────────────────────

    def _follow_ring(self, out: StepOutput, notified_up_to: Index) -> None:
        """Open the partitions that came to this node, and drop those that were removed, by changes after that index."""
        metadata = self.metadata
        if metadata.epoch == 0:
            return
        self.ring = ring = metadata.ring()
        wanted = self._groups_here(metadata, ring)
        for group, replicas in wanted.items():
            if group not in self._hosts:
                group_metadata = load_metadata(self._engine, group)
                if group_metadata is None:
                    group_metadata = self._factory.create_metadata(
                        out.batch, group, self._initial_voter_status(notified_up_to)
                    )
                self._create(out.batch, group, group_metadata, replicas, out.now, ring)
            elif isinstance(known := self._hosts[group], MultileaderPartition):
                where = ring.place_of(group)
                assert where is not None, "the ring names the partition"
                known.update_offline_leaders(where)
        kept = {METADATA_GROUP, *wanted}
        state = self.metadata_group.state
        assert state is not None, "the ring was just read from it"
        for host in [host for group, host in self._hosts.items() if group not in kept]:
            if isinstance(host, PartitionGroup) and self._was_emptied(metadata, host.group):
                self._close_emptied(out, host)
            else:
                self._close(out, host, UnknownKeyspace(DROPPED))
                self._dropped.append((state.applied.index, host.group, host.group_metadata))
        self._assign_partitions(out, metadata, ring)
        for group in self.hint_stores.remove_dropped(out.batch, ring):
            self._touched.pop(group, None)

    def _initial_voter_status(self, notified_up_to: Index | None) -> VoterStatus:
        """Return how a replica starts that the node learns of from a change after this index (None: unknown).

        If the disk was lost, the replica may have been on it, unless its group is certainly younger.
        """
        recovering = int(self.metadata_group.group_metadata.voter_status) == VoterStatus.RECOVERING
        may_be_old = self._floor is not None and (notified_up_to is None or notified_up_to < self._floor)
        return VoterStatus.RECOVERING if recovering or may_be_old else VoterStatus.VOTER

    def _has_recovered(self, group: GroupId) -> bool:
        """Whether the replica of this group has recovered, or does not exist any more."""
        host = self._hosts.get(group)
        if host is not None:
            return not host.group_metadata.voter_status
        return (
            not self.metadata_group.group_metadata.voter_status
            and self.ring is not None
            and self.ring.place_of(group) is None
        )

    def _close(self, out: StepOutput, host: Host, error: KvError) -> None:
        """Close a replica, and answer its open requests with this error."""
        group = host.group
        partition = self._leader_partitions.pop(group, host)
        assert isinstance(partition, AnyPartition), "group 0 is never dropped"
        partition.fail_open_requests(out, error)
        self._snapshots.close_all(group)
        for hosts in (self._hosts, self._touched, self._gathering):
            hosts.pop(group, None)
        self._proposed = deque(each for each in self._proposed if each is not host)

    @staticmethod
    def _was_emptied(metadata: Metadata, group: GroupId) -> bool:
        """Whether a group that the metadata no longer has lost its partition in a hand-over."""
        if metadata.hand_over is not None and metadata.hand_over.source == group:
            return True
        return any(each.carries(group) for each in metadata.groups)

    def _close_emptied(self, out: StepOutput, host: PartitionGroup) -> None:
        is_complete = host.flushed_seal(host.group) is not None
        self._close(out, host, NoLeader(MOVED))
        self._sealed_rows.add_emptied(out.batch, host.group, host.group_metadata, is_complete=is_complete)

    def _remove_emptied(self, out: StepOutput) -> None:
        """Delete emptied groups, once the metadata on disk shows that their hand-overs have ended."""
        state, ring = self.metadata_group.state, self.ring
        if state is None or state.flushed != state.applied or ring is None:
            return
        metadata = state.now
        needed = {each.group for _, each in single_partitions(metadata.keyspaces, metadata.groups)}
        needed |= {group for group in self._sealed_rows.emptied if group >= metadata.next_group}
        if metadata.hand_over is not None:
            needed.add(metadata.hand_over.source)
        for group in [group for group in self._sealed_rows.emptied if group not in needed]:
            self._sealed_rows.remove_emptied(out.batch, group)
            self._factory.archive_of(group).discard(out.batch, group)

    def _remove_dropped(self, out: StepOutput) -> None:
        """Delete the rows of dropped groups, once the ring on disk is without them. Otherwise a restart would open
        them again, without their votes.
        """
        state = self.metadata_group.state
        while self._dropped and state is not None and self._dropped[0][0] <= state.flushed.index:
            _, group, group_metadata = self._dropped.popleft()
            self._remove_rows(out.batch, group, group_metadata)

    def _remove_rows(self, batch: Batch, group: GroupId, group_metadata: GroupMetadata) -> None:
        self._snapshots.schedule_deletion(batch, group_metadata.data)
        if group_metadata.staging:
            self._snapshots.schedule_deletion(batch, group_metadata.staging)
        entry_log.reset(batch, group)
        batch.delete(hard_state_key(group))
        self._factory.archive_of(group).discard(batch, group)
        delete_metadata(batch, group)

    # ── access ────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def metadata_group(self) -> MetadataGroup:
        host = self._hosts[METADATA_GROUP]
        assert isinstance(host, MetadataGroup), "group 0 holds the metadata"
        return host

    @property
    def metadata(self) -> Metadata:
        host = self._hosts.get(METADATA_GROUP)
        return host.metadata if isinstance(host, MetadataGroup) else Metadata()

    def get(self, group: GroupId) -> LeaderPartition | Host | None:
        """Return what clients address by this number: a partition, or group 0."""
        return self._leader_partitions.get(group) or self._hosts.get(group)

    def host(self, group: GroupId) -> Host | None:
        """Return the Raft group with this number, or the partition of another mode."""
        return self._hosts.get(group)

    def _partition_group(self, group: GroupId) -> PartitionGroup | None:
        host = self._hosts.get(group)
        return host if isinstance(host, PartitionGroup) else None

    def all(self) -> Iterator[Host]:
        return iter(self._hosts.values())

    def raft_groups(self) -> Iterator[RaftHost]:
        """Return group 0 and the groups of partitions in leader mode."""
        return (host for host in self._hosts.values() if not isinstance(host, CausalHost))

    def leaderless_partitions(self) -> Iterator[LeaderlessPartition]:
        """Return the partitions in leaderless mode."""
        return (host for host in self._hosts.values() if isinstance(host, LeaderlessPartition))

    def multileader_partitions(self) -> Iterator[MultileaderPartition]:
        """Return the partitions in multileader mode."""
        return (host for host in self._hosts.values() if isinstance(host, MultileaderPartition))

    def partitions(self) -> Iterator[AnyPartition]:
        """Return the partitions of all modes."""
        yield from self._leader_partitions.values()
        yield from (host for host in self._hosts.values() if isinstance(host, CausalHost))

    def leader_partitions(self) -> Iterator[LeaderPartition]:
        """Return the partitions in leader mode."""
        return iter(self._leader_partitions.values())

    def on_heartbeat(self, out: StepOutput, is_open: Callable[[int], bool]) -> list[LeaderPartition]:
        """At every heartbeat: release what closed requests held. Return the partitions led here with open
        transactions.
        """
        found: list[LeaderPartition] = []
        for host in self._hosts.values():
            if not isinstance(host, PartitionGroup) or not host.raft.is_leader:
                continue
            if host.on_heartbeat(out, is_open):
                self._touched[host.group] = host
            for number in host.with_open_transactions():
                partition = self._leader_partitions.get(number)
                if partition is not None and partition.carrier is host:
                    found.append(partition)
        return found

    def raft_group(self, group: GroupId) -> RaftHost | None:
        """Return the replica of a Raft group, by its number or that of a partition; None in other modes."""
        host = self._log_host(group)
        return None if isinstance(host, CausalHost) else host

    def _log_host(self, group: GroupId) -> Host | None:
        """Return what replicates a partition, or the group with this number."""
        partition = self._leader_partitions.get(group)
        return partition.carrier if partition is not None else self._hosts.get(group)

    def leaderless_partition(self, group: GroupId) -> LeaderlessPartition | None:
        """Return the replica of a leaderless partition; None in other modes."""
        host = self._hosts.get(group)
        return host if isinstance(host, LeaderlessPartition) else None

    def multileader_partition(self, group: GroupId) -> MultileaderPartition | None:
        """Return the replica of a multileader partition; None in other modes."""
        host = self._hosts.get(group)
        return host if isinstance(host, MultileaderPartition) else None

    def causal_partition(self, group: GroupId) -> CausalHost | None:
        """Return the replica of a partition in which any replica accepts writes; None in leader mode."""
        host = self._hosts.get(group)
        return host if isinstance(host, CausalHost) else None

    def partition(self, group: GroupId) -> AnyPartition | None:
        """Return the partition with this number, in any mode, if it has a replica on this node."""
        return self._leader_partitions.get(group) or self.causal_partition(group)

    def place_of(self, group: GroupId) -> Place:
        """Return the partition of a group. Raises NotReady if it may be newer than the ring, UnknownKeyspace if it
        was dropped.
        """
        if self.ring is None:
            raise NotReady("the node does not know the ring yet")
        place = self.ring.place_of(group)
        if place is None and group >= self.metadata.next_group:  # numbers are never used twice
            raise NotReady(f"the node does not know group {group} yet")
        if place is None:
            raise UnknownKeyspace(f"there is no partition with group {group}: the keyspace was dropped", group=group)
        return place

    def touch(self, group: GroupId) -> Host | None:
        """Return the replica of a group for changes: `finish` will complete the step for it."""
        host = self._hosts.get(group)
        if host is not None:
            self._touched[group] = host
        return host

    def touch_partition(self, partition: GroupId) -> Host | None:
        """Return what replicates a partition, or group 0, in the same way.

        After a hand-over, the partition's number still appears in late messages of its former group.
        """
        host = self._log_host(partition)
        return None if host is None else self.touch(host.group)

    def touch_hint_store(self, group: GroupId) -> HintStoreHost | None:
        """Return the hint store for a group's replicas, in the same way."""
        hint_store = self.hint_stores.get(group)
        if hint_store is not None:
            self._touched[group] = hint_store
        return hint_store

    def receive(self, out: StepOutput, group: GroupId, sender: NodeId, message: PeerMessage) -> None:
        """Pass a message to the replica of its group, or to a hint store for one of the group's replicas."""
        host = self.touch(group)
        if host is not None:
            host.receive(out, sender, message)  # type: ignore[arg-type]  # node-level ones are named so
            return
        if group not in self._hosts and self.hint_stores.get(group) is None:
            where = self.ring.place_of(group) if self.ring is not None else None
            self.hint_stores.on_first_message(out, group, sender, message, where)
        hint_store = self.touch_hint_store(group)
        if hint_store is not None:
            hint_store.receive(out, sender, message)

    def on_offline_leader_messages(
        self, out: StepOutput, peer: NodeId, messages: Sequence[tuple[GroupId, MultileaderMessage]]
    ) -> None:
        """Pass messages of an offline leader to the partitions."""
        self.offline_leader_message_at[peer] = out.now.wall
        for group, message in messages:
            host = self.touch(group)
            if isinstance(host, MultileaderPartition):
                host.receive(out, peer, message)

    def pop_dirtied(self) -> list[Host]:
        """Return the replicas with events in this step that have applied changes which are not on disk."""
        dirtied, self._dirtied = self._dirtied, []
        return dirtied

    @property
    def touched(self) -> list[GroupId]:
        """Groups with events in this step."""
        return list(self._touched)

    def pop_touched(self) -> list[Host | HintStoreHost]:
        self.stepped, self._touched = list(self._touched.values()), {}
        return self.stepped

    # ── all replicas ──────────────────────────────────────────────────────────────────────────────────────────────────

    def finish(self, out: StepOutput, *, disk_is_busy: bool) -> None:
        """Let every group with events in this step propose and answer."""
        may_propose = self._may_propose(out, disk_is_busy)
        if may_propose:
            self.gathered_commands = 0
        if may_propose and self._gathering:
            self._touched.update(self._gathering)
            self._gathering.clear()
        for group, host in list(self._touched.items()):
            if isinstance(host, DataHost):
                if host.finish(out, may_propose=may_propose):
                    self._proposed.append(host)
                    self._proposed_at = out.now.monotonic
                if host.has_collected_writes:
                    self._gathering[group] = host
            elif isinstance(host, MetadataGroup):
                host.finish(out)
            if not isinstance(host, HintStoreHost) and host.dirty_since is not None:
                self._dirtied.append(host)
        if METADATA_GROUP in self._touched:
            self._store_floor(out, self.metadata_group)
            self._remove_dropped(out)

    def _may_propose(self, out: StepOutput, disk_is_busy: bool) -> bool:
        """Whether collected writes become log entries now.

        They are held back while the disk is busy, since an entry could not be written any sooner; and while earlier
        entries are undecided, or on too few disks, for `GATHER_MS` or `GATHER_COMMANDS` at most. So all partitions that
        a node leads or coordinates propose at the same time, and share the frames, commits and wake-ups of three nodes.
        A single writer never waits.
        """
        while self._proposed and not self._proposed[0].has_proposed:
            self._proposed.popleft()
        if disk_is_busy:
            return False
        enough = self.gathered_commands >= GATHER_COMMANDS
        return not self._proposed or enough or out.now.monotonic - self._proposed_at >= GATHER_MS

    def propose_at(self, now: Millis) -> Millis | None:
        """Return when collected writes are proposed; None if there are none, or if only the disk delays them."""
        end = Millis(self._proposed_at + GATHER_MS)
        return end if self._gathering and end > now else None

    def _store_floor(self, out: StepOutput, host: MetadataGroup) -> None:
        """When group 0 has recovered, store its last index as the recovery floor (`metadata/group.py`)."""
        if host.has_recovered:
            host.has_recovered = False
            self._floor = host.raft.last.index
            put_floor(out.batch, self._floor)

    def on_peer_up(self, out: StepOutput, peer: NodeId, *, restarted: bool = False) -> None:
        """Notify every group with a replica on this peer that it is up."""
        for host in self._touch_those_of(peer):
            host.on_peer_up(out, peer, restarted=restarted)

    def on_peer_down(self, out: StepOutput, peer: NodeId) -> None:
        """Notify every group with a replica on this peer that it is down."""
        for host in self._touch_those_of(peer):
            host.on_peer_down(out, peer)

    def _touch_those_of(self, peer: NodeId) -> list[Host | HintStoreHost]:
        found: dict[GroupId, Host | HintStoreHost] = {
            group: host
            for group, host in self._hosts.items()
            if peer in (host.related_nodes if isinstance(host, CausalHost) else host.voters)
        }
        found.update((host.group, host) for host in self.hint_stores if peer in host.hint_store.replicas)
        self._touched.update(found)
        return list(found.values())

    def transfer_leaderships(self, out: StepOutput) -> None:
        """Transfer every leadership to another node."""
        for host in list(self.raft_groups()):
            if host.raft.is_leader and len(host.voters) > 1:
                self._touched[host.group] = host
                host.step_replica(out, TransferLeadership())

    def reclaim(self, out: StepOutput, *, full: bool) -> None:
        """Remove old versions of one group, or of all while the disk is full, and a slice of the data to be deleted."""
        groups = list(self._hosts)
        self._reclaimed = (self._reclaimed + 1) % len(groups)
        for group in groups if full else groups[self._reclaimed : self._reclaimed + 1]:
            self._hosts[group].reclaim(out, full=full)
        if self._snapshots.has_deletions:
            self._snapshots.delete_some(out.rows)
        for group in [group for group in self._kept if self._has_recovered(GroupId(group ^ KEPT_BIT))]:
            host = self.touch(GroupId(group ^ KEPT_BIT))
            begins_after = self._kept[group].log_start.index
            if not (isinstance(host, MultileaderPartition) and host.restore_kept_log(out, group, begins_after)):
                self._remove_rows(out.batch, group, self._kept.pop(group))
        if self._sealed_rows.emptied:
            self._remove_emptied(out)
        self.hint_stores.update_disk_full()
        for group in self.hint_stores.remove_done(out.batch):
            self._touched.pop(group, None)
