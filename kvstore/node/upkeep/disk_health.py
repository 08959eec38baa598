"""Keeps the leaders of Raft groups away from disks that are full or have stalled, and from slow nodes.

Each node rates its own disk, and sends the rating with its heartbeats. A group treats the nodes with bad disks like
drained ones (`replication/raft/leader_transfer.py`): they transfer their leaderships, campaign late, and are not
preferred. This begins when a disk is nearly full, so that no write has to fail first.

A lack of room moves a leader only if the good disks are a quorum. Otherwise the group would go on writing until a disk
that it needs had used up its reserve, and then could not even commit deletes. For the same reason, a leader with room
refuses writes while its quorum depends on a full disk.

A stall moves a leader only if the other disks are a quorum, because votes have to be written. Otherwise the group would
lose a leader that still serves reads, and could not elect another. In the other modes a stalled node forwards its
requests (`requests/redirects.py`).

A slow node (`peers/rating.py`) is drained, too, but no leader leaves its preferred zone because of it.
So is a node that lacks a part of a change feed (`feeds/feed_recovery.py`), because only a leader serves watches.

The node calls `on_heartbeat`, and `WriteAdmission` calls `check_write`. A disk has two queues that can stall: one for
log entries and votes, and one for the rows of flushes (`node/disk_writes.py`).
"""

from typing import Final

from kvstore.core.errors import Overloaded, StorageFull
from kvstore.core.ids import NodeId, PartitionId
from kvstore.core.text_format import format_names
from kvstore.node.peers.liveness import Liveness
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.effects import DiskCondition
from kvstore.node.step.output import StepOutput
from kvstore.node.step.pending_writes import PendingWrites
from kvstore.node.upkeep.disk_space import DiskSpace
from kvstore.planning.disk_room import NEARLY_FULL_BYTES
from kvstore.replication.raft.replica import RaftReplica

STALL_MS: Final = 1_500
"""A disk has stalled if writes wait for it, and it completes none for this long."""
PROBATION_MS: Final = 10_000
"""A disk counts as good this long after its last problem, so that leaders do not move back and forth."""
SETTLE_MS: Final = 500
"""A stalled node acts when the same disks have been bad for this long. Disks that stall together report one by one."""


