"""`bench stress`: raise the load until latency misses its objective, and test that the cluster then recovers."""

from collections.abc import Iterator, Sequence
from pathlib import Path

import click
import uvloop

from bench.harness.report import print_progress_line
from bench.harness.stages import HEAD, Stage, cells_of, objective_option, op_option, open_calls, run_stages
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
from bench.stores.kvstore_load import Call

FACTOR = 1.5


async def stress(calls: Iterator[Call], rate: float, seconds: float, p99_ms_max: float) -> list[Stage]:
    """Return rising stages up to the first that misses the objective, and then one more at the first rate."""
    stages: list[Stage] = []
    while not stages or stages[-1].meets(p99_ms_max):
        stages += await run_stages(calls, [rate * FACTOR ** len(stages)], seconds)
        print_progress_line(HEAD, cells_of(stages[-1]))
    return stages + await run_stages(calls, [rate], seconds)


def verdict_of(stages: Sequence[Stage], p99_ms_max: float) -> tuple[bool, str]:
    """Return whether the first rate met the objective before and after the overload, and a line that says so."""
    *held, broken, after = stages
    if not held:
        return False, f"failed: the first rate misses the objective, with {broken.outcome}. Lower --rate"
    limit = (
        f"The objective of {p99_ms_max:g} ms held up to {held[-1].offered_per_s:,.0f} calls/s. At "
        f"{broken.offered_per_s:,.0f} the cluster served {broken.served_per_s:,.0f}, with {broken.outcome}"
    )
    if after.meets(p99_ms_max):
        return True, f"passed: recovered after the overload. {limit}"
    return False, f"failed: after the overload the first rate has {after.outcome}. {limit}"


@click.command("stress")
@op_option
@click.option("--rate", type=click.FloatRange(10, 1e6), default=2_000, show_default=True, help="The first rate.")
@click.option("--seconds", type=click.FloatRange(0.1), default=3.0, show_default=True, help="Duration of each rate.")
@objective_option
@mode_option
@nodes_option
@folder_option
@output_option
def command(
    op: str, rate: float, seconds: float, p99_ms_max: float, mode: str, nodes: int, folder: Path | None, output: str
) -> None:
    """Raise the calls per second by half, again and again, until one fails or latency misses the objective.

    Exit status 1 if a node ends, or if the first rate misses the objective before or afterwards.
    """

    async def run(cluster: KvstoreCluster) -> list[Stage]:
        async with open_calls(cluster, op) as calls:
            return await stress(calls, rate, seconds, p99_ms_max)

    with exit_on_failure("stress"), KvstoreCluster(nodes, folder, settings=steady_settings(mode)) as cluster:
        stages = uvloop.run(run(cluster))
    print_figures(stages, HEAD, cells_of, folder, output)
    exit_with_verdict(*verdict_of(stages, p99_ms_max), output)
