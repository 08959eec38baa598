"""`kvstore chaos month`: runs seeds of `run.py`."""

import logging
from functools import partial

import click

from chaos.month.run import ROUNDS_MIN, MonthReport, run_month
from chaos.simulation.command import seeds_of
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.process_pool import map_in_processes


def run_guarded(seed: int, rounds: int, trace: bool = False) -> MonthReport:
    """Run one seed; real clocks and randomness raise."""
    logging.getLogger("kvstore.client").setLevel(logging.ERROR)  # warnings about injected faults would hide failures
    with forbid_nondeterminism():
        return run_month(seed, rounds, print if trace else None)


@click.command()
@click.option("--seeds", type=seeds_of, metavar="A-B", default="0", show_default=True, help="Seeds to run.")
@click.option(
    "--rounds",
    type=click.IntRange(ROUNDS_MIN, 10_000),
    default=120,
    show_default=True,
    help="Rounds of load in a month.",
)
@click.option("--figures", is_flag=True, help="Print every figure, and not only those that keep growing.")
@click.option("--processes", type=click.IntRange(1), default=1, show_default=True, help="Number of processes.")
@click.option("--trace", is_flag=True, help="Print every round and fault.")
def month(seeds: list[int], rounds: int, figures: bool, processes: int, trace: bool) -> None:
    """Run a cluster for a simulated month of light load and faults. Nothing on disk or in memory may keep growing."""
    failed = 0
    for report in map_in_processes(partial(run_guarded, rounds=rounds, trace=trace), seeds, processes):
        failed += bool(report.violations)
        click.echo(report)
        for trend in report.trends if figures else ():
            click.echo(f"    {trend}")
    click.echo(f"invalid: {failed} of {len(seeds)} seeds failed" if failed else f"valid: {len(seeds)} seeds")
    raise SystemExit(int(failed > 0))