class DiskHealth:
    """The ratings of the disks of all nodes, and their effect on the groups of this one.

    It measures time in heartbeats, so a pause of the whole process does not count against the disk.
    """

    def __init__(
        self, space: DiskSpace, writes: PendingWrites, liveness: Liveness, replicas: Replicas, heartbeat_ms: int
    ) -> None:
        self._space = space
        self._writes = writes
        self._liveness = liveness
        self._replicas = replicas
        self._heartbeat_ms = heartbeat_ms
        self._me = liveness.identity.me
        self._batches = _WriteQueue()
        self._rows = _WriteQueue()
        self._probation_left_ms = 0
        self._since_stall_ms = PROBATION_MS
        self._settled_ms = 0
        """For how long the same disks have been bad."""
        self._bad: dict[NodeId, DiskCondition] = {}
        """The running nodes whose disks are not good."""
        self._slow: set[NodeId] = set()
        self._lacking_feeds: set[NodeId] = set()

    @property
    def is_stalled(self) -> bool:
        """Whether writes wait for this node's disk in vain. Rows delay writes only when too many wait in memory."""
        waits_for_rows = self._space.exceeds_unflushed_limit and self._rows.waited_ms >= STALL_MS
        return waits_for_rows or self._batches.waited_ms >= STALL_MS

    def on_heartbeat(self, out: StepOutput) -> None:
        """Rate this node's disk, and tell each Raft group which nodes should not lead it."""
        self._batches.observe(self._writes.oldest_batch, self._heartbeat_ms)
        self._rows.observe(self._writes.oldest_rows, self._heartbeat_ms)

        conditions = {name: peer.disk_condition for name, peer in self._liveness.peers.items() if peer.up}
        conditions[self._me] = self._rate()
        self._liveness.announce_disk_condition(conditions[self._me], is_full=self._space.is_full)
        before = self._bad
        self._bad = {name: each for name, each in conditions.items() if each is not DiskCondition.GOOD}

        self._settled_ms = self._settled_ms + self._heartbeat_ms if self._bad.keys() == before.keys() else 0
        if conditions[self._me] is DiskCondition.STALLED and self._settled_ms < SETTLE_MS:
            return

        was_any_drained = bool(self._slow or self._lacking_feeds)
        self._slow = set(filter(self._liveness.is_avoided, conditions))
        self._lacking_feeds = set(filter(self._liveness.is_lacking_feeds, conditions))
        if not (before or self._bad or was_any_drained or self._slow or self._lacking_feeds):
            return

        for group in list(self._replicas.raft_groups()):
            unfit = self._unfit_to_lead(group.raft, group.favoured_to_lead)
            if unfit != group.unfit_to_lead:
                self._replicas.touch(group.id)
                group.avoid_as_leaders(out, unfit)

    def check_write(self, partition: PartitionId, fits_here: bool) -> None:
        """Check a write that needs room against the disks of the other replicas, if this node leads the partition.

        Raises Overloaded if the next leader will take it, or StorageFull.
        """
        if fits_here and not self._bad:
            return
        group = self._replicas.raft_group(partition)
        if group is None or not group.raft.is_leader:
            return

        if not fits_here:
            if self._has_quorum_without(group.raft, {self._me, *self._bad}):
                raise Overloaded(
                    f"nothing was written: the disk of {self._me} is full, and another node is about to lead",
                    retry_after_ms=self._heartbeat_ms,
                )
            return

        full = {name for name in group.raft.voters if name != self._me and self._bad.get(name) is DiskCondition.FULL}
        if full and not self._has_quorum_without(group.raft, full):
            raise StorageFull(
                f"nothing was written: too few replicas have room. On {format_names(full)} the disk is full or the "
                "storage limit (storage.map_bytes_max) is reached; delete something or free disk space"
            )

    def _rate(self) -> DiskCondition:
        space = self._space
        self._since_stall_ms = 0 if self.is_stalled else self._since_stall_ms + self._heartbeat_ms
        if self.is_stalled or (self._since_stall_ms < PROBATION_MS and not space.is_full):
            return DiskCondition.STALLED

        # After a lack of space, a disk counts as good again only when it has had room for a while.
        if space.is_full:
            condition = DiskCondition.FULL
        elif space.was_short or space.free_bytes < NEARLY_FULL_BYTES:
            condition = DiskCondition.DOUBTFUL
        else:
            self._probation_left_ms = max(0, self._probation_left_ms - self._heartbeat_ms)
            if self._probation_left_ms:
                return DiskCondition.DOUBTFUL
            return DiskCondition.GOOD

        self._probation_left_ms = PROBATION_MS
        return condition

    def _unfit_to_lead(self, raft: RaftReplica, favoured: frozenset[NodeId]) -> frozenset[NodeId]:
        bad = self._bad.keys() & raft.voters
        stalled = {name for name in bad if self._bad[name] is DiskCondition.STALLED}
        unfit = next((each for each in (bad, stalled) if self._has_quorum_without(raft, each)), set())

        # A slow node can still vote, so it needs only a successor, which must be in the preferred zone if it is.
        slow = self._slow.intersection(raft.voters) - stalled
        successors = {name for name in raft.voters if name == self._me or self._liveness.is_up(name)} - slow - bad
        if successors.isdisjoint(favoured):
            slow -= favoured
        lacking = self._lacking_feeds.intersection(raft.voters) if successors - self._lacking_feeds else set()
        return frozenset(unfit | slow | lacking if successors else unfit)

    def _has_quorum_without(self, raft: RaftReplica, nodes: set[NodeId]) -> bool:
        running = [name for name in raft.voters if name == self._me or self._liveness.is_up(name)]
        return raft.configuration.is_quorum([name for name in running if name not in nodes])


class _WriteQueue:
    """Measures how long the same write has been the oldest pending one."""

    def __init__(self) -> None:
        self._ticket: int | None = None
        self.waited_ms = 0

    def observe(self, ticket: int | None, elapsed_ms: int) -> None:
        is_waiting = ticket is not None and ticket == self._ticket
        self.waited_ms = self.waited_ms + elapsed_ms if is_waiting else 0
        self._ticket = ticket
