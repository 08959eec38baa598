"""`kvstore chaos sim`: runs seeds in the simulator, and prints each failure and the totals of faults and calls.

Exit status: 0 if all checks passed, 1 if one failed, 2 for wrong arguments. The last line begins with `valid` or
`invalid`. Only this module reads the real clock, outside the determinism guard, to measure the speed.
"""

import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import cycle
from pathlib import Path

import click
from click.core import ParameterSource

from chaos.checkers.excuses import excused_text
from chaos.output_path import OutputPath
from chaos.reporting.formatting import counted
from chaos.runner.cli_options import parse_plan, parse_strengths, show_menu, show_workloads, strength_options
from chaos.shrinking.case import read as read_case
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.process_pool import map_in_processes
from chaos.simulation.run import DRAW_FUNCTIONS, Report, config_of, run_seed
from chaos.workloads.registry import names_for
from kvstore.core.errors import ConfigError
lazy from chaos.runner.sim_run import run_all  # it imports the real client

HOUR = 3_600.0
SECONDS_DEFAULT = 20
WORKLOAD_OPTIONS = (
    "--workload", "--nemesis", "--schedule", "--save-schedule", "--previous", "--broken", "--nodes",
    "--loss", "--reorder", "--delay", "--partition",
)  # fmt: skip
"""With any of these the simulator runs a workload of `live`; otherwise each seed draws its own configuration."""
DRAWN_OPTIONS = ("--processes", "--only-moves", "--only-members", "--trace", "--verbose")


def seeds_of(text: str) -> list[int]:
    """Parse seeds: `7`, `0-199` and lists of these: `1,5,10-12`. Raises ValueError.

    >>> seeds_of("1,5,10-12")
    [1, 5, 10, 11, 12]
    """
    seeds: list[int] = []
    for part in text.split(","):
        first, dash, last = part.partition("-")
        seeds += range(int(first), int(last) + 1) if dash else [int(first)]
    return seeds


def run_guarded(seed: int, seconds: int, mode: str) -> Report:
    """Run one seed; real clocks and randomness raise."""
    with forbid_nondeterminism():
        return run_seed(seed, seconds, mode=mode)


def reports(seeds: Iterable[int], seconds: int, processes: int, mode: str) -> Iterator[Report]:
    """Yield the reports of all seeds, in order. Several processes share the seeds."""
    return map_in_processes(partial(run_guarded, seconds=seconds, mode=mode), seeds, processes, chunk=4)


@click.command()
@click.option(
    "--mode", type=click.Choice(list(DRAW_FUNCTIONS)), default="leader", show_default=True, help="Replication mode."
)
@click.option("--seeds", "seeds_text", metavar="A-B", default="0-199", show_default=True, help="Seeds to run.")
@click.option("--seed", type=int, help="Run only this seed.")
@click.option(
    "--seconds", type=click.IntRange(1), default=SECONDS_DEFAULT, show_default=True, help="Virtual seconds with faults."
)
@click.option("--processes", type=click.IntRange(1), default=1, show_default=True, help="Number of processes.")
@click.option("--play", type=click.Path(dir_okay=False, path_type=Path), help="Repeat a run that `shrink` saved.")
@click.option("--workload", metavar="NAME", callback=show_workloads,
              help="Run a workload of `live`, not a drawn configuration; or `list`, or `all` in turn.")  # fmt: skip
@click.option("--nemesis", "faults", metavar="NAMES", default="all", show_default=True, callback=show_menu,
              help="With a workload: kinds of faults, as for `live`.")  # fmt: skip
@strength_options
@click.option("--schedule", type=click.Path(dir_okay=False), help="With a workload: inject the faults of this file.")
@click.option("--save-schedule", type=OutputPath(), help="With a workload: save the injected faults.")
@click.option("--previous", metavar="REVISION", default="",
              help="With a workload: half of the nodes run this revision; restarts change the version.")  # fmt: skip
@click.option("--broken", metavar="RULE", default="",
              help="With a workload: safety rule (of `mutants`) that all nodes violate.")  # fmt: skip
