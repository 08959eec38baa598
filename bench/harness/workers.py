"""Measures a store with the synchronous workers of `kvstore bench`, and adds the CPU time of its servers."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from bench.harness.store import MeasuredStore
from bench.harness.workload import BATCH_PUTS, VALUE_BYTES, CpuSample, LoadResult, key_of
from bench.stores.worker_clients import CLIENTS, open_grpc, open_kvstore
from kvstore.benchmark.distributions import latest, uniform
from kvstore.benchmark.pool import WorkerPool
from kvstore.benchmark.worker import OpenClient, StoreClient
from kvstore.benchmark.workloads import Operation, Workload

GRPC: Final = "gRPC"
"""The name of a kvstore cluster that workers call through generated stubs."""
GRPC_ALONE: Final = "gRPC alone"
"""The name of one that they call through our client, with `transport="grpc"`."""
WORKER_OPS: Final = {
    "put": Workload({Operation.UPDATE: 1.0}, uniform, key_of, VALUE_BYTES),
    "get": Workload({Operation.READ: 1.0}, uniform, key_of, VALUE_BYTES),
    "mixed": Workload({Operation.READ: 0.5, Operation.UPDATE: 0.5}, uniform, key_of, VALUE_BYTES),
}


def connect_workers(pool: WorkerPool, store: MeasuredStore) -> None:
    pool.connect(_client_of(store, pool.size))


def _client_of(store: MeasuredStore, workers: int) -> OpenClient:
    if store.name == GRPC_ALONE:
        return partial(open_kvstore, store.endpoints, workers, transport="grpc")
    open_client = open_grpc if store.name == GRPC else CLIENTS[store.generator]
    return partial(open_client, store.endpoints, workers)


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


def measure_batches(
    pool: WorkerPool, store: MeasuredStore, *, records: int, warmup_s: float, seconds: float
) -> LoadResult:
    """Measure workers that write `BATCH_PUTS` random keys in each call. The result counts keys."""
    pool.connect(partial(_open_batching, _client_of(store, pool.size), records))
    result = measure_workers(pool, store, WORKER_OPS["put"], records=records, warmup_s=warmup_s, seconds=seconds)
    connect_workers(pool, store)
    return replace(result, ops=result.calls * BATCH_PUTS)


class _BatchingClient:
    """Sends a batch in place of each put."""

    def __init__(self, client: StoreClient, records: int) -> None:
        self.get = client.get
        self.scan = client.scan
        self.put_many = client.put_many
        self._numbers = range(records)
        self._random = Random()

    def put(self, _key: bytes, value: bytes) -> None:
        numbers = self._random.sample(self._numbers, BATCH_PUTS)
        self.put_many(dict.fromkeys(map(key_of, numbers), value))


@contextmanager
def _open_batching(open_client: OpenClient, records: int) -> Iterator[StoreClient]:
    with open_client() as client:
        yield _BatchingClient(client, records)
