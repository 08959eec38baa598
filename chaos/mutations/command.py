"""`python -m chaos mutants`: breaks safety rules one at a time, and checks that a test or a seed detects each.

Exit status: 0 if every broken rule was detected, 1 if not. The last line begins with `valid` or `invalid`.
"""

import sys
from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import click
from click.core import ParameterSource

from chaos.mutations import by_seeds
from chaos.mutations.forks import map_in_forks
from chaos.mutations.markers import marked_files
from chaos.mutations.results import PROCESS_DIED, Detection, Results
from chaos.mutations.rules import RULES
from chaos.simulation.process_pool import freeze_memory
lazy from chaos.mutations.by_tests import MutantSession  # it imports pytest, which may be absent


@click.command()
@click.option(
    "--seeds", type=click.IntRange(1), default=100, show_default=True, help="Maximum number of seeds for each rule."
)
@click.option("--first", type=int, default=0, show_default=True, help="The first seed.")
@click.option("--seconds", type=click.IntRange(1), default=20, show_default=True, help="Virtual seconds with faults.")
@click.option(
    "--processes", type=click.IntRange(1), default=1, show_default=True, help="Number of rules tried in parallel."
)
@click.option("--verbose", is_flag=True, help="Print the message of the check.")
@click.option("--search", is_flag=True, help="Run seeds in place of tests. --seeds, --first and --seconds imply it.")
@click.option(
    "--cache",
    type=click.Path(file_okay=False, path_type=Path),
    default=".cache/mutants",
    show_default=True,
    help="The folder for results and seeds.",
)
@click.option("--write", is_flag=True, help="Also write the results as a table, results.md in the cache.")
@click.option("--missing", is_flag=True, help="Continue: only rules that the last run missed or did not reach.")
@click.option("--refresh", is_flag=True, help="Accept only seeds that fail the rule's recorded check.")
@click.option("--from", "start", metavar="RULE", help="Skip the rules before this one, to continue an earlier run.")
@click.option("--tests", multiple=True, metavar="PATH", help="Run these tests of the checkout in place of marked ones.")
@click.argument("names", nargs=-1, metavar="[RULE]...")
def mutants(
    seeds: int,
    first: int,
    seconds: int,
    processes: int,
    verbose: bool,
    search: bool,
    cache: Path,
    write: bool,
    missing: bool,
    refresh: bool,
    start: str | None,
    tests: tuple[str, ...],
    names: tuple[str, ...],
) -> None:
    """Break safety rules one at a time (all, or those named), and check that each is detected.

    A rule runs the tests that are marked `detects`. Without such a test, it runs seeds of the simulator.
    """
    search = search or any(map(_is_given, ("seeds", "first", "seconds")))
    chosen = _choose(names, start, search=search)
    try:
        results = Results(cache)
        if missing:
            chosen = [name for name in chosen if name not in results.detected]
        results.forget(chosen)
    except OSError as error:
        raise click.BadParameter(f"cannot write to {cache}: {error.strerror}", param_hint="--cache") from error
    report = partial(_report, results, verbose=verbose)

    def run_seeds(name: str) -> Detection:
        cached = None if _is_given("first") else results.seeds.get(name)
        return by_seeds.search(name, range(first, first + seeds), seconds, cached, same_check=refresh)

    untested = chosen
    if tests or not search:
        untested = _run_tests(chosen, tests, processes, report)
    freeze_memory()
    for name, detection in map_in_forks(run_seeds, untested, processes):
        report(detection or Detection(name, message=PROCESS_DIED))
    if write:
        click.echo(f"wrote {results.write_table(RULES)}")
    if missed := [name for name in chosen if name not in results.detected]:
        click.echo(f"invalid: {len(missed)} of {len(chosen)} broken rules were not detected: {', '.join(missed)}")
        sys.exit(1)
    click.echo(f"valid: each of {len(chosen)} broken rules was detected")


def _is_given(option: str) -> bool:
    return click.get_current_context().get_parameter_source(option) is not ParameterSource.DEFAULT


def _choose(names: tuple[str, ...], start: str | None, *, search: bool) -> list[str]:
    unknown = [name for name in (*names, *filter(None, [start])) if name not in RULES]
    if unknown:
        raise click.BadParameter(f"no such rule: {', '.join(unknown)}; rules: {', '.join(RULES)}")
    order = list(RULES)
    skipped = order[: order.index(start)] if start else []
    everything = by_seeds.CHECKS if search else RULES
    return [name for name in names or everything if name not in skipped]


def _run_tests(
    names: list[str], tests: tuple[str, ...], processes: int, report: Callable[[Detection], None]
) -> list[str]:
    """Run the given tests, or else the marked ones, for each rule. Return the rules that have none."""
    marked = marked_files()
    tested = [name for name in names if tests or name in marked]
    if tested:
        if find_spec("pytest") is None:
            raise click.UsageError("the tests need the extra `dev`; install it, or run seeds with --search")

        session = MutantSession(tested, report, processes, only_marked=not tests)
        session.run(tests or sorted({path for name in tested for path in marked[name]}))
    return [name for name in names if name not in tested]


def _report(results: Results, detection: Detection, *, verbose: bool) -> None:
    results.add(detection)
    if not detection.check:
        click.echo(f"{detection.name:28} not detected: {detection.message}")
        return
    click.echo(f"{detection.name:28} detected by {detection.detector}")
    if verbose:
        click.echo(f"    {detection.message}")
