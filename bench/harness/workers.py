"""The load of a web application: worker processes, each with a synchronous client and one call at a time."""

import multiprocessing
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from multiprocessing.connection import Connection
from typing import Any, Final, NamedTuple

from bench.harness.histogram import Latencies
from bench.harness.store import BenchError
from bench.harness.workload import CpuSample, LoadPlan, LoadResult, Operation, OperationSource, as_loaded
from bench.stores.worker_clients import CLIENTS, SyncClient

WORKER_OPS: Final = ("put", "get", "mixed")
ANSWER_S_MAX: Final = 120.0


class WorkerResult(NamedTuple):
    """What one worker did in the measured window."""

    latencies_us: list[int]
    cpu_seconds: float


def run_workers(generator: str, plan: LoadPlan) -> LoadResult:
    """Measure `plan.outstanding` workers on a store whose keys are loaded. Raises BenchError if any call fails."""
    context = multiprocessing.get_context("spawn")
    processes = []
    pipes = []
    try:
        for number in range(plan.outstanding):
            ours, theirs = context.Pipe()
            own_plan = replace(plan, seed=plan.seed + number)
            process = context.Process(target=_work, args=(CLIENTS[generator], own_plan, theirs), daemon=True)
            process.start()
            theirs.close()
            processes.append(process)
            pipes.append(ours)
        return _measure(plan, pipes)
    finally:
        for process in processes:
            process.kill()
            process.join()


def _measure(plan: LoadPlan, pipes: list[Connection]) -> LoadResult:
    for pipe in pipes:
        _receive(pipe)
    opens_at = time.monotonic() + plan.warmup_s
    for pipe in pipes:
        pipe.send(opens_at)
    time.sleep(max(0.0, opens_at - time.monotonic()))
    opened = CpuSample.taken(plan.node_pids)
    time.sleep(plan.seconds)
    spent = CpuSample.taken(plan.node_pids).since(opened)
    results: list[WorkerResult] = [_receive(pipe) for pipe in pipes]
    spent = replace(spent, own_cpu_s=sum(result.cpu_seconds for result in results))
    latencies = Latencies(latency for result in results for latency in result.latencies_us)
    return LoadResult(
        ops=len(latencies),
        calls=len(latencies),
        errors=0,
        seconds=plan.seconds,
        p50_us=latencies.percentile(0.5),
        p99_us=latencies.percentile(0.99),
        p999_us=latencies.percentile(0.999),
        cpu_seconds=spent.own_cpu_s,
        node_cpu_seconds=spent.nodes_cpu_s,
        other_cpu_share=spent.other_share(),
    )


def _receive(pipe: Connection) -> Any:
    if not pipe.poll(ANSWER_S_MAX):
        raise BenchError(f"a worker did not answer within {ANSWER_S_MAX:.0f} s")
    try:
        return pipe.recv()
    except EOFError:
        raise BenchError("a worker failed; its error is printed above") from None


def _work(connect: Callable[[LoadPlan], SyncClient], plan: LoadPlan, parent: Connection) -> None:
    """Connect, wait for the other workers, warm up, and report the window."""
    client = connect(plan)
    source = OperationSource(plan.op, plan.key_count, plan.seed)
    client.get(source.key())
    parent.send("connected")
    opens_at = parent.recv()
    operations = source.operations()
    _call_until(opens_at, client, operations)
    parent.send(_call_until(opens_at + plan.seconds, client, operations))


def _call_until(end: float, client: SyncClient, operations: Iterator[Operation]) -> WorkerResult:
    latencies_us = []
    cpu_before = time.process_time()
    while (began := time.monotonic()) < end:
        key, value = next(operations)
        if value is None:
            as_loaded(key, client.get(key))
        else:
            client.put(key, value)
        latencies_us.append(round((time.monotonic() - began) * 1e6))
    return WorkerResult(latencies_us, time.process_time() - cpu_before)
