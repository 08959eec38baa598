"""Replication between leaders, for `bench load --mode multileader`: each topology, and catching up after a partition.

Bytes are those of all frames between the nodes, of any kind, per write.
"""

import time
from dataclasses import dataclass
from pathlib import Path

from bench.harness.report import Row
from bench.harness.store import StoreFailed
from bench.harness.workload import OperationSource
from bench.load import Measurement, measure
from bench.stores.kvstore_cluster import KvstoreCluster, read_metrics
from bench.stores.kvstore_load import KEYSPACE
from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import status_of
from kvstore.partitioning.keyspaces import TOPOLOGIES

"""Nodes on loopback are not behind the proxy that `http_proxy` names."""
PAUSE_S = 0.02
TIMEOUT_S = 120.0
CATCH_UP_WANTED = 20_000
"""Target, in writes per second."""
COUNTERS = ("kvstore_peer_bytes_sent_total", 'kvstore_operations_total{operation="write"}')


@dataclass(frozen=True, slots=True)
class NodeTraffic:
    """Bytes that one node has sent to others, and client writes that it has accepted; or the increase of both."""

    bytes: float
    writes: float

    def __sub__(self, before: "NodeTraffic") -> "NodeTraffic":
        return NodeTraffic(self.bytes - before.bytes, self.writes - before.writes)


class MeteredCluster(KvstoreCluster):
    """A cluster that measures the traffic between its nodes after the keys are loaded."""

    def settle(self) -> None:
        super().settle()
        self._before = traffic(self.running())

    def __exit__(self, *error: object) -> None:
        if error[0] is None:
            self.spent = [now - then for now, then in zip(traffic(self.running()), self._before, strict=True)]
        super().__exit__(*error)


@dataclass(frozen=True, slots=True, kw_only=True)
class TopologyResult:
    """The result of one topology."""

    row: Row
    wire_bytes_per_op: float
    sent_by_writer: float
    """The part of these bytes sent by the leader that accepted most writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CaughtUp:
    """How many writes a leader missed during a partition, and how long it took to apply them."""

    ops: int
    seconds: float

    def __str__(self) -> str:
        return (
            f"after a partition a leader caught up with {self.ops:,} writes in {self.seconds:.2f} s: "
            f"{self.ops / self.seconds:,.0f} a second, wanted {CATCH_UP_WANTED:,}"
        )


def measure_topologies(
    settings: dict[str, str | int], measurement: Measurement, nodes: int, folder: Path | None
) -> list[TopologyResult]:
    """Measure all topologies in turn; with two leaders they are all the same. Raises BenchError."""
    spreads = []
    for topology in TOPOLOGIES if nodes > 2 else TOPOLOGIES[:1]:
        store = MeteredCluster(
            nodes, folder, name=topology, settings={**settings, "topology": topology}, samples_lag=True
        )
        row = measure(store, measurement)
        writes = max(1, sum(each.writes for each in store.spent))
        writer = max(store.spent, key=lambda each: each.writes)
        sent = sum(each.bytes for each in store.spent)
        spread = TopologyResult(
            row=row, wire_bytes_per_op=round(sent / writes, 1), sent_by_writer=round(writer.bytes / writes, 1)
        )
        spreads.append(spread)
    return spreads


def traffic(cluster: ProcessCluster) -> list[NodeTraffic]:
    """Return the traffic of each node since its start."""
    return [NodeTraffic(*read_metrics(node.http, COUNTERS)) for node in cluster.record.nodes]


def measure_catch_up(ops: int, partitions: int, nodes: int, folder: Path | None) -> CaughtUp:
    """Cut one leader off, write at the others, and reconnect it. Raises BenchError."""
    with KvstoreCluster(nodes, folder, has_fault_injection=True) as store:
        cluster = store.running()
        second = cluster.record.nodes[1]
        with Client(f"{cluster.url}/{KEYSPACE}?zone={second.zone}", timeout=TIMEOUT_S) as db:
            db.create_keyspace(KEYSPACE, mode="multileader", replicas=nodes, partitions=partitions)
            cluster.partition([1])
            for puts in OperationSource("put", ops, seed=1).every_key():
                db.put_many(puts)
        full, began = _lag(cluster), time.perf_counter()
        cluster.heal()
        while (lag := _lag(cluster)) > 0:
            if time.perf_counter() - began > TIMEOUT_S:
                raise StoreFailed(f"after the partition the leader still lacks {lag:,} of {full:,} writes")
            time.sleep(PAUSE_S)
    return CaughtUp(ops=full, seconds=round(time.perf_counter() - began, 3))


def _lag(cluster: ProcessCluster) -> int:
    """Return how many writes the first node lacks, according to the second one."""
    first, second = cluster.record.nodes[:2]
    status = status_of(second.http, TIMEOUT_S)
    if status is None:
        raise StoreFailed(f"{second.id} does not answer")
    return sum(entry["lag"].get(first.id, 0) for entry in status["groups"] if entry["keyspace"] == KEYSPACE)


def topology_table(spreads: list[TopologyResult]) -> tuple[list[str], list[list[str]]]:
    """Return head and cells of the table."""
    head = ["topology", "ops/s", "lag p50 ms", "lag p99 ms", "wire bytes/op", "of these by the writer's leader"]
    cells = [
        [each.row.store, f"{each.row.ops_per_s:,.0f}", f"{each.row.lag_p50_ms:.1f}", f"{each.row.lag_p99_ms:.1f}",
         f"{each.wire_bytes_per_op:,.0f}", f"{each.sent_by_writer:,.0f}"]
        for each in spreads
    ]  # fmt: skip
    return head, cells
