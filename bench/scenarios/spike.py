"""`bench spike`: a sudden load above the capacity between two quiet periods: the goodput, and the time to recover."""

import time
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from statistics import fmean

import click
import uvloop

from bench.harness.stages import (
    HEAD,
    OUTSTANDING_MAX,
    Stage,
    cells_of,
    objective_option,
    open_calls,
    run_stages,
)
from bench.harness.workload import BATCH_PUTS, FailureCounter
from bench.load import (
    exit_on_failure,
    exit_with_verdict,
    folder_option,
    mode_option,
    nodes_option,
    output_option,
    print_figures,
)
from bench.stores.kvstore_cluster import KvstoreCluster, steady_settings
from bench.stores.kvstore_load import Call, drive_open
from kvstore.client.arguments.options import TIMEOUT_DEFAULT_S

BEFORE, DURING, AFTER = 3, 8, 9
"""The lines before, during and after the spike."""
JUDGED = DURING // 2
"""The last lines of the spike, which give the goodput. Before them the queues only grow, and no call has to fail."""
RECOVERED_MIN = 3
"""The last lines, which must meet the objective."""
PEAK_FACTOR = 2
QUIET_KEYS_PER_S = 1_000
GOODPUT_MIN = 0.5
"""The share of the capacity that must be served in the judged lines."""
IN_PROGRESS_MAX = 1_000_000
"""The timeout ends calls long before there are so many."""


async def highest_rate(calls: Iterator[Call], seconds: float, outstanding: int) -> float:
    """Return the calls per second while the next one is always due."""
    started, made, tally = time.perf_counter(), 0, FailureCounter()

    def schedule() -> Iterator[tuple[int, FailureCounter]]:
        nonlocal made
        while time.perf_counter() < started + seconds:
            made += 1
            yield 0, tally

    await drive_open(calls, schedule(), outstanding)
    return (made - tally.errors) / (time.perf_counter() - started)


async def capacity_of(calls: Iterator[Call], seconds: float, outstanding: int) -> float:
    """Return the highest rate after a warm-up. Until its first flushes, a leader accepts about twice as many writes."""
    await highest_rate(calls, seconds, outstanding)
    return max(1.0, await highest_rate(calls, seconds, outstanding))


def verdict_of(stages: Sequence[Stage], capacity: float, seconds: float, p99_ms_max: float) -> tuple[bool, str]:
    """Return whether the goodput held and the latency came back to the objective, and a line that says so."""
    peak = stages[BEFORE : BEFORE + DURING][-JUDGED:]
    goodput = fmean(stage.served_per_s / min(capacity, stage.offered_per_s) for stage in peak)
    served = f"goodput was {goodput:.0%} at a capacity of {capacity:,.0f} calls/s"
    if goodput < GOODPUT_MIN:
        return False, f"failed: {served}"

    after = stages[BEFORE + DURING :]
    recovered = len(list(takewhile(lambda stage: stage.meets(p99_ms_max), reversed(after))))
    if recovered < RECOVERED_MIN:
        return (
            False,
            f"failed: an error or a p99 above {p99_ms_max:g} ms in one of the last {RECOVERED_MIN} lines",
        )
    return True, (
        f"passed: {served}. p99 rose to {max(stage.p99_ms for stage in stages):,.0f} ms, and stayed within "
        f"{p99_ms_max:g} ms from {(len(after) - recovered) * seconds:g} s after the spike"
    )


@click.command("spike")
@click.option("--op", type=click.Choice(("batch", "put", "get", "mixed")), default="batch", show_default=True)
@click.option("--rate", type=click.FloatRange(10, 1e6), help="The quiet rate; default: 1,000 keys a second.")
@click.option("--peak", type=click.FloatRange(10, 1e6), help="The rate of the spike; default: twice the capacity.")
@click.option("--seconds", type=click.FloatRange(0.1), default=2.0, show_default=True, help="Duration of each line.")
@click.option("--clients", type=click.IntRange(1, 200), default=1, show_default=True, help="They share one process.")
@click.option(
    "--timeout", type=click.FloatRange(0.1), default=TIMEOUT_DEFAULT_S, show_default=True, help="Seconds for a call."
)
@objective_option
@mode_option
@nodes_option
@folder_option
@output_option
def command(
    op: str,
    rate: float | None,
    peak: float | None,
    seconds: float,
    clients: int,
    timeout: float,
    p99_ms_max: float,
    mode: str,
    nodes: int,
    folder: Path | None,
    output: str,
) -> None:
    """Offer few calls per second for 3 lines, too many for 8, and few again for 9.

    The capacity is measured first, in a closed loop: 4 lines long, after a warm-up of the same length. Only calls that
    expire can show a collapse, so keep the timeout below 4 lines. Exit status 1 if under half of the capacity is served
    in the second half of the spike, a node ends, or one of the last 3 lines has an error or misses the objective.
    """
    keys = BATCH_PUTS if op == "batch" else 1
    quiet = rate or QUIET_KEYS_PER_S / keys
    if peak is not None and peak <= quiet:
        raise click.BadParameter("--peak must be above --rate")

    async def run(cluster: KvstoreCluster) -> tuple[float, list[Stage]]:
        async with open_calls(cluster, op, timeout, clients) as calls:
            capacity = await capacity_of(calls, JUDGED * seconds, OUTSTANDING_MAX // keys)
            rates = [quiet] * BEFORE + [peak or PEAK_FACTOR * capacity] * DURING + [quiet] * AFTER
            return capacity, await run_stages(calls, rates, seconds, IN_PROGRESS_MAX)

    with exit_on_failure("spike"), KvstoreCluster(nodes, folder, settings=steady_settings(mode)) as cluster:
        capacity, stages = uvloop.run(run(cluster))
    print_figures(stages, HEAD, cells_of, folder, output)
    exit_with_verdict(*verdict_of(stages, capacity, seconds, p99_ms_max), output)
