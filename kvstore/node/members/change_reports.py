"""The part of every node in changes of replicas (`placement/replica_change.py`): reports its progress to group 0.

A node reports a step only when the metadata on its disk has that step. So it never restarts in an earlier step than
one that it has confirmed.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from kvstore.core.ids import METADATA_GROUP
from kvstore.node.requests.cluster_requests import ChangeReport
from kvstore.node.step_output import StepOutput
from kvstore.placement.replica_change import Confirmers, Progress, ReplicaChange

if TYPE_CHECKING:
    from kvstore.node.node import Node


def change_reports(node: "Node", out: StepOutput) -> Iterator[ChangeReport]:
    """Yield the reports of this node. They are repeated at every heartbeat, because they may be lost."""
    group = node.replicas.metadata_group
    if group.state is None:
        return
    on_disk = {(change.number, change.step) for change in group.state.on_disk.changes}
    for change in group.metadata.changes:
        if (change.number, change.step) not in on_disk:
            node.replicas.touch(METADATA_GROUP)
            node.flush_scheduler.flush_now(group)
            continue
        source = node.replicas.leaderless_partition(change.group)
        if source is not None and source.state.flushed.index < source.replica.awaited_flush:
            node.flush_scheduler.flush_now(source)
        if node.me in change.confirmers and (progress := _progress(node, out, change)) is not None:
            yield ChangeReport(node.me, change.number, change.step, progress)


def _progress(node: "Node", out: StepOutput, change: ReplicaChange) -> Progress | None:
    host = node.replicas.touch(change.group)
    if host is not None and host.replica_set.change == change:
        progress = host.change_progress(out, change)
        if progress is not None and progress.is_done and (waits_for := node.feed_copies.waits_for(out, change)):
            return Progress(False, waits_for, progress.copied_bytes)
        return progress
    return (
        None if change.present_step.confirmers is Confirmers.LEADER else Progress(False, "its replica is not open yet")
    )