@click.option("--nodes", type=click.IntRange(1, 9), default=5, show_default=True, help="Nodes, with a workload.")
@click.option("--only-moves", is_flag=True, help="Skip the seeds in which no replicas move.")
@click.option("--only-members", is_flag=True, help="Skip the seeds in which no nodes join and leave.")
@click.option("--trace", is_flag=True, help="Print every event of the first seed.")
@click.option("--verbose", is_flag=True, help="Print each seed's configuration and trace digest.")
def sim(
    mode: str,
    seeds_text: str,
    seed: int | None,
    seconds: int,
    processes: int,
    play: Path | None,
    workload: str | None,
    faults: str,
    schedule: str | None,
    save_schedule: str | None,
    previous: str,
    broken: str,
    nodes: int,
    only_moves: bool,
    only_members: bool,
    trace: bool,
    verbose: bool,
    **chosen: float | None,
) -> None:
    """Run seeds in the simulator: whole nodes, virtual time and random faults; check every guarantee."""
    if play is not None:
        sys.exit(_repeat_case(play, trace))
    try:
        seeds = [seed] if seed is not None else seeds_of(seeds_text)
    except ValueError as error:
        raise click.BadParameter("seeds are numbers, ranges and lists of these: 1,5,10-12") from error
    if _given(WORKLOAD_OPTIONS):
        if unused := _given(DRAWN_OPTIONS):
            click.echo(f"warning: {', '.join(unused)}: no effect beside {_given(WORKLOAD_OPTIONS)[0]}", err=True)
        names = [workload or "register"]
        if workload == "all":
            names = names_for(mode) or names  # `parse_plan` refuses a mode without workloads
        faults, strengths = parse_strengths(faults, chosen)
        plans = [
            parse_plan(
                "sim", mode, what, faults, seconds, each, nodes, schedule, None, previous, broken, False, strengths
            )
            for each, what in zip(seeds, cycle(names))
        ]
        try:
            sys.exit(run_all(plans, save_schedule))
        except ConfigError as error:
            raise click.UsageError(str(error)) from error
    if only_moves and not (seeds := [each for each in seeds if config_of(each, mode).moves_replicas]):
        raise click.UsageError("no replicas move in these seeds")
    if only_members and not (seeds := [each for each in seeds if config_of(each, mode).member_pause_ms]):
        raise click.UsageError("no nodes join or leave in these seeds")
    if trace:
        sys.exit(_trace_seed(seeds[0], seconds, mode))
    begun = time.perf_counter()
    used = time.process_time()
    total = Total(mode, seconds)
    for report in reports(seeds, seconds, processes, mode):
        if verbose:
            click.echo(f"{config_of(report.seed, mode)}\n  trace {report.digest}")
        total.add(report)
        if sys.stderr.isatty():
            click.echo(f"{total.seeds} of {len(seeds)} seeds\r", nl=False, err=True)
    total.print_summary(time.perf_counter() - begun, (time.process_time() - used) if processes == 1 else None)
    sys.exit(1 if total.broken else 0)


def _given(flags: tuple[str, ...]) -> list[str]:
    """Return those of the flags that are on the command line."""
    context = click.get_current_context()
    return [
        option.opts[0]
        for option in context.command.params
        if option.opts[0] in flags and context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
    ]


def _trace_seed(seed: int, seconds: int, mode: str) -> int:
    """Run one seed and print its trace."""
    click.echo(str(config_of(seed, mode)))
    with forbid_nondeterminism():
        report = run_seed(seed, seconds, print, mode)
    _print_coverage(report.checked)
    click.echo(excused_text(report.excused, sys.stdout.isatty()))
    click.echo(f"trace {report.digest}")
    click.echo("valid" if report.valid else f"invalid: {report.message}")
    return 0 if report.valid else 1


