"""`bench celery`: a stock Celery worker on kvstore and on Valkey, with late acknowledgements and without results.

Both stores have three servers, and sync before they answer. Celery does not wait for the replicas of Valkey, so a
failover of Valkey can lose tasks. A task appends its times to a file, so that measuring it sends no request.
"""

import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from statistics import median, quantiles
from typing import Any

import click
from celery import Celery

import kvstore.integrations.celery  # lets Celery know the scheme kv://
from bench.harness.paired import median_interval
from bench.harness.processes import cpu_seconds, last_lines, spawn, stop
from bench.harness.store import StoreFailed
from bench.load import exit_on_failure, folder_option, output_option, print_figures
from bench.stores.kvstore_cluster import KvstoreCluster
from bench.stores.valkey_peer import ValkeyServers

NODES = 3
KEYSPACE = "tasks"
PATIENCE_S = 120.0
POLL_S = 0.02
SINGLE_TASKS_SHARE = 10
"""The latency is measured with a tenth of the tasks, which are sent one at a time."""
HEAD = (
    *("broker", "sent a second", "run a second", "servers' CPU µs"),
    *("single: p50 ms", "p99 ms", "servers' CPU µs", "run ÷ valkey", "interval"),
)

app = Celery(set_as_current=False)
app.conf.task_acks_late = True


def note(path: str, sent_at: float) -> None:
    with open(path, "a", encoding="ascii") as times:
        times.write(f"{sent_at} {time.time()}\n")


