"""Describes the backup schedule for the status report, from which the page and the metrics take it (pure)."""

from typing import Final

from kvstore.access.rights import BACKUP_SCHEDULE
from kvstore.client.backup.schedule_state import ScheduleState
from kvstore.node.status.document import BackupStatus

PAUSED: Final = (
    "scheduled backups are paused: all nodes have new addresses, so this may be a copy of the cluster. Set the "
    "schedule again, or remove it"
)
FEW_REPLICAS: Final = (
    f"the backup schedule would not survive the loss of a node: kvstore keyspace alter {BACKUP_SCHEDULE} -n 3"
)


def status_of(
    state: ScheduleState, read_ms: int, now_ms: int, *, is_paused: bool, lacks_replicas: bool
) -> BackupStatus:
    success = state.success
    failure = state.failure
    return BackupStatus(
        read_ms=read_ms,
        target=state.settings.target,
        every_ms=state.settings.every_ms,
        running_on=state.lease.node if state.lease else "",
        last_success_ms=success.ended_ms if success else 0,
        last_node=success.node if success else "",
        failures=failure.count if failure else 0,
        failure_code=failure.code if failure else "",
        is_overdue=state.is_overdue(now_ms),
        warning=PAUSED if is_paused else _warning(state, now_ms, lacks_replicas),
    )


def _warning(state: ScheduleState, now_ms: int, lacks_replicas: bool) -> str:
    if (failure := state.failure) is not None:
        times = f" {failure.count} times, last" if failure.count > 1 else ""
        return f"the scheduled backup has failed{times} on {failure.node}: {failure.message}"
    if state.is_overdue(now_ms):
        return "the scheduled backup is overdue: none was completed in two intervals"
    return FEW_REPLICAS if lacks_replicas else ""
