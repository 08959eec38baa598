"""`bench spike`: a sudden load above the capacity between two quiet periods, and the time to recover from it."""

import time
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path

import click
import uvloop

from bench.harness.stages import (
    HEAD,
    OUTSTANDING_MAX,
    Stage,
    cells_of,
    objective_option,
    op_option,
    open_calls,
    run_stages,
)
from bench.harness.workload import FailureCounter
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

BEFORE, DURING, AFTER = 3, 3, 14
"""The lines before, during and after the spike."""
RECOVERED_MIN = 3
"""The last lines, which must meet the objective."""
PEAK_FACTOR = 2


async def highest_rate(calls: Iterator[Call], seconds: float) -> float:
    """Return the calls per second while the next one is always due."""
    started, made, tally = time.perf_counter(), 0, FailureCounter()

    def schedule() -> Iterator[tuple[int, FailureCounter]]:
        nonlocal made
        while time.perf_counter() < started + seconds:
            made += 1
            yield 0, tally

    await drive_open(calls, schedule(), OUTSTANDING_MAX)
    return made / (time.perf_counter() - started)


def verdict_of(stages: Sequence[Stage], seconds: float, p99_ms_max: float) -> tuple[bool, str]:
    """Return whether no call failed and the latency came back to the objective, and a line that says so."""
    if failed := [stage for stage in stages if stage.errors]:
        errors = sum(stage.errors for stage in failed)
        return False, f"failed: {errors:,} calls ended with an error, the first: {failed[0].first_error}"
    after = stages[BEFORE + DURING :]
    recovered = len(list(takewhile(lambda stage: stage.meets(p99_ms_max), reversed(after))))
    if recovered < RECOVERED_MIN:
        return False, f"failed: p99 is above {p99_ms_max:g} ms in one of the last {RECOVERED_MIN} lines"
    return True, (
        f"passed: no call failed. p99 rose to {max(stage.p99_ms for stage in stages):,.0f} ms, and stayed within "
        f"{p99_ms_max:g} ms from {(len(after) - recovered) * seconds:g} s after the spike"
    )


@click.command("spike")
@op_option
@click.option("--rate", type=click.FloatRange(10, 1e6), default=1_000, show_default=True, help="The quiet rate.")
@click.option("--peak", type=click.FloatRange(10, 1e6), help="The rate of the spike; default: twice the capacity.")
@click.option("--seconds", type=click.FloatRange(0.1), default=1.0, show_default=True, help="Duration of each line.")
@objective_option
@mode_option
@nodes_option
@folder_option
@output_option
def command(
    op: str,
    rate: float,
    peak: float | None,
    seconds: float,
    p99_ms_max: float,
    mode: str,
    nodes: int,
    folder: Path | None,
    output: str,
) -> None:
    """Offer few calls per second for 3 lines, too many for 3, and few again for 14.

    Exit status 1 if a call fails, a node ends, or one of the last 3 lines misses the objective.
    """
    if peak is not None and peak <= rate:
        raise click.BadParameter("--peak must be above --rate")

    async def run(cluster: KvstoreCluster) -> list[Stage]:
        async with open_calls(cluster, op) as calls:
            high = peak or PEAK_FACTOR * await highest_rate(calls, DURING * seconds)
            return await run_stages(calls, [rate] * BEFORE + [high] * DURING + [rate] * AFTER, seconds)

    with exit_on_failure("spike"), KvstoreCluster(nodes, folder, settings=steady_settings(mode)) as cluster:
        stages = uvloop.run(run(cluster))
    print_figures(stages, HEAD, cells_of, folder, output)
    exit_with_verdict(*verdict_of(stages, seconds, p99_ms_max), output)
