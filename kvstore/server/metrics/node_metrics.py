"""Metrics of a node: latency, traffic, errors and saturation; its disk, groups and peers.

The hot path has counters and histograms of its own, without locks, because only the node's event loop updates them.
Those of `prometheus_client` take a lock and several calls for each update.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, Final

from prometheus_client import CollectorRegistry, Counter, Gauge, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from kvstore.core.ids import Instant
from kvstore.node.leader.shared_state import SharedState
from kvstore.node.leader.state_machine import PartitionState
from kvstore.node.status import conflicts_status, hints_status, recovers_from_older_disk, transactions_status
from kvstore.server.metrics.mode_metrics import (
    conflict_metrics,
    group_metrics,
    hedging_metrics,
    leaderless_metrics,
    multileader_metrics,
    transaction_metrics,
)

if TYPE_CHECKING:
    from kvstore.node.node import Node

# ── counters of the event loop ────────────────────────────────────────────────────────────────────────────────────────

BOUNDS_S: Final = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)
"""Upper bounds of the buckets of all histograms."""


class Count(Collector):
    """A counter without labels. Add to its `value`."""

    def __init__(self, name: str, text: str, registry: CollectorRegistry) -> None:
        self._name, self._text = name, text
        self.value = 0
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        yield CounterMetricFamily(self._name, self._text, value=self.value)


class Buckets:
    """One series of a histogram."""

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS_S, seconds)] += 1
        self.sum_s += seconds


class Durations(Collector):
    """A histogram of seconds."""

    def __init__(self, name: str, text: str, registry: CollectorRegistry, labels: Sequence[str] = ()) -> None:
        self._name, self._text, self._labels = name, text, labels
        self._series: dict[tuple[str, ...], Buckets] = {}
        registry.register(self)

    def labels(self, *values: str) -> Buckets:
        """Return the series with these label values. It is created on first use."""
        return self._series.get(values) or self._series.setdefault(values, Buckets())

    def collect(self) -> Iterator[Metric]:
        family = HistogramMetricFamily(self._name, self._text, labels=self._labels)
        bounds = [*map(str, BOUNDS_S), "+Inf"]
        for values, series in list(self._series.items()):
            family.add_metric(values, list(zip(bounds, accumulate(series.counts), strict=True)), series.sum_s)
        yield family


# ── metrics of the node ───────────────────────────────────────────────────────────────────────────────────────────────


class Metrics:
    """One node's counters, in a separate registry, so that two nodes in one process do not share them."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self.request_seconds = Durations(
            "kvstore_request_seconds", "Time from a call's arrival to its answer.", self.registry, ["operation"]
        )
        self.errors = self._counter("kvstore_errors", "Calls that failed, by error.", ["operation", "code"])
        self.frames_dropped = self._counter(
            "kvstore_peer_frames_dropped", "Frames dropped: no connection or a full queue."
        )
        self.frames_malformed = self._counter("kvstore_peer_frames_malformed", "Frames that failed their checksum.")
        self.frame_bytes_sent = Count("kvstore_peer_bytes_sent", "Bytes of frames sent to peers.", self.registry)
        self.ring_changes = self._counter("kvstore_ring_changes", "Changes of the ring or of a leader.")
        self.steps = Count("kvstore_steps", "Steps of the node.", self.registry)
        self.sessions = self._counter("kvstore_sessions", "Client sessions opened.")
        self.framed_sessions = self._counter("kvstore_framed_sessions", "Sessions that moved to the framed endpoint.")
        self.journal_bytes = Gauge(
            "kvstore_journal_bytes", "Rows in the journal that the data file does not have yet.", registry=self.registry
        )
        self.unread_bytes = Gauge(
            "kvstore_reply_bytes_unread", "Replies that wait for their clients.", registry=self.registry
        )
        self.commit_seconds = Durations(
            "kvstore_disk_commit_seconds", "Duration of a commit that requests wait for, fsync included.", self.registry
        ).labels()
        self.rows_seconds = Durations(
            "kvstore_disk_flush_seconds",
            "One commit of applied values to the data file, fsync included.",
            self.registry,
        ).labels()

    def _counter(self, name: str, text: str, labels: list[str] | None = None) -> Counter:
        return Counter(name, text, labels or [], registry=self.registry)

    def export_node(self, node: "Node", now: Callable[[], Instant]) -> None:
        """Export the node's state at each scrape."""
        self.registry.register(NodeCollector(node, now))

    def text(self) -> bytes:
        return generate_latest(self.registry)


