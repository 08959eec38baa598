"""Measures a store with the synchronous workers of `kvstore bench`, and adds the CPU time of its servers."""

from dataclasses import replace
from functools import partial
from typing import Final

from bench.harness.store import MeasuredStore
from bench.harness.workload import VALUE_BYTES, CpuSample, LoadResult, key_of
from bench.stores.worker_clients import CLIENTS
from kvstore.benchmark.distributions import latest, uniform
from kvstore.benchmark.pool import WorkerPool
from kvstore.benchmark.workloads import Operation, Workload

WORKER_OPS: Final = {
    "put": Workload({Operation.UPDATE: 1.0}, uniform, key_of, VALUE_BYTES),
    "get": Workload({Operation.READ: 1.0}, uniform, key_of, VALUE_BYTES),
    "mixed": Workload({Operation.READ: 0.5, Operation.UPDATE: 0.5}, uniform, key_of, VALUE_BYTES),
}


def connect_workers(pool: WorkerPool, store: MeasuredStore) -> None:
    pool.connect(partial(CLIENTS[store.generator], store.endpoints, pool.size))


def measure_workers(
    pool: WorkerPool, store: MeasuredStore, workload: Workload, *, records: int, warmup_s: float, seconds: float
) -> LoadResult:
    """Measure connected workers. A missing record is an error, unless it may be too new for a replica."""
    pids = store.pids
    pool.run(workload, records, warmup_s)
    opened = CpuSample.taken(pids)
    tally = pool.run(workload, pool.records, seconds)
    spent = replace(CpuSample.taken(pids).since(opened), own_cpu_s=tally.cpu_seconds)
    latencies = tally.all_latencies_us()
    may_lag = workload.distribution is latest and store.settings.get("mode") == "multileader"
    missing = 0 if may_lag else tally.not_found
    return LoadResult(
        ops=len(latencies),
        calls=len(latencies),
        errors=tally.errors.total() + missing,
        first_error=tally.first_error or ("a record was not found" if missing else ""),
        seconds=spent.at,
        p50_us=latencies.percentile(0.5),
        p99_us=latencies.percentile(0.99),
        p999_us=latencies.percentile(0.999),
        cpu_seconds=spent.own_cpu_s,
        node_cpu_seconds=spent.nodes_cpu_s,
        other_cpu_share=spent.other_share(),
    )
