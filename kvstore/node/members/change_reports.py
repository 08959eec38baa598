"""Reports this node's progress in moves of replicas to the leader of the metadata group.

A replica change runs in numbered steps that are recorded in the cluster's metadata. The leader begins the next step
when the nodes that must confirm the present one have reported it.

A node reports a step only when the metadata on its disk has that step, and otherwise writes the metadata there first.
So it never restarts in an earlier step than one that it has confirmed.
"""

from kvstore.core.ids import METADATA_GROUP, NodeId
from kvstore.node.feeds.feed_recovery import FeedRecovery
from kvstore.node.members.report_sender import ReportSender
from kvstore.node.replicas.registry import Replicas
from kvstore.node.step.cluster_requests import ChangeReport
from kvstore.node.step.output import StepOutput
from kvstore.node.upkeep.flush_scheduler import FlushScheduler
from kvstore.partitioning.replica_change import Confirmers, Progress, ReplicaChange


class ReplicaChangeReporter:
    """Repeats its reports at every heartbeat, because they may be lost."""

    def __init__(
        self,
        me: NodeId,
        replicas: Replicas,
        report_sender: ReportSender,
        flush_scheduler: FlushScheduler,
        feed_recovery: FeedRecovery,
    ) -> None:
        self._me = me
        self._replicas = replicas
        self._report_sender = report_sender
        self._flush_scheduler = flush_scheduler
        self._feed_recovery = feed_recovery

    def on_heartbeat(self, out: StepOutput) -> None:
        self._feed_recovery.on_heartbeat(out)

        group = self._replicas.metadata_group
        if group.state is None or not group.metadata.changes:
            return
        steps_on_disk = {(change.number, change.step) for change in group.state.on_disk.changes}
        for change in group.metadata.changes:
            if (change.number, change.step) in steps_on_disk:
                self._report(out, change)
            else:
                self._replicas.touch(METADATA_GROUP)
                self._flush_scheduler.flush_now(group)

    def _report(self, out: StepOutput, change: ReplicaChange) -> None:
        if self._me not in change.confirmers:
            return
        progress = self._progress(out, change)
        if progress is not None:
            self._report_sender.send(out, ChangeReport(self._me, change.number, change.step, progress))

    def _progress(self, out: StepOutput, change: ReplicaChange) -> Progress | None:
        """Return how far this node is with the present step; None if another node has to report that."""
        replica = self._replicas.touch(change.replica_set_id)
        if replica is None or replica.replica_set.change != change:
            if change.present_step.confirmers is Confirmers.LEADER:
                return None
            return Progress(is_done=False, waits_for="its replica is not open yet")
        progress = replica.change_progress(out, change)
        if progress is None or not progress.is_done:
            return progress
        # A new replica also needs the change feed, so that watches can continue on it.
        if waits_for := self._feed_recovery.waits_for(change):
            return Progress(is_done=False, waits_for=waits_for, copied_bytes=progress.copied_bytes)
        return progress
