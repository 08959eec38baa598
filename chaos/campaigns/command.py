"""`kvstore chaos campaign --minutes N`: simulator seeds on all cores, with live runs between them.

Exit status: 0 if every guarantee held, 1 if one was violated, 3 if a run had no verdict. The last line begins with
`valid`, `invalid` or `unknown`. Ctrl-C ends it early, with the same summary.
"""

import os
import sys
from pathlib import Path
from time import monotonic

import click

from chaos.campaigns.campaign import LIVE_SECONDS, Campaign, CampaignPlan
from chaos.campaigns.totals import HOUR, CampaignTotals, default_file, read_totals
from chaos.reporting.progress import ProgressDisplay
from kvstore.core.errors import ConfigError


class CampaignProgress(ProgressDisplay):
    """The status line of a campaign."""

    def __init__(self, seconds: float) -> None:
        super().__init__(seconds)
        self.figures = CampaignTotals()
        self._since = monotonic()
        self._duration_s = seconds

    def line(self) -> str:
        figures = self.figures
        minutes = (monotonic() - self._since) / 60
        return " · ".join((
            f"{minutes:.0f}/{self._duration_s / 60:.0f} min",
            f"{sum(figures.seeds.values()):,} seeds, {figures.virtual_seconds / HOUR:.1f} virtual hours",
            f"{sum(figures.live_runs.values())} live runs",
            f"{len(figures.bugs)} violations",
        ))  # fmt: skip


@click.command()
@click.option("--minutes", type=click.FloatRange(0, min_open=True), default=10, show_default=True, help="Duration.")
@click.option("--processes", type=click.IntRange(1), default=os.cpu_count() or 1, show_default=True,
              help="Number of parallel jobs.")  # fmt: skip
@click.option("--seeds/--no-seeds", default=True, show_default=True, help="Whether to include seeds of the simulator.")
@click.option("--live/--no-live", default=True, show_default=True, help="Whether to include runs on real processes.")
@click.option("--live-seconds", type=click.IntRange(1), default=LIVE_SECONDS, show_default=True,
              help="Seconds during which a live run injects faults.")  # fmt: skip
@click.option("--keep", is_flag=True, help="Add seeds that fail to the corpus.")
@click.option("--figures", "file", type=click.Path(dir_okay=False, path_type=Path),
              help="File of the accumulated totals; default: a file in the state folder.")  # fmt: skip
def campaign(
    minutes: float, processes: int, seeds: bool, live: bool, live_seconds: int, keep: bool, file: Path | None
) -> None:
    """Search for failures for a while: seeds that once failed, then new seeds of all modes, and live runs."""
    if not seeds and not live:
        raise click.UsageError("--no-seeds and --no-live leave nothing to run")
    file = file or default_file()
    try:
        read_totals(file)
    except ConfigError as error:
        raise click.UsageError(str(error)) from error
    plan = CampaignPlan(seconds=60 * minutes, processes=processes, file=file, include_seeds=seeds, include_live=live,
                live_seconds=live_seconds, extend_corpus=keep)  # fmt: skip
    with CampaignProgress(plan.seconds) as progress:
        active = Campaign(plan, progress.print_line)
        progress.figures = active.figures
        try:
            active.run()
        except KeyboardInterrupt:
            progress.print_line("interrupted")
    print_summary(active, read_totals(file), file)
    sys.exit(1 if active.figures.bugs else 3 if active.runs_without_verdict else 0)


def print_summary(active: Campaign, totals: CampaignTotals, file: Path) -> None:
    """Print the summary and the verdict."""
    for line in active.figures.lines():
        click.echo(line)
    click.echo(f"ever ({totals.campaigns} campaigns, {file}):")
    for line in totals.lines():
        click.echo(f"  {line}")
    seeds = sum(active.figures.seeds.values())
    runs = sum(active.figures.live_runs.values())
    runs_so_far = f"{seeds:,} seeds and {runs:,} live runs"
    if active.figures.bugs:
        click.echo(f"invalid: {len(active.figures.bugs)} of {runs_so_far} violated a guarantee")
    elif active.runs_without_verdict:
        click.echo(f"unknown: no violation in {runs_so_far}, but {active.runs_without_verdict} without a verdict")
    else:
        click.echo(f"valid: every guarantee held in {runs_so_far}")
