"""Metrics of the splits that give keyspaces more partitions."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from kvstore.node.status.splits import SplitObserver


def split_metrics(splits: SplitObserver) -> Iterator[Metric]:
    running = splits.running
    yield GaugeMetricFamily(
        "kvstore_split_stage",
        "The split of a keyspace: 0 none, 1 it copies, 2 and 3 clients wait for its switch.",
        value=0 if running is None else running.split.stage.value,
    )
    yield GaugeMetricFamily(
        "kvstore_split_copied_ratio",
        "Share of the rows that the split has copied; only on the metadata leader.",
        value=0 if running is None else running.copied_share,
    )
    yield GaugeMetricFamily(
        "kvstore_split_pause_seconds",
        "Time for which clients have been waiting for the switch of a split; 0 otherwise.",
        value=splits.pause_ms / 1000,
    )

    ended = CounterMetricFamily("kvstore_splits", "Splits of keyspaces that have ended.", labels=["result"])
    for result, count in splits.ended.items():
        ended.add_metric([result], count)
    yield ended
