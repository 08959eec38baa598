"""`kvstore chaos feeds`: runs seeds of `run.py`."""

import logging
from functools import partial

import click

from chaos.feeds.run import EPISODE_KINDS, FeedReport, run_feed_seed
from chaos.simulation.command import seeds_of
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.process_pool import map_in_processes
from chaos.workloads.workload import MODES
from kvstore.client.arguments.options import ReplicationMode


def run_guarded(seed: int, mode: ReplicationMode, episodes: tuple[str, ...] = (), trace: bool = False) -> FeedReport:
    """Run one seed; real clocks and randomness raise."""
    logging.getLogger("kvstore.client").setLevel(logging.ERROR)  # warnings about injected faults would hide failures
    with forbid_nondeterminism():
        return run_feed_seed(seed, mode, episodes=episodes, on_line=print if trace else None)


@click.command()
@click.option("--mode", type=click.Choice(MODES), default="leader", show_default=True, help="Replication mode.")
@click.option("--seeds", type=seeds_of, metavar="A-B", default="0-19", show_default=True, help="Seeds to run.")
@click.option(
    "--episode",
    "episodes",
    type=click.Choice(list(EPISODE_KINDS)),
    multiple=True,
    help="Play this episode, in place of the drawn ones; may be repeated.",
)
@click.option("--processes", type=click.IntRange(1), default=1, show_default=True, help="Number of processes.")
@click.option("--trace", is_flag=True, help="Print every event.")
def feeds(mode: ReplicationMode, seeds: list[int], episodes: tuple[str, ...], processes: int, trace: bool) -> None:
    """Pause a consumer group through simulated faults. It must get every event that a replica has, or an error."""
    failed = 0
    for report in map_in_processes(partial(run_guarded, mode=mode, episodes=episodes, trace=trace), seeds, processes):
        failed += bool(report.violations)
        click.echo(report)
    click.echo(f"invalid: {failed} of {len(seeds)} seeds failed" if failed else f"valid: {len(seeds)} seeds")
    raise SystemExit(int(failed > 0))