app.task(note, name="note", shared=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class CeleryResult:
    """The result of one store."""

    store: str
    sent_per_s: int
    """By one thread, while no worker runs."""
    tasks_per_s: int
    """While the workers work off that backlog."""
    server_cpu_us: int
    """CPU time of all servers to receive and hand out one task of the backlog."""
    p50_ms: float
    """From the call that sends a single task to its start in an idle worker."""
    p99_ms: float
    single_cpu_us: int
    """CPU time of all servers for such a task."""
    ratio: float | None = None
    """The median of the rounds' `tasks_per_s` ÷ that of Valkey."""
    interval: tuple[float, float] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The size of a round, and what runs in it."""

    tasks: int = 2_000
    workers: int = 1
    concurrency: int = 2
    partitions: int = 8
    has_valkey: bool = True


@contextmanager
def _workers(url: str, count: int, concurrency: int, log: Path) -> Iterator[None]:
    command = [sys.executable, "-m", "celery", "-A", __name__, "-b", url, "worker", "-c", str(concurrency)]
    options = ["--without-mingle", "--without-gossip"]
    workers = [spawn([*command, *options, "-n", f"w{number}@bench"], log) for number in range(count)]
    try:
        yield
    finally:
        stop(workers)
        for worker in workers:
            with suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)  # the pool of a worker that had to be killed


def _wait_for_tasks(path: Path, count: int, log: Path) -> list[tuple[float, ...]]:
    """Return when each task was sent and started. Raises StoreFailed."""
    deadline = time.monotonic() + PATIENCE_S
    while (text := path.read_text(encoding="ascii")).count("\n") < count:
        if time.monotonic() > deadline:
            raise StoreFailed(f"the workers have not run {count} tasks within {PATIENCE_S:.0f} s: {last_lines(log)}")
        time.sleep(POLL_S)
    return [tuple(map(float, line.split())) for line in text.splitlines()]


def _measure(store: str, url: str, pids: Sequence[int], plan: Plan) -> CeleryResult:
    tasks = plan.tasks
    with tempfile.TemporaryDirectory(prefix="bench-celery-") as folder, Celery(broker=url) as producer:
        backlog, singles, log = (Path(folder, name) for name in ("backlog", "singles", "log"))
        backlog.touch()
        singles.touch()

        def send(path: Path) -> None:
            producer.send_task("note", (str(path), time.time()))

        send(backlog)  # connects
        cpu_s = cpu_seconds(pids)
        began = time.perf_counter()
        for _ in range(tasks - 1):
            send(backlog)
        sending_s = time.perf_counter() - began
        backlog_cpu_s = cpu_seconds(pids) - cpu_s

        with _workers(url, plan.workers, plan.concurrency, log):
            _wait_for_tasks(backlog, 1, log)
            cpu_s = cpu_seconds(pids)
            starts = [started for _, started in _wait_for_tasks(backlog, tasks, log)]
            backlog_cpu_s += cpu_seconds(pids) - cpu_s

            cpu_s = cpu_seconds(pids)
            for count in range(1, tasks // SINGLE_TASKS_SHARE + 1):
                send(singles)
                times = _wait_for_tasks(singles, count, log)
            singles_cpu_s = cpu_seconds(pids) - cpu_s

    percentiles = quantiles([1000 * (started - sent) for sent, started in times], n=100, method="inclusive")
    return CeleryResult(
        store=store,
        sent_per_s=round((tasks - 1) / sending_s),
        tasks_per_s=round((tasks - 1) / (max(starts) - min(starts))),
        server_cpu_us=round(backlog_cpu_s / tasks * 1e6),
        p50_ms=round(percentiles[49], 1),
        p99_ms=round(percentiles[98], 1),
        single_cpu_us=round(singles_cpu_s / len(times) * 1e6),
    )


def _on_valkey(plan: Plan, folder: Path | None) -> CeleryResult:
    with ValkeyServers(folder) as peer:
        return _measure("valkey", f"redis://{peer.endpoints[0]}", peer.pids, plan)


def _on_kvstore(plan: Plan, folder: Path | None) -> CeleryResult:
    with KvstoreCluster(NODES, folder) as cluster:
        with kvstore.connect(cluster.running().url) as db:
            db.create_keyspace(KEYSPACE, partitions=plan.partitions)
        return _measure("kvstore", f"{cluster.running().url}/{KEYSPACE}", cluster.pids, plan)


def measure_all(plan: Plan, rounds: int, folder: Path | None) -> list[CeleryResult]:
    """Return the median round of each store. A round starts new servers of each, in random order."""
    ours: list[CeleryResult] = []
    theirs: list[CeleryResult] = []
    turns = [(ours, _on_kvstore), (theirs, _on_valkey)] if plan.has_valkey else [(ours, _on_kvstore)]
    for _ in range(rounds):
        for results, measure in random.sample(turns, len(turns)):
            results.append(measure(plan, folder))

    if not theirs:
        return [_median_round(ours)]
    ratios = [own.tasks_per_s / peer.tasks_per_s for own, peer in zip(ours, theirs, strict=True)]
    return [replace(_median_round(ours), ratio=median(ratios), interval=median_interval(ratios)), _median_round(theirs)]


def _median_round(results: Sequence[CeleryResult]) -> CeleryResult:
    return sorted(results, key=lambda result: result.tasks_per_s)[(len(results) - 1) // 2]


def cells_of(result: CeleryResult) -> list[str]:
    store, *numbers, ratio, interval = astuple(result)
    return [
        store,
        *(f"{number:,}" for number in numbers),
        "–" if ratio is None else f"{ratio:.2f}",
        "–" if interval is None else f"{interval[0]:.2f}–{interval[1]:.2f}",
    ]


def as_markdown(results: Sequence[CeleryResult]) -> str:
    head, *rows = (f"| {' | '.join(cells)} |" for cells in (HEAD, *map(cells_of, results)))
    return "\n".join([head, "|---|" + "--:|" * (len(HEAD) - 1), *rows])


@click.command("celery")
@click.option("--tasks", type=click.IntRange(20), default=Plan().tasks, show_default=True, help="Of the backlog.")
@click.option("--workers", type=click.IntRange(1), default=Plan().workers, show_default=True)
@click.option("--concurrency", type=click.IntRange(1), default=Plan().concurrency, help="Processes of each worker.")
@click.option("--partitions", type=click.IntRange(1), default=Plan().partitions, help="Of kvstore's keyspace.")
@click.option("--valkey/--no-valkey", "has_valkey", default=True, help="It needs valkey-server on the PATH.")
@click.option("--rounds", type=click.IntRange(1), default=1, show_default=True)
@folder_option
@output_option
def command(rounds: int, folder: Path | None, output: str, **plan: Any) -> None:
    """Measure how many tasks a second a Celery worker runs, and how long a single task waits."""
    with exit_on_failure("celery"):
        figures = measure_all(Plan(**plan), rounds, folder)
    print_figures(figures, HEAD, cells_of, folder, output)
