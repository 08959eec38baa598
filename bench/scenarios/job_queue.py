"""`bench queue`: jobs a second with one worker and with several, and the cost of a job in a long queue.

Each worker is a task with a client of its own, and finishes its jobs at once. Finished jobs are made in bulk, by
deleting waiting ones: what remains of a job is deleted keys, two for each, which a scan for the first job must pass.
"""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import astuple, dataclass
from pathlib import Path
from time import perf_counter, process_time

import click

from bench.harness.processes import cpu_seconds
from bench.load import folder_option, output_option, print_figures
from bench.stores.kvstore_cluster import DIRECTLY, METRICS_TIMEOUT_S, KvstoreCluster
from kvstore.client.api.client import AsyncClient
from kvstore.layers.queues.queue import AsyncQueue

QUEUE = "jobs"
VALUE = bytes(100)
BULK_JOBS = 5_000
FLUSH_POLL_S = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueResult:
    """The result of one number of workers on one queue."""

    waiting: int
    finished: int
    workers: int
    jobs_per_s: int
    node_cpu_us: int
    """CPU time of all nodes for one job."""
    client_cpu_us: int


async def _fill(queue: AsyncQueue[bytes], count: int) -> None:
    for first in range(0, count, BULK_JOBS):
        await queue.put_many([VALUE] * min(BULK_JOBS, count - first))


async def _work(queue: AsyncQueue[bytes], until: float) -> int:
    """Finish at least one job if there is one, and return their number."""
    count = 0
    while (not count or perf_counter() < until) and (job := await queue.take(timeout=0)):
        await job.finish()
        count += 1
    return count


async def _prepare(url: str, waiting: int, finished: int) -> None:
    async with AsyncClient(url, timeout=60) as client:
        await _fill(client.queue(QUEUE), 2 * finished)
        await client.delete_range(f"{QUEUE}/")
        await _fill(client.queue(QUEUE), waiting)


def _is_flushed(address: str) -> bool:
    with DIRECTLY.open(f"http://{address}/metrics", timeout=METRICS_TIMEOUT_S) as reply:
        lines = reply.read().decode().splitlines()
    return not any(float(line.split()[-1]) for line in lines if line.startswith("kvstore_flush_lag{"))


async def _wait_for_flushes(cluster: KvstoreCluster) -> None:
    """The flush of the bulk writes takes longer for a long queue, and would count as the cost of its jobs."""
    for node in cluster.running().record.nodes:
        while not await asyncio.to_thread(_is_flushed, node.http):  # noqa: ASYNC110
            await asyncio.sleep(FLUSH_POLL_S)


async def _measure(cluster: KvstoreCluster, waiting: int, finished: int, workers: int, seconds: float) -> QueueResult:
    """Let the workers run, and then replace the jobs that they have taken."""
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(AsyncClient(cluster.running().url)) for _ in range(workers)]
        queues = [client.queue(QUEUE) for client in clients]
        for queue in queues:  # warms up
            await queue.put(VALUE)
            await _work(queue, until=0)
        await _wait_for_flushes(cluster)

        node_cpu_s = cpu_seconds(cluster.pids)
        client_cpu_s = process_time()
        began = perf_counter()
        count = sum(await asyncio.gather(*(_work(queue, began + seconds) for queue in queues)))
        result = QueueResult(
            waiting=waiting,
            finished=finished,
            workers=workers,
            jobs_per_s=round(count / (perf_counter() - began)),
            node_cpu_us=round((cpu_seconds(cluster.pids) - node_cpu_s) / count * 1e6),
            client_cpu_us=round((process_time() - client_cpu_s) / count * 1e6),
        )
        await _fill(queues[0], count)
        return result


def cells_of(result: QueueResult) -> list[str]:
    return [f"{number:,}" for number in astuple(result)]


@click.command("queue")
@click.option("--jobs", type=click.IntRange(10), default=100_000, show_default=True, help="Jobs in the long queue.")
@click.option(
    "--seconds", type=click.FloatRange(0.1), default=5.0, show_default=True, help="Duration of each measurement."
)
@click.option("--nodes", type=click.IntRange(1), default=3, show_default=True)
@folder_option
@output_option
def command(jobs: int, seconds: float, nodes: int, folder: Path | None, output: str) -> None:
    """Measure how many jobs 1 and 8 workers take and finish, with few and many waiting or finished jobs."""
    few = jobs // 10
    figures = []
    for waiting, finished in ((few, 0), (jobs, 0), (few, few), (few, jobs)):
        with KvstoreCluster(nodes, folder) as cluster:
            asyncio.run(_prepare(cluster.running().url, waiting, finished))
            figures += [asyncio.run(_measure(cluster, waiting, finished, workers, seconds)) for workers in (1, 8)]
    head = ["waiting", "finished", "workers", "jobs/s", "node CPU µs", "client CPU µs"]
    print_figures(figures, head, cells_of, folder, output)
