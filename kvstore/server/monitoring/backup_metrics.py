"""Metrics of scheduled backups. All nodes export the same values, and none without a schedule."""

from prometheus_client.core import GaugeMetricFamily, Metric

from kvstore.node.status.document import BackupStatus


def backup_metrics(status: BackupStatus | None) -> list[Metric]:
    success = GaugeMetricFamily(
        "kvstore_backup_last_success_timestamp_seconds", "When the last scheduled backup was completed; 0: never."
    )
    overdue = GaugeMetricFamily("kvstore_backup_overdue", "1 if no scheduled backup was completed in two intervals.")
    failures = GaugeMetricFamily(
        "kvstore_backup_failures", "Scheduled backups that have failed in a row, by the last error.", labels=["reason"]
    )
    if status is not None:
        success.add_metric([], status.last_success_ms / 1000)
        overdue.add_metric([], status.is_overdue)
        failures.add_metric([status.failure_code], status.failures)
    return [success, overdue, failures]
