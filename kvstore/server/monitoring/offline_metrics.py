"""Metrics of the offline leaders that synchronize with this node."""

from collections.abc import Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric

from kvstore.node.status.document import OfflineLeaderStatus


def offline_leader_metrics(leaders: Sequence[OfflineLeaderStatus]) -> Iterator[Metric]:
    yield GaugeMetricFamily(
        "kvstore_offline_leaders_blocked",
        "Offline leaders that were refused, or whose writes wait because of their clock.",
        value=sum(bool(each.problem) for each in leaders),
    )
    yield GaugeMetricFamily(
        "kvstore_offline_writes_waiting",
        "Writes that offline leaders had at their last contact, and this node lacks.",
        value=sum(each.waiting or 0 for each in leaders),
    )