def _repeat_case(path: Path, trace: bool) -> int:
    """Repeat a saved run exactly as it was."""
    try:
        case = read_case(path)
    except ConfigError as error:
        raise click.UsageError(str(error)) from error
    report = case.run(print if trace else None).report
    _print_coverage(report.checked)
    click.echo(excused_text(report.excused, sys.stdout.isatty()))
    click.echo("valid" if report.valid else f"invalid: {report.message}")
    return 0 if report.valid else 1


class Total:
    """Totals of all seeds."""

    def __init__(self, mode: str, seconds: int) -> None:
        self.mode = mode
        self.seconds = seconds
        self.seeds = self.events = self.elections = self.installs = self.hand_overs = self.unchecked = 0
        self.virtual = 0.0
        self.broken: list[Report] = []
        self.faults: Counter[str] = Counter()
        self.changes: Counter[str] = Counter()
        self.splits: Counter[str] = Counter()
        self.seeds_with_switch = 0
        self.frames: Counter[str] = Counter()
        self.outcomes: Counter[str] = Counter()
        self.checked: Counter[tuple[str, str]] = Counter()
        self.excused: Counter[str] = Counter()

    def add(self, report: Report) -> None:
        self.seeds += 1
        self.events += report.events
        self.elections += report.elections
        self.installs += report.installs
        self.hand_overs += report.hand_overs
        self.unchecked += report.unchecked
        self.virtual += report.seconds
        self.faults += report.faults
        self.changes += report.changes
        self.splits += report.splits
        self.seeds_with_switch += report.splits["switched"] > 0
        self.frames += report.frames
        self.outcomes += report.outcomes
        self.checked.update(report.checked)  # `+=` would drop the checks that have compared nothing
        self.excused += report.excused
        if not report.valid:
            self.broken.append(report)
            click.echo(f"seed {report.seed} at {report.seconds:.3f} s: {report.message}")
            click.echo(f"  replay: {self.replay_line(report.seed)}")

    def replay_line(self, seed: int) -> str:
        seconds = "" if self.seconds == SECONDS_DEFAULT else f" --seconds {self.seconds}"
        return f"kvstore chaos sim --mode {self.mode} --seed {seed}{seconds} --trace"

    def print_summary(self, wall: float, cpu: float | None) -> None:
        speed = f", {self.virtual / cpu:.0f} virtual seconds a CPU second" if cpu else ""
        click.echo(
            f"{self.seeds} seeds, {self.virtual / HOUR:.2f} virtual hours, {self.events} events "
            f"in {wall:.1f} s{speed}; {self.elections} elections, {self.installs} snapshots installed"
            + (f", {self.hand_overs} hand-overs" if self.hand_overs else "")
        )

        click.echo(f"faults: {_counted(self.faults)}")
        if self.changes:
            click.echo(f"changes: {_counted(self.changes)}")
        if self.faults["SplitKeyspace"]:
            counts = ", ".join(f"{self.splits[name]} {name}" for name in ("begun", "switched", "retried", "cancelled"))
            click.echo(f"splits under load: {counts}; {self.seeds_with_switch} of {self.seeds} seeds had a switch")
        click.echo(f"frames: {_counted(self.frames)}")
        click.echo(f"calls: {_counted(self.outcomes)}")

        _print_coverage(self.checked)
        click.echo(excused_text(self.excused, sys.stdout.isatty()))
        if self.unchecked:
            click.echo(f"the histories of {self.unchecked} keys were too hard to check")

        if not self.broken:
            click.echo(f"valid: all checks passed on {self.seeds} seeds")
            return
        checks = Counter(report.check for report in self.broken)
        click.echo(f"invalid: {len(self.broken)} of {self.seeds} seeds failed: {_counted(checks)}")


def _print_coverage(checked: Counter[tuple[str, str]]) -> None:
    counts = [f"{check} ({counted(count, noun)})" for (check, noun), count in checked.items() if count]
    click.echo(f"checked: {', '.join(counts) or 'nothing'}")
    if unchecked := [check for (check, _), count in checked.items() if not count]:
        click.echo(f"NOT checked: {', '.join(unchecked)}")


def _counted(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none"
