"""Hints that a node stores for partitions of which it is no replica (sloppy quorums).

A `HintStoreHost` connects the hint store of one partition, which is part of the protocol, with the node and the log on
its disk. `HintStores` has all of a node.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from random import Random

from kvstore.core.errors import Corruption
from kvstore.core.ids import GroupId, Index, Millis, NodeId
from kvstore.core.log_entries import LOG_START, LogPosition
from kvstore.core.voter_status import VoterStatus
from kvstore.node.causal.causal_partition import EventDrivenReplica
from kvstore.node.effects import PeerMessage
from kvstore.node.leaderless.replica_changes import configuration_of
from kvstore.node.step_output import StepOutput
from kvstore.placement.keyspace_table import Place
from kvstore.placement.nodes import MembershipState
from kvstore.placement.ring import Ring
from kvstore.replication.leaderless.hint_store import LOG_TERM, HintBudget, HintStore, HintStoreEvent
from kvstore.replication.leaderless.messages import NotStored, Propose, Store, Voted
from kvstore.replication.leaderless.settings import LeaderlessSettings, Throttle
from kvstore.storage import entry_log
from kvstore.storage.engine import DiskBatch, Engine
from kvstore.storage.group_metadata import GroupMetadata, delete_metadata, put_metadata


class HintStoreHost(EventDrivenReplica):
    """Connects one hint store with the node. It has no state to flush, and no clients."""

    dirty_since = None
    has_collected_writes = has_proposed = False

    def __init__(self, group: GroupId, group_metadata: GroupMetadata, store: HintStore, engine: Engine | None) -> None:
        """Replay the log, or begin empty without an engine: it may still show the log of an earlier store, whose
        deletion is on its way to the disk.

        Raises Corruption if the log is damaged.
        """
        self.group, self.group_metadata, self.hint_store = group, group_metadata, store
        self.wake_at: Millis | None = Millis(0)
        for entry in entry_log.load(engine, group, group_metadata.log_start.index) if engine is not None else ():
            store.replay(entry)

    def step_replica(self, out: StepOutput, event: HintStoreEvent) -> None:
        """Step the hint store and add its effects to the output of the node's step."""
        effects = self.hint_store.step(out.now, event)
        if effects.append:
            entry_log.append(out.batch, self.group, effects.append, None)
            out.log_ends[self.group] = self.hint_store.log_end
        if effects.compact is not None:
            self.group_metadata = self.group_metadata.with_log_start(LogPosition(LOG_TERM, effects.compact))
            put_metadata(out.batch, self.group, self.group_metadata)
            entry_log.compact(out.batch, self.group, effects.compact)
        for peer, message in effects.send:
            out.send(self.group, peer, message)
        for peer, message in effects.send_after_fsync:
            out.send_after_fsync(self.group, peer, message)
        self.wake_at = effects.wake_at

    def finish(self, out: StepOutput, *, may_propose: bool) -> bool:
        return False

    def remove(self, batch: DiskBatch) -> None:
        """Delete everything that belongs to it."""
        self.hint_store.drop()
        entry_log.reset(batch, self.group)
        delete_metadata(batch, self.group)


