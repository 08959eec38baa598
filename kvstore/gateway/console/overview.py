"""The web console's overview of the cluster, from the reports of all nodes. All browsers at a node share one."""

import asyncio
import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate, combinations, groupby
from math import inf
from typing import Any, Final, Literal

import msgspec

from kvstore.client.status.cluster_view import (
    ClusterView,
    NodeView,
    OfflineLeaderView,
    PartitionView,
    Report,
    combine_reports,
)
from kvstore.client.status.request_rates import MetricsSample, Rates, rates
from kvstore.core.errors import KvError
from kvstore.core.recovery_advice import LocalNodes
from kvstore.gateway.console.faults import own_cluster
from kvstore.gateway.console.findings import Finding, Health, findings_of, health_of
from kvstore.node.status.document import Busiest
from kvstore.partitioning.split import SplitProgress
from kvstore.planning.cluster_plan import ClusterPlan, RunningMove
from kvstore.server.access.caller import Caller
from kvstore.server.admin.api import AdminApi
from kvstore.server.monitoring.event_log import ClusterEvent, Leaders, leader_changes, partition_name
from kvstore.server.monitoring.metrics import BOUNDS_S
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import admin_pb2 as pb

FRESH_S: Final = 1.0
FRESH_S_PER_MB: Final = 2.0
"""An overview is used for this long: longer if the reports are large, so that they take a small share of the CPU."""
ANSWER_MS_MAX: Final = 1_500
RATES_GAP_S_MAX: Final = 60.0
TRAFFIC_POINTS_MAX: Final = 150
MAPPED_KEYSPACES_MAX: Final = 8
MAPPED_PARTITIONS_MAX: Final = 64
"""Of each keyspace."""
PICTURED_NODES_MAX: Final = 12
SLICE_PARTITIONS: Final = 500
"""Partitions that are checked before other work of the node continues."""


class Traffic(msgspec.Struct, frozen=True):
    """Operations a second and latencies, between two overviews. A latency is None without calls."""

    at_ms: int
    reads: float
    writes: float
    read_p50_ms: float | None
    read_p99_ms: float | None
    write_p50_ms: float | None
    write_p99_ms: float | None


class NodeRow(msgspec.Struct, frozen=True):
    """A node with its traffic."""

    view: NodeView
    traffic: Traffic | None
    free_bytes: int | None


class Link(msgspec.Struct, frozen=True):
    """The connection of two nodes: down if either reports the other down, and unknown without a report of either."""

    ends: tuple[str, str]
    state: Literal["up", "down", "unknown"]


class MappedKeyspace(msgspec.Struct, frozen=True):
    """Some partitions of a keyspace; those with problems are preferred."""

    name: str
    partitions: list[PartitionView]
    more: int


class Moves(msgspec.Struct, frozen=True):
    """The progress of the cluster's plan."""

    running: tuple[RunningMove, ...]
    waiting: int
    done: int
    bytes_left: int
    seconds_left: float
    waits_for: tuple[str, ...]
    is_paused: bool


class SplitPanel(msgspec.Struct, frozen=True):
    """The split in progress."""

    keyspace: str
    text: str
    copied_share: float
    waits_for: tuple[str, ...]


class ClusterOverview(msgspec.Struct, frozen=True, kw_only=True):
    """What the page shows to users that may monitor the cluster. Its size does not depend on that of the data."""

    at_ms: int
    health: Health
    findings: list[Finding]
    nodes: list[NodeRow]
    links: list[Link]
    """Empty if there are too many nodes for a picture."""
    keyspaces: int
    partitions: int
    map: list[MappedKeyspace]
    offline_leaders: tuple[OfflineLeaderView, ...]
    """The embedded databases that synchronize a keyspace with the cluster."""
    moves: Moves | None
    """None if nothing moves, or the plan cannot be read."""
    split: SplitPanel | None
    backups: Mapping[str, Any] | None
    """The backup schedule, as in a status report."""
    traffic: list[Traffic]
    """Of the whole cluster, the oldest first."""
    events: list[ClusterEvent]
    """As the serving node has logged them, the newest first."""


