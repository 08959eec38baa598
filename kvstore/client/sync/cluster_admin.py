"""Generated from kvstore/client/api/cluster_admin.py by tools/regenerate.py: do not edit."""

from collections.abc import Iterator, Sequence

from kvstore.client.api.cluster_admin import (
    AsyncClusterAdmin,
)
from kvstore.client.basics.deadlines import Duration
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.values.results import CompactionResult, ConsumerGroup
from kvstore.data_model.size_reports import KeyspaceBytes
from kvstore.planning.cluster_plan import ClusterPlan
from kvstore.planning.recovery_plan import RecoveryPlan


class ClusterAdmin(Handle):
    """The members of a cluster and its plan. `db.cluster` returns it.

        db.cluster.leave("n4")
        plan = db.cluster.plan()
        db.cluster.commit(version=plan.version)
        db.cluster.wait()

    `leave`, `replace`, `set_weight`, `set_replicas` and `rebalance` stage a change: nothing moves before `commit`.
    Methods return the plan after their effect, and may be repeated. They raise InvalidRequest with the reason of a
    refusal, and Unavailable while the metadata group has no majority.
    """

    _inner: AsyncClusterAdmin

    def plan(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Return the members, the staged and committed changes, and the moves that are running or still to come."""
        return self._thread.run(self._inner.plan(timeout=timeout))

    def leave(self, node: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage the removal of a node. Its replicas move to other nodes first."""
        return self._thread.run(self._inner.leave(node, timeout=timeout))

    def replace(self, node: str, successor: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage the replacement of a node that is lost for good by one that has joined. The lost one cannot return."""
        return self._thread.run(self._inner.replace(node, successor, timeout=timeout))

    def set_weight(self, node: str, weight: int, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage another share of the replicas for a node. The default weight is 100."""
        return self._thread.run(self._inner.set_weight(node, weight, timeout=timeout))

    def set_replicas(self, keyspace: str, replicas: int, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage another number of replicas for a keyspace."""
        return self._thread.run(self._inner.set_replicas(keyspace, replicas, timeout=timeout))

    def rebalance(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Stage one round of balancing. It also runs while automatic balancing is off."""
        return self._thread.run(self._inner.rebalance(timeout=timeout))

    def commit(self, *, force: bool = False, version: int = 0, timeout: Duration | None = None) -> ClusterPlan:
        """Commit the staged changes. This does not wait for the moves; see `wait`.

        `force` accepts what `needs_force` of the plan lists. With the `version` of a plan, the commit is refused if
        other changes were staged since.
        """
        return self._thread.run(self._inner.commit(force=force, version=version, timeout=timeout))

    def clear(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Discard the staged changes."""
        return self._thread.run(self._inner.clear(timeout=timeout))

    def pause(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Begin no further moves until `resume`. Running moves finish as usual."""
        return self._thread.run(self._inner.pause(timeout=timeout))

    def resume(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Continue after `pause`."""
        return self._thread.run(self._inner.resume(timeout=timeout))

    def cancel(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Cancel the committed changes and the running moves. Replicas that have moved stay, and so do dead nodes."""
        return self._thread.run(self._inner.cancel(timeout=timeout))

    def drain(self, node: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Announce the maintenance of a node, which lasts until `undrain`, and begin to move its leaderships away.

        Its replicas are not rebuilt on other nodes, however long it is down. It may be down already.
        """
        return self._thread.run(self._inner.drain(node, timeout=timeout))

    def undrain(self, node: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """End the maintenance of a node: it may lead again, and its replicas are rebuilt if it stays down."""
        return self._thread.run(self._inner.undrain(node, timeout=timeout))

    def stop_obstacles(self, node: str, *, timeout: Duration | None = None) -> list[str]:
        """Return the quorums that would be lost if this member stopped now. It may stop if the list is empty."""
        return self._thread.run(self._inner.stop_obstacles(node, timeout=timeout))

    def set_balancing(self, enabled: bool, *, timeout: Duration | None = None) -> ClusterPlan:
        """Switch automatic balancing on or off."""
        return self._thread.run(self._inner.set_balancing(enabled, timeout=timeout))

    def gather(self, keyspace: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Begin to move a keyspace in mode `leader` into one Raft group, and keep it there until `spread`.

        Its transactions and batches then cost as little as on three nodes, but it uses only as many nodes as it has
        replicas. For a leaderless keyspace, this applies to its transactions. It does not wait for the moves.
        """
        return self._thread.run(self._inner.gather(keyspace, timeout=timeout))

    def spread(self, keyspace: str, *, timeout: Duration | None = None) -> ClusterPlan:
        """Let a keyspace use all nodes, also after `gather`, and even if its load is mainly transactions.

        This begins a round of balancing if the cluster has more nodes than the keyspace has replicas.
        """
        return self._thread.run(self._inner.spread(keyspace, timeout=timeout))

    def move(self, group: int, replicas: Sequence[str], *, timeout: Duration | None = None) -> None:
        """Begin to move a partition to these nodes at once, without a plan. The first is the preferred leader.

        `group` is that of `partitions()` or `where()`. In mode `leader`, all partitions of its Raft group move along.
        Automatic balancing may move them again.
        """
        self._thread.run(self._inner.move(group, replicas, timeout=timeout))

    def keyspace_sizes(self, *, timeout: Duration | None = None) -> dict[str, KeyspaceBytes]:
        """Return the size of each keyspace in which the user has a right, by its name.

        Nodes measure a size when it is requested, at about 10,000 keys a second. The call waits for up to 3 seconds.
        A keyspace that takes longer has its earlier size or none, and `is_being_measured`.
        """
        return self._thread.run(self._inner.keyspace_sizes(timeout=timeout))

    def consumer_groups(self, *, timeout: Duration | None = None) -> list[ConsumerGroup]:
        """Return the consumer groups of all keyspaces, running or not, and how far each is behind.

        It needs the right to read `watch-groups` and the watched keyspaces. The default timeout is one minute.
        """
        return self._thread.run(self._inner.consumer_groups(timeout=timeout))

    def delete_consumer_group(self, keyspace: str, name: str, *, timeout: Duration | None = None) -> bool:
        """Delete a consumer group, so that the keyspace no longer keeps events for it. Return whether it existed.

        Raises InvalidRequest while it has consumers. A later watch with this name begins a new group.
        """
        return self._thread.run(self._inner.delete_consumer_group(keyspace, name, timeout=timeout))

    def compact(self, node: str, *, timeout: Duration | None = None) -> CompactionResult:
        """Let a running node return the unused space of its data file to the file system.

        Its writes may stall while it copies the data, so compact one node at a time. Raises StorageFull if the disk has
        no room for the copy, or Unavailable if this client does not reach the node. The default timeout is one hour.
        """
        return self._thread.run(self._inner.compact(node, timeout=timeout))

    def plan_recovery(self, *lost_nodes: str, timeout: Duration | None = None) -> RecoveryPlan:
        """Return the partitions that have no quorum without these nodes, and what is left of each. Changes nothing."""
        return self._thread.run(self._inner.plan_recovery(*lost_nodes, timeout=timeout))

    def recover(self, *lost_nodes: str, timeout: Duration | None = None) -> RecoveryPlan:
        """Declare these nodes dead, and let partitions without a quorum continue with what is left of them.

        Acknowledged writes may be lost for good: see `plan_recovery` first. If the result `needs_timeline`, this client
        is closed, and all clients must be created again. Raises InvalidRequest if nothing was changed; after
        OutcomeUnknown, call it again with a new client. The default timeout is 60 s.
        """
        return self._thread.run(self._inner.recover(*lost_nodes, timeout=timeout))

    def acknowledge_loss(self, *, timeout: Duration | None = None) -> list[str]:
        """Clear the reports of lost writes in `status()`. The files with these writes stay on the nodes.

        Return the nodes that did not answer: they may go on reporting.
        """
        return self._thread.run(self._inner.acknowledge_loss(timeout=timeout))

    def wait(self, *, timeout: Duration | None = None) -> ClusterPlan:
        """Wait until no split is running, and no move is running or due; without `timeout`, for any time.

        Raises ChangeIncomplete at the timeout, with what the moves wait for. They continue.
        """
        return self._thread.run(self._inner.wait(timeout=timeout))

    def progress(self, *, timeout: Duration | None = None) -> Iterator[ClusterPlan]:
        """Yield the plan up to four times a second, until the caller stops. Raises ChangeIncomplete at the timeout."""
        ends_at = self._inner._end_of(timeout)
        plan = None
        while True:
            plan = self._thread.run(self._inner._poll(plan, ends_at))
            yield plan