class HintStores:
    """The hint stores of a node. One exists from the first hint for a partition until all are returned."""

    def __init__(
        self,
        me: NodeId,
        engine: Engine,
        budget: HintBudget,
        throttle: Throttle,
        rng: Random,
        settings_of: Callable[[Place], LeaderlessSettings],
        is_up: Callable[[NodeId], bool],
    ) -> None:
        self._me, self._engine, self._rng = me, engine, rng
        self.budget = budget
        """Limits of space, shared by all stores."""
        self._throttle, self._settings_of, self._is_up = throttle, settings_of, is_up
        self._hosts: dict[GroupId, HintStoreHost] = {}
        self.unopened: dict[GroupId, GroupMetadata] = {}
        """Stores on disk whose partitions the node does not know yet: after a start its metadata may be older."""
        self.has_closed_replica: Callable[[GroupId], bool] = lambda group: False
        """Whether rows of a replica that is not open are on disk. A store of its group would use the same log."""

    def __iter__(self) -> Iterator[HintStoreHost]:
        return iter(self._hosts.values())

    def get(self, group: GroupId) -> HintStoreHost | None:
        return self._hosts.get(group)

    def __contains__(self, group: GroupId) -> bool:
        """Return whether a store of the group is on disk, open or not."""
        return group in self._hosts or group in self.unopened

    def hints(self) -> dict[NodeId, int]:
        """Return the number of hints by target."""
        return dict(sorted(Counter(self.budget.records).items()))

    # ── opening and closing ──────────────────────────────────────────────────────────────────────────────────────

    def open(self, batch: DiskBatch, ring: Ring, next_group: int) -> list[GroupId]:
        """Open the stores on disk of groups below `next_group`, and delete those of dropped keyspaces. Return their
        groups.
        """
        known = [group for group in self.unopened if group < next_group]
        for group in known:
            group_metadata, where = self.unopened.pop(group), ring.place_of(group)
            try:
                if where is None:
                    raise Corruption("the keyspace of these hints was dropped")
                self._open(group, group_metadata, where, ring)
            except Corruption:  # acknowledged hints are lost, as with a lost disk: anti-entropy repairs their keys
                entry_log.reset(batch, group)
                delete_metadata(batch, group)
        return known

    def _open(
        self, group: GroupId, group_metadata: GroupMetadata, where: Place, ring: Ring, *, is_new: bool = False
    ) -> HintStoreHost:
        replicas = where.partition.replicas
        store = HintStore(
            me=self._me,
            replicas=replicas,
            up={node for node in replicas if self._is_up(node)},
            settings=self._settings_of(where),
            budget=self.budget,
            throttle=self._throttle,
            log_start=Index(group_metadata.log_start.index),
            rng=Random(self._rng.getrandbits(64)),
        )
        host = HintStoreHost(group, group_metadata, store, None if is_new else self._engine)
        self._hosts[group] = host
        self.follow_ring(host, ring)
        return host

    def follow_ring(self, host: HintStoreHost, ring: Ring) -> None:
        """Pass the present replicas to a store. It accepts no more hints if this node is to become one of them."""
        replicas = ring.replica_set(host.group)
        assert replicas is not None, "the stores of dropped keyspaces are removed"
        written = configuration_of(replicas).written
        heirs = tuple(node for node in written if node != self._me and node not in replicas.dead)
        up = {node for node in heirs if self._is_up(node)}
        host.hint_store.set_replicas(() if self._me in replicas.nodes else written, heirs, up)
        host.wake_at = Millis(0)

    def remove_dropped(self, batch: DiskBatch, ring: Ring) -> list[GroupId]:
        """Delete the stores of dropped keyspaces. Return their groups."""
        dropped = [group for group in self._hosts if ring.place_of(group) is None]
        for group in dropped:
            self._hosts.pop(group).remove(batch)
        return dropped

    def remove_done(self, batch: DiskBatch) -> list[GroupId]:
        """Delete the stores that have returned all hints. Return their groups."""
        done = [group for group, host in self._hosts.items() if host.hint_store.is_done]
        for group in done:
            self._hosts.pop(group).remove(batch)
        return done

    # ── messages ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def on_first_message(
        self, out: StepOutput, group: GroupId, sender: NodeId, message: PeerMessage, ring: Ring | None
    ) -> None:
        """Handle a message for a group without a replica or a store here.

        The first hint creates a store. A vote about the removal of tombstones gets no objections, unless a store is
        on disk: its hints may have the deleted values. Other messages were for an earlier incarnation of this node, and
        are ignored.
        """
        if isinstance(message, Propose) and group not in self.unopened:
            out.send_after_fsync(group, sender, Voted(message.id, message.round, []))
            return
        if not isinstance(message, Store) or not message.owner:
            return
        where = ring.place_of(group) if ring is not None and not self.has_closed_replica(group) else None
        if ring is None or where is None or where.keyspace.settings.mode != "leaderless":
            self.budget.refused += len(message.records)
            why = f"{self._me} has no leaderless partition with group {group}: it keeps no hints for {message.owner}"
            out.send(group, sender, NotStored(message.id, why))
            return
        if self._me in ring.nodes and ring.nodes[self._me].standing is MembershipState.LEAVING:
            self.budget.refused += len(message.records)
            out.send(group, sender, NotStored(message.id, f"{self._me} is leaving the cluster, and takes no hints"))
            return
        group_metadata = GroupMetadata(data_id=0, log_start=LOG_START, voter_status=VoterStatus.HINTS_ONLY)
        put_metadata(out.batch, group, group_metadata)
        self._open(group, group_metadata, where, ring, is_new=True)

    def update_disk_full(self) -> None:
        """Update whether the disk has space for more hints."""
        self.budget.disk_full = self._engine.is_full()
