"""An open-loop load in stages of given rates, for `bench plan`, `spike` and `stress`. This process is the generator."""

import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import cycle, islice
from typing import Any

import click

from bench.harness.arrivals import poisson_times
from bench.harness.workload import BATCH_PUTS, FailureCounter, OperationSource
from bench.stores.kvstore_cluster import KvstoreCluster
from bench.stores.kvstore_load import KEYSPACE, Call, check_read_after_write, drive_open, preload, put_all, put_or_get
from kvstore.benchmark.latencies import Latencies
from kvstore.client import AsyncClient
from kvstore.client.arguments.options import TIMEOUT_DEFAULT_S

KEY_COUNT = 20_000
OUTSTANDING_MAX = 4_096
"""Calls in progress. Further ones wait in the generator as mere times, so that an overload costs it no memory."""
HEAD = ("offered/s", "served/s", "p50 ms", "p99 ms", "errors")

op_option = click.option("--op", type=click.Choice(("put", "get", "mixed")), default="put", show_default=True)
objective_option = click.option(
    "--p99",
    "p99_ms_max",
    type=click.FloatRange(0, min_open=True),
    default=250.0,
    show_default=True,
    help="The objective: milliseconds within which 99% of the calls end.",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage:
    """The result of one rate. Latencies and errors are those of the calls that were due in the stage, however late
    they ended.
    """

    offered_per_s: float
    served_per_s: float
    """Calls that succeeded during the stage, including those that earlier stages left behind."""
    p50_ms: float
    p99_ms: float
    errors: int
    first_error: str = ""

    @property
    def outcome(self) -> str:
        failures = f" and {self.errors:,} errors, the first: {self.first_error}" if self.errors else ""
        return f"a p99 of {self.p99_ms:,.0f} ms{failures}"

    def meets(self, p99_ms_max: float) -> bool:
        """Return whether no call failed and the latency met the objective."""
        return not self.errors and self.p99_ms <= p99_ms_max


def cells_of(stage: Stage) -> list[str]:
    rates = [f"{rate:,.0f}" for rate in (stage.offered_per_s, stage.served_per_s)]
    return [*rates, f"{stage.p50_ms:,.1f}", f"{stage.p99_ms:,.1f}", str(stage.errors)]


class StageTally(FailureCounter):
    """Records the calls that are due in a stage. `served` counts successes by the number of the stage they end in."""

    def __init__(self, start_ns: int, stage_ns: int, served: Counter[int]) -> None:
        super().__init__()
        self.latencies_ns = Latencies()
        self._start_ns, self._stage_ns, self._served = start_ns, stage_ns, served

    def ended(self, latency_ns: int) -> None:
        self.latencies_ns.add(latency_ns)
        self._served[(time.perf_counter_ns() - self._start_ns) // self._stage_ns] += 1


@asynccontextmanager
async def open_calls(
    cluster: KvstoreCluster, op: str, timeout_s: float = TIMEOUT_DEFAULT_S, clients: int = 1
) -> AsyncIterator[Iterator[Call]]:
    """Create and load the keyspace, and provide calls to it without end. The clients take turns.

    Raises LoadFailed or KvError, and StoreFailed if a node has ended meanwhile.
    """
    workload = OperationSource(op, KEY_COUNT, seed=1)
    settings: dict[str, Any] = cluster.settings
    url = "kv://" + ",".join(cluster.endpoints)
    async with AsyncClient(url) as client:
        await client.create_keyspace(KEYSPACE, **settings)
        db = client.keyspace(KEYSPACE)
        await preload(db, workload)
        await check_read_after_write(db, workload)

    async with AsyncExitStack() as opened:
        spaces = []
        for _ in range(clients):
            client = await opened.enter_async_context(AsyncClient(url, timeout=timeout_s))
            spaces.append(client.keyspace(KEYSPACE))
            await spaces[-1].get(workload.key(), timeout=TIMEOUT_DEFAULT_S)  # connects

        turns = cycle(spaces)
        if op == "batch":
            batches = islice(workload.batches(), KEY_COUNT // BATCH_PUTS)  # to draw a batch costs as much as to send it
            yield (put_all(next(turns), batch) for batch in cycle(batches))
        else:
            yield (put_or_get(next(turns), key, value) for key, value in workload.operations())
    _ = cluster.pids  # raises; the other nodes serve all calls, so no error of a call shows a crash


async def run_stages(
    calls: Iterator[Call], rates: Sequence[float], seconds: float, outstanding: int = OUTSTANDING_MAX
) -> list[Stage]:
    """Offer each rate for `seconds`, without a pause between them, and wait for the end of all calls."""
    start_ns, stage_ns, served = time.perf_counter_ns(), int(seconds * 1e9), Counter[int]()
    tallies = [StageTally(start_ns, stage_ns, served) for _ in rates]

    def schedule() -> Iterator[tuple[int, FailureCounter]]:
        for number, (rate, tally) in enumerate(zip(rates, tallies, strict=True)):
            begins_ns = start_ns + number * stage_ns
            for due in poisson_times(rate, begins_ns, seed=number):
                if due >= begins_ns + stage_ns:
                    break
                yield due, tally

    await drive_open(calls, schedule(), outstanding)
    return [
        Stage(
            offered_per_s=round(rate, 1),
            served_per_s=round(served[number] / seconds, 1),
            p50_ms=round(tally.latencies_ns.percentile(0.5) / 1e6, 3),
            p99_ms=round(tally.latencies_ns.percentile(0.99) / 1e6, 3),
            errors=tally.errors,
            first_error=tally.first_error,
        )
        for number, (rate, tally) in enumerate(zip(rates, tallies, strict=True))
    ]
