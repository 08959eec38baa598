"""`kvstore chaos live`: runs clients on real nodes under faults, and prints whether every guarantee held.

Exit status: 0 valid, 1 invalid, 2 wrong arguments, 3 unknown: the search took too long, or the run failed. The last
line begins with the verdict.
"""

import sys
import traceback
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Final

import click
lazy from rich.console import Console

from chaos.checkers.verdict import Answer
from chaos.output_path import OutputPath
from chaos.runner.background_load import MIXES, BackgroundLoad
from chaos.runner.cli_options import parse_plan, parse_strengths, show_menu, show_workloads, strength_options
from chaos.runner.live_run import run_live
from chaos.runner.output_files import OutputFiles
from chaos.workloads.registry import NAMES
from chaos.workloads.workload import LEADER, MODES
from kvstore.core.errors import KvError
lazy from chaos.reporting.terminal import print_report

EXIT: Final = {Answer.VALID: 0, Answer.INVALID: 1, Answer.UNKNOWN: 3}
NODES: Final = 5


@click.command()
@click.option("--mode", type=click.Choice(MODES), default=LEADER, show_default=True, help="Replication mode.")
@click.option("--workload", metavar="NAME", default="register", show_default=True, callback=show_workloads,
              help=f"What the clients do: {', '.join(NAMES)}; `list` describes them.")  # fmt: skip
@click.option("--nemesis", "faults", metavar="NAMES", default="kill,partition", show_default=True, callback=show_menu,
              help="Faults to draw from, separated by commas; `list` shows all, `none` injects none.")  # fmt: skip
@strength_options
@click.option(
    "--seconds",
    type=click.FloatRange(1),
    default=30.0,
    show_default=True,
    help="Seconds during which faults are injected.",
)
@click.option("--seed", type=int, help="Seed of all random choices, to repeat a run.")
@click.option("--nodes", type=click.IntRange(1, 9), default=NODES, show_default=True, help="Size of the cluster.")
@click.option("--cluster", metavar="NAME", help="Use a running local cluster instead.")
@click.option("--previous", metavar="REVISION", default="",
              help="Half of the nodes run this revision; a restart changes a node's version.")  # fmt: skip
@click.option("--broken", metavar="RULE", default="",
              help="A safety rule that all nodes violate; see `mutants`.")  # fmt: skip
@click.option("--below-tcp", is_flag=True,
              help="Apply network faults to packets, not messages: connections hang. Needs root.")  # fmt: skip
@click.option("--synchronous", is_flag=True, help="Use threads with a synchronous client each instead of asyncio.")
@click.option(
    "--schedule",
    "schedule_file",
    type=click.Path(dir_okay=False),
    help="Inject the faults of this file instead of drawing them.",
)
@click.option("--save-schedule", type=OutputPath(), help="Path for the schedule of the injected faults.")
@click.option("--save-history", type=OutputPath(), help="Path for the recording: JSON lines.")
@click.option("--rate", type=click.FloatRange(0), default=0.0, help="Background load in requests a second.")
@click.option(
    "--mix",
    type=click.Choice(list(MIXES)),
    default="b",
    show_default=True,
    help="Mix of reads and writes in that load, as in YCSB.",
)
@click.option("--report", type=OutputPath(), help="Path for the report.")
def live(
    mode: str,
    workload: str,
    faults: str,
    seconds: float,
    seed: int | None,
    nodes: int,
    cluster: str | None,
    previous: str,
    broken: str,
    below_tcp: bool,
    synchronous: bool,
    schedule_file: str | None,
    save_schedule: str | None,
    save_history: str | None,
    rate: float,
    mix: str,
    report: str | None,
    **chosen: float | None,
) -> None:
    """Inject faults into real nodes while clients are at work, and check the clients' history."""
    seed = Random().randrange(1 << 16) if seed is None else seed
    load = BackgroundLoad(rate, mix) if rate else None
    faults, strengths = parse_strengths(faults, chosen)
    plan = parse_plan(
        "live",
        mode,
        workload,
        faults,
        seconds,
        seed,
        nodes,
        schedule_file,
        load,
        previous,
        broken,
        below_tcp,
        strengths,
    )
    plan = replace(plan, synchronous=synchronous)
    if cluster and broken:
        raise click.UsageError("--broken: the nodes of a running cluster cannot be changed; leave out --cluster")
    if cluster and below_tcp:
        raise click.UsageError("--below-tcp: the network of a running cluster cannot be changed; leave out --cluster")
    files = OutputFiles(report, save_history, save_schedule)
    console = Console()
    click.echo(plan.command_line)
    try:
        recording, result = run_live(plan, files.history, console, cluster or "")
    except KvError as error:
        click.echo(f"{error}\nunknown: the run failed: {type(error).__name__} in {_place_of(error)}")
        sys.exit(EXIT[Answer.UNKNOWN])
    files.save(recording, result)
    print_report(recording, console)
    sys.exit(EXIT[recording.answer])


def _place_of(error: BaseException) -> str:
    """Return the innermost line of the harness that an error has passed."""
    harness = Path(__file__).parents[1]
    frame = [each for each in traceback.extract_tb(error.__traceback__) if harness in Path(each.filename).parents][-1]
    return f"{Path(frame.filename).relative_to(harness.parent)}:{frame.lineno}"