class NodeCollector(Collector):
    """Reads values from the node at each scrape. They are not maintained in between."""

    def __init__(self, node: "Node", now: Callable[[], Instant]) -> None:
        self._node, self._now = node, now

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        node = self._node
        operations = CounterMetricFamily("kvstore_operations", "Single operations served here.", labels=["operation"])
        for operation, count in node.operations.items():
            operations.add_metric([operation], count)
        yield operations
        yield _gauge("kvstore_requests_open", "Open requests.", node.open_requests.requests_open)
        yield _gauge("kvstore_requests_open_max", "Limit of open requests.", node.config.limits.queue_requests_max)
        yield _gauge("kvstore_request_bytes_open", "Bytes of open requests.", node.open_requests.bytes_open)
        yield _gauge("kvstore_request_bytes_open_max", "Limit of their bytes.", node.config.limits.queue_bytes_max)
        yield _gauge("kvstore_watchers", "Feed requests that wait for changes.", len(node.feeds))
        yield CounterMetricFamily("kvstore_events", "Changes sent to watch clients.", value=node.feeds.changes_sent)
        yield _gauge("kvstore_storage_bytes", "Disk used by the data.", node.engine.size_bytes())
        yield _gauge(
            "kvstore_storage_free_bytes", "Free space; at 0 only deletes are accepted.", node.open_requests.free_bytes
        )
        yield _gauge("kvstore_storage_bytes_max", "The configured limit.", node.config.storage.map_bytes_max)
        yield _gauge("kvstore_idle_cores", "Cores that the node could use and that are idle.", node.usage.idle_cores)
        yield _gauge("kvstore_ready", "1 if the node can serve.", int(node.is_ready))
        yield _gauge(
            "kvstore_older_disk_recovering",
            "1 while the node catches up because its disk is an older copy.",
            int(recovers_from_older_disk(node)),
        )
        yield _gauge(
            "kvstore_clock_ahead_ms",
            "How far the wall clock is ahead of most peers.",
            node.open_requests.clock_ahead_ms,
        )
        level = node.level_raise.status
        yield _gauge("kvstore_format_level", "The format level of the cluster.", level.level)
        yield _gauge("kvstore_format_level_newest", "The newest format level that this node reads.", level.newest)
        yield _gauge("kvstore_format_level_held", "1 if the format level is held back here.", int(level.held))
        yield _gauge("kvstore_disk_batches_open", "Batches that are not yet durable.", node.batches_open)
        yield from self._peers()
        yield from self._hints()
        scrub = node.scrubber.status
        yield _gauge("kvstore_scrub_running", "1 while a scrub is running.", int(scrub.running))
        scrubbed = CounterMetricFamily("kvstore_scrub_rows", "Rows read by scrubs, by result.", labels=["result"])
        scrubbed.add_metric(["sound"], scrub.rows - scrub.damaged)
        scrubbed.add_metric(["damaged"], scrub.damaged)
        yield scrubbed
        yield from conflict_metrics(conflicts_status(node))
        yield from transaction_metrics(transactions_status(node))
        yield from self._groups()
        yield from group_metrics(node.groups)
        yield from leaderless_metrics(node.groups.leaderless_partitions())
        yield from hedging_metrics(node.groups.hedging.counts)
        yield from multileader_metrics(node.groups.multileader_partitions())
        yield from self._merges()

    def _peers(self) -> Iterator[Metric]:
        node = self._node
        peers = GaugeMetricFamily("kvstore_peer_up", "1 if heartbeats of the peer arrive.", labels=["peer"])
        for name, peer in node.liveness.peers.items():
            peers.add_metric([name], int(peer.up))
        yield peers
        suspicion = GaugeMetricFamily("kvstore_peer_suspicion", "Level (phi) that it has failed.", labels=["peer"])
        now = self._now().monotonic
        for name in node.liveness.peers:
            suspicion.add_metric([name], node.liveness.suspicion(name, now))
        yield suspicion
        delays = GaugeMetricFamily(
            "kvstore_peer_patience_seconds", "Delay before a read is also sent to another replica.", labels=["peer"]
        )
        for name in node.liveness.peers:
            delays.add_metric([name], node.groups.hedging.delay_ms(name, now) / 1_000)
        yield delays
        refused = GaugeMetricFamily(
            "kvstore_peer_refused", "1 if the peer's configuration does not match.", labels=["peer"]
        )
        for name in node.liveness.peers:
            refused.add_metric([name], int(name in node.refused_peers))
        yield refused

    def _merges(self) -> Iterator[Metric]:
        merges = CounterMetricFamily("kvstore_merges", "Keys whose siblings were merged.", labels=["function"])
        failures = CounterMetricFamily(
            "kvstore_merge_failures",
            "Keys whose siblings were kept because the merge function failed.",
            labels=["function"],
        )
        for each in self._node.functions:
            merges.add_metric([str(each.function)], each.merges)
            failures.add_metric([str(each.function)], each.failures)
        yield from (merges, failures)

    def _hints(self) -> Iterator[Metric]:
        status = hints_status(self._node)
        hints = GaugeMetricFamily("kvstore_hints", "Hints for an unreachable node.", labels=["target", "where"])
        for where, counts in (("memory", status.waiting), ("guest", status.kept)):
            for target, count in counts.items():
                hints.add_metric([target, where], count)
        yield hints
        yield CounterMetricFamily("kvstore_hints_returned", "Hints delivered to their nodes.", value=status.returned)
        yield CounterMetricFamily(
            "kvstore_hints_dropped", "Hints dropped because the store was full.", value=status.dropped
        )
        yield CounterMetricFamily("kvstore_hints_refused", "Records refused as hints.", value=status.refused)

    def _groups(self) -> Iterator[Metric]:
        labels = ["group"]
        term = GaugeMetricFamily("kvstore_raft_term", "The replica's term.", labels=labels)
        leader = GaugeMetricFamily("kvstore_raft_is_leader", "1 if it leads.", labels=labels)
        changes = CounterMetricFamily("kvstore_raft_leader_changes", "Changes of role or leader seen.", labels=labels)
        commit_lag = GaugeMetricFamily("kvstore_raft_commit_lag", "Entries not committed yet.", labels=labels)
        apply_lag = GaugeMetricFamily("kvstore_raft_apply_lag", "Entries committed, not applied.", labels=labels)
        log_lag = GaugeMetricFamily(
            "kvstore_raft_log_lag", "Entries of a leader that are not on a follower's disk.", labels=["group", "peer"]
        )
        flush_lag = GaugeMetricFamily("kvstore_flush_lag", "Entries applied, not flushed.", labels=labels)
        expired = CounterMetricFamily("kvstore_expired_rows", "Expired values removed from the disk.", labels=labels)
        for host in self._node.groups.raft_groups():
            name = [str(host.group)]
            state = host.state
            applied = state.applied.index if state is not None else 0
            term.add_metric(name, host.raft.term)
            leader.add_metric(name, int(host.raft.is_leader))
            changes.add_metric(name, host.leader_changes)
            for follower in host.raft.followers():
                log_lag.add_metric([*name, follower.peer], host.raft.last.index - follower.match)
            commit_lag.add_metric(name, host.raft.last.index - host.raft.commit)
            apply_lag.add_metric(name, host.raft.commit - applied)
            flush_lag.add_metric(name, applied - (state.flushed.index if state is not None else 0))
            expired.add_metric(name, state.expired_rows if isinstance(state, PartitionState | SharedState) else 0)
        yield from (term, leader, changes, log_lag, commit_lag, apply_lag, flush_lag, expired)


def _gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, text, value=value)