class OverviewSource:
    """Gathers an overview on request, unless a fresh one exists or is being gathered."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self._task: asyncio.Task[msgspec.Raw] | None = None
        self._fresh_until = 0.0
        self._samples: dict[str, MetricsSample] = {}
        self._traffic: deque[Traffic] = deque(maxlen=TRAFFIC_POINTS_MAX)
        self._distant_leaders: Leaders = {}
        self.busiest = Busiest([], [])
        """Of the last overview. It is kept apart, because only administrators may see it."""

    async def get(self, caller: Caller) -> msgspec.Raw:
        """Return a `ClusterOverview` as JSON. The caller must have the right to monitor the cluster."""
        if self._task is None or (self._task.done() and time.monotonic() >= self._fresh_until):
            self._task = asyncio.create_task(self._gather(AdminApi(self._runtime, caller)))
        return await asyncio.shield(self._task)

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _gather(self, admin: AdminApi) -> msgspec.Raw:
        asked_at = time.monotonic()
        at_ms = time.time_ns() // 1_000_000
        status, moves = await asyncio.gather(
            admin.status(pb.StatusRequest(whole_cluster=True), ANSWER_MS_MAX), self._moves(admin)
        )
        texts = list(status.nodes_json)
        reports = [await asyncio.to_thread(msgspec.json.decode, text) for text in texts]
        view = await asyncio.to_thread(combine_reports, reports, all(report["healthy"] for report in reports))
        findings = findings_of(view, [] if view.healthy else await self._unserved(), await self._local_nodes())
        traffic = self._measure_traffic(reports, asked_at, at_ms)
        self._note_leaders(view)
        self.busiest = Busiest(list(view.busiest_keys), list(view.busiest_clients))
        free = {report["node"]: report.get("storage_free_bytes") for report in reports}
        overview = ClusterOverview(
            at_ms=at_ms,
            health=health_of(findings),
            findings=findings,
            nodes=[NodeRow(node, traffic.get(node.id), free.get(node.id)) for node in view.nodes],
            links=links_of(view, reports),
            keyspaces=view.keyspaces,
            partitions=view.partition_count,
            map=partition_map(view),
            offline_leaders=view.offline_leaders,
            moves=moves,
            split=_split_panel(view.split),
            backups=view.backups,
            traffic=list(self._traffic),
            events=list(reversed(self._runtime.event_log.recent)),
        )
        self._fresh_until = time.monotonic() + max(FRESH_S, FRESH_S_PER_MB * sum(map(len, texts)) / 1e6)
        return msgspec.Raw(msgspec.json.encode(overview))

    def _note_leaders(self, view: ClusterView) -> None:
        """Add new leaders to the events. Of partitions without a replica here, only the reports of others tell."""
        runtime = self._runtime
        runtime.event_log.log_leaderships(runtime.node, runtime.clock.now())

        known = self._distant_leaders
        self._distant_leaders = {
            partition_name(each.group, each.keyspace, each.number): (each.leader, each.term)
            for each in view.data
            if each.leader and runtime.node.me not in (*each.up, *each.down)
        }
        if self._traffic:  # otherwise there was no recent overview, and the changes may be old
            for text in leader_changes(known, self._distant_leaders):
                runtime.event_log.recent.append(ClusterEvent(time.time_ns() // 1_000_000, False, text))

    async def _local_nodes(self) -> LocalNodes | None:
        config = self._runtime.config
        cluster = await own_cluster(config)
        if cluster is None:
            return None
        return LocalNodes(cluster.name, cluster.processes, cluster.cut_off_from(config.node.id), bool(cluster.faults))

    async def _unserved(self) -> list[str]:
        """Return the keyspaces that this node cannot serve. Reports lack partitions whose replicas are all down."""
        node = self._runtime.node
        found = []
        checked = 0
        for keyspace in node.replicas.metadata.keyspaces:
            if not node.readiness.can_serve(keyspace):
                found.append(keyspace.name)
            checked += len(keyspace.partitions)
            if checked >= SLICE_PARTITIONS:
                checked = 0
                await asyncio.sleep(0)
        return found

    async def _moves(self, admin: AdminApi) -> Moves | None:
        metadata = self._runtime.node.replicas.metadata
        if not (metadata.changes or metadata.plan.activity):
            return None
        try:
            reply = await admin.plan(pb.PlanRequest(), ANSWER_MS_MAX)
        except KvError:  # the findings explain why the metadata group does not answer
            return None
        plan = msgspec.json.decode(reply.plan_json, type=ClusterPlan)
        return Moves(
            plan.running, len(plan.moves), plan.moves_done, plan.bytes, plan.seconds, plan.waits_for, plan.is_paused
        )

    def _measure_traffic(self, reports: Iterable[Report], at: float, at_ms: int) -> dict[str, Traffic]:
        """Return the traffic of each node since the last overview, and record that of the cluster."""
        before = {name: sample for name, sample in self._samples.items() if at - sample.at <= RATES_GAP_S_MAX}
        now = {report["node"]: _sample_of(report, at) for report in reports if "operations" in report}
        self._samples = now
        if not before:
            self._traffic.clear()
        names = [name for name in now if name in before and _continues(before[name], now[name])]
        if names:
            total = rates(_sum_of([before[name] for name in names]), _sum_of([now[name] for name in names]))
            self._traffic.append(_traffic_of(total, at_ms))
        return {name: _traffic_of(rates(before[name], now[name]), at_ms) for name in names}


def _split_panel(split: SplitProgress | None) -> SplitPanel | None:
    return None if split is None else SplitPanel(split.name, str(split), split.copied_share, split.waits_for)


def _sample_of(report: Report, at: float) -> MetricsSample:
    durations: Mapping[str, list[int]] = report["call_durations"]
    seconds = {
        kind: dict(zip((*BOUNDS_S, inf), map(float, accumulate(counts)), strict=False))
        for kind, counts in durations.items()
    }
    return MetricsSample(at, operations=report["operations"], seconds=seconds)


def _continues(before: MetricsSample, now: MetricsSample) -> bool:
    """Return False if the node was restarted between the samples: in a sum that would look like a restart of all."""
    durations = (_has_grown(buckets, now.seconds[kind]) for kind, buckets in before.seconds.items())
    return _has_grown(before.operations, now.operations) and all(durations)


def _has_grown(before: Mapping[Any, float], now: Mapping[Any, float]) -> bool:
    return all(now.get(name, 0) >= count for name, count in before.items())


def _sum_of(samples: Sequence[MetricsSample]) -> MetricsSample:
    def added(counts: Sequence[Mapping[Any, float]]) -> dict[Any, float]:
        return {name: sum(each.get(name, 0) for each in counts) for name in counts[0]}

    seconds = {kind: added([sample.seconds[kind] for sample in samples]) for kind in samples[0].seconds}
    return MetricsSample(samples[0].at, operations=added([sample.operations for sample in samples]), seconds=seconds)


def _traffic_of(done: Rates, at_ms: int) -> Traffic:
    figures = (done.p50_ms.get("read"), done.p99_ms.get("read"), done.p50_ms.get("write"), done.p99_ms.get("write"))
    reads, writes = (round(done.operations.get(kind, 0.0), 1) for kind in ("read", "write"))
    return Traffic(at_ms, reads, writes, *(None if ms is None else round(ms, 2) for ms in figures))


def links_of(view: ClusterView, reports: Iterable[Report]) -> list[Link]:
    """Return the links between all members, as their failure detectors see them."""
    members = [node.id for node in view.nodes if node.membership != "dead"]
    if len(members) > PICTURED_NODES_MAX:
        return []

    is_up = {(report["node"], name): peer["up"] for report in reports for name, peer in report.get("peers", {}).items()}
    links = []
    for ends in combinations(members, 2):
        known = [is_up[direction] for direction in (ends, ends[::-1]) if direction in is_up]
        if known:
            links.append(Link(ends, "up" if all(known) else "down"))
        else:
            links.append(Link(ends, "unknown"))
    return links


def partition_map(view: ClusterView) -> list[MappedKeyspace]:
    """Return a bounded number of partitions by keyspace. Those without a leader or with a replica down come first."""

    def urgency(partition: PartitionView) -> int:
        return -2 if partition.needs_leader else -bool(partition.down)

    keyspaces = [list(each) for _, each in groupby(view.data, lambda partition: partition.keyspace)]
    found = []
    for partitions in sorted(keyspaces, key=lambda each: min(map(urgency, each)))[:MAPPED_KEYSPACES_MAX]:
        shown = sorted(sorted(partitions, key=urgency)[:MAPPED_PARTITIONS_MAX], key=lambda each: each.number)
        found.append(MappedKeyspace(partitions[0].keyspace, shown, len(partitions) - len(shown)))
    return found
