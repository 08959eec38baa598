"""`python -m chaos mutants`: breaks safety rules one at a time, and counts the seeds until a check detects it.

With `--write` each result is written to the table in `results.md`. Exit status: 0 if every broken rule was detected, 1
if not. The last line begins with `valid` or `invalid`.
"""

import re
import sys
from collections.abc import Iterator
from functools import partial

import click

from chaos.mutations.rules import RULES
from chaos.mutations.table import Caught, read_table, write_table
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.process_pool import map_in_processes
from chaos.simulation.run import run_seed

_OUTDATED_PATCH = re.compile(r"\w+: (TypeError|AttributeError): ")
"""A node ended because the patch no longer fits the code. That shows nothing about the rule."""


def detect(name: str, first: int, seeds: int, seconds: int) -> Caught:
    """Run seeds with the rule broken until one is invalid."""
    rule = RULES[name]
    with rule.broken():
        for number in range(seeds):
            with forbid_nondeterminism():
                report = run_seed(first + number, seconds, mode=rule.mode)
            if not report.valid and not _OUTDATED_PATCH.match(report.message):
                return Caught(name, number + 1, report.seed, report.check, report.message)
    return Caught(name, seeds, None, "")


def detect_all(names: list[str], first: int, seeds: int, seconds: int, processes: int) -> Iterator[Caught]:
    return map_in_processes(partial(detect, first=first, seeds=seeds, seconds=seconds), names, processes)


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
@click.option("--write", is_flag=True, help="Write the results to the repository's table.")
@click.option("--missing", is_flag=True, help="Only rules that are not in the table.")
@click.argument("names", nargs=-1, metavar="[RULE]...")
def mutants(
    seeds: int,
    first: int,
    seconds: int,
    processes: int,
    verbose: bool,
    write: bool,
    missing: bool,
    names: tuple[str, ...],
) -> None:
    """Break safety rules one at a time (all, or those named), and count the seeds until each is detected."""
    unknown = [name for name in names if name not in RULES]
    if unknown:
        raise click.BadParameter(f"no such rule: {', '.join(unknown)}; rules: {', '.join(RULES)}")
    results = read_table()
    chosen = [name for name in names or RULES if not (missing and name in results)]
    missed = []
    for detection in detect_all(chosen, first, seeds, seconds, processes):
        click.echo(_format_detection(detection))
        if verbose and detection.message:
            click.echo(f"    {detection.message}")
        if detection.seed is None:
            missed.append(detection.name)
        if write:
            results = {**read_table(), detection.name: detection}
            write_table(results.values(), RULES)
    if missed:
        click.echo(f"invalid: {len(missed)} of {len(chosen)} broken rules were not detected: {', '.join(missed)}")
    else:
        click.echo(f"valid: each of {len(chosen)} broken rules was detected")
    sys.exit(1 if missed else 0)


def _format_detection(detection: Caught) -> str:
    if detection.seed is None:
        return f"{detection.name:28} not detected in {detection.seeds} seeds"
    return (
        f"{detection.name:28} detected by seed {detection.seed}, after {detection.seeds} seeds, by: {detection.check}"
    )
