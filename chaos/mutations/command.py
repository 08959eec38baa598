"""`python -m chaos mutants`: breaks safety rules one at a time, and runs seeds until a check detects it.

With `--write` or `--refresh` each result is written to the table in `results.md` at once. Exit status: 0 if every
broken rule was detected, 1 if not. The last line begins with `valid` or `invalid`.
"""

import gc
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial

import click

from chaos.mutations.rules import RULES
from chaos.mutations.table import TABLE, Detection, read_table, write_table
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.process_pool import limit_memory, map_in_processes
from chaos.simulation.run import config_of, run_seed

_INCONCLUSIVE = re.compile(r"[\w ]+: (TypeError|AttributeError|MemoryError): ")
"""The patch no longer fits the code, or the run has reached the memory limit. That shows nothing about the rule."""
_FAILED_TEST = re.compile(r"^FAILED ([^\s\[]+).*? - (.*)", re.MULTILINE)
_SKIPPED_TEST = re.compile(r"^SKIPPED .*?: (could not import '.+?')", re.MULTILINE)
MEMORY_BYTES_MAX = 4 << 30
"""A broken rule can make a run grow without end."""
NOT_RUN = "not run"
"""Begins the message of a detection whose test lacks an engine."""
UNSPECIFIC_CHECKS = ("no node crashes", "progress", "convergence")
"""Checks that do not name the broken rule. In the table, any other check may replace them."""


def detect(name: str, seeds: Iterable[int], seconds: int, check: str = "") -> Detection:
    """Run seeds with the rule broken until one fails this check, or any check if none is given.

    If seeds fail only other checks, the result is the first of these.
    """
    rule, other = RULES[name], None
    with rule.broken():
        for seed in seeds:
            report = None
            with suppress(MemoryError), limit_memory(MEMORY_BYTES_MAX), forbid_nondeterminism():
                report = run_seed(seed, seconds, mode=rule.mode)
            if report is None or _INCONCLUSIVE.match(report.message):
                gc.collect()  # the cycles of a run that reached the limit would leave no memory for the next
                continue
            if report.valid:
                continue
            found = Detection(name, seed, report.check, report.message)
            if check in ("", report.check):
                return found
            other = other or found
    return other or Detection(name, None, "")


def detect_by_tests(name: str, tests: Sequence[str]) -> Detection:
    """Run these tests with the rule broken, until one fails."""
    command = [sys.executable, "-m", "pytest", "-x", "-rfs", "--tb=no", "-m", "not cluster", "--broken", name, *tests]
    with limit_memory(MEMORY_BYTES_MAX):
        output = subprocess.run(
            command,
            cwd=TABLE.parents[2],
            env={**os.environ, "COLUMNS": "1000"},
            capture_output=True,
            text=True,
            check=False,
        ).stdout
    failed = _FAILED_TEST.search(output)
    if failed is None and (skipped := _SKIPPED_TEST.search(output)):
        return Detection(name, None, "", f"{NOT_RUN}: {skipped[1]}; install the extra `examples`")
    if failed is None or _INCONCLUSIVE.match(f"test: {failed[2]}"):
        return Detection(name, None, "", output[-1_000:])
    return Detection(name, None, failed[1], failed[2])


def redetect(recorded: Detection, seeds: Sequence[int], seconds: int) -> Detection:
    """Find a seed that fails the recorded check again. The recorded seed runs first, then the most similar ones."""
    if recorded.seed is None:
        return detect_by_tests(recorded.name, [recorded.check])
    ordered = by_similarity(seeds, recorded.seed, RULES[recorded.name].mode)
    return detect(recorded.name, ordered, seconds, _required_check(recorded))


def _required_check(recorded: Detection) -> str:
    return "" if recorded.check in UNSPECIFIC_CHECKS else recorded.check


def by_similarity(seeds: Iterable[int], model: int, mode: str) -> list[int]:
    """Sort seeds by the share of faults and settings that they have in common with the model, which comes first."""
    wanted = _features(model, mode)

    def distance(seed: int) -> tuple[bool, float]:
        found = _features(seed, mode)
        return seed != model, len(found ^ wanted) / len(found | wanted)

    return sorted(seeds, key=distance)


def _features(seed: int, mode: str) -> set[object]:
    config = config_of(seed, mode)
    return {
        *config.fault_kinds,
        *(config.scenarios if "scenario" in config.fault_kinds else ()),
        ("nodes", config.cluster.nodes),
        ("level", config.newest_level),
        ("leases", config.cluster.raft.lease_reads),
        ("partitioned", config.keyspace.partitions > 1),
        ("sessions", config.load.sessions > 0),
        ("watchers", config.load.watchers > 0),
    }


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
@click.option("--refresh", is_flag=True, help="Confirm the table: find a seed that fails each rule's recorded check.")
@click.option("--from", "start", metavar="RULE", help="Skip the rules before this one, to continue an earlier run.")
@click.option("--tests", multiple=True, metavar="PATH", help="Run these tests of the checkout in place of seeds.")
@click.argument("names", nargs=-1, metavar="[RULE]...")
def mutants(
    seeds: int,
    first: int,
    seconds: int,
    processes: int,
    verbose: bool,
    write: bool,
    missing: bool,
    refresh: bool,
    start: str | None,
    tests: tuple[str, ...],
    names: tuple[str, ...],
) -> None:
    """Break safety rules one at a time (all, or those named), and run seeds until each is detected."""
    unknown = [name for name in (*names, *filter(None, [start])) if name not in RULES]
    if unknown:
        raise click.BadParameter(f"no such rule: {', '.join(unknown)}; rules: {', '.join(RULES)}")
    table, order = read_table(), list(RULES)
    skipped = order[: order.index(start)] if start else []
    chosen = [name for name in names or RULES if name not in skipped and not (missing and name in table)]
    candidates = range(first, first + seeds)
    if refresh:
        chosen = [name for name in chosen if name in table]
        searches = [partial(redetect, table[name], candidates, seconds) for name in chosen]
    elif tests:
        searches = [partial(detect_by_tests, name, tests) for name in chosen]
    else:
        searches = [partial(detect, name, candidates, seconds) for name in chosen]
    missed = []
    for detection, passes_intact in map_in_processes(partial(_search_and_confirm, seconds), searches, processes):
        if not passes_intact:
            click.echo(f"{detection.name:28} seed {detection.seed} also fails with the rule intact")
            missed.append(detection.name)
            continue
        expected = (_required_check(table[detection.name]) if refresh else "") or detection.check
        click.echo(_format_detection(detection, expected))
        if verbose and detection.message:
            click.echo(f"    {detection.message}")
        is_detected = bool(detection.check) and detection.check == expected
        if not is_detected:
            missed.append(detection.name)
        if write or (refresh and is_detected):
            write_table({**read_table(), detection.name: detection}.values(), RULES)
    if missed:
        click.echo(f"invalid: {len(missed)} of {len(chosen)} broken rules were not detected: {', '.join(missed)}")
    else:
        click.echo(f"valid: each of {len(chosen)} broken rules was detected")
    sys.exit(1 if missed else 0)


def _search_and_confirm(seconds: int, search: Callable[[], Detection]) -> tuple[Detection, bool]:
    """Return a detection, and whether its seed passes with the rule intact.

    The parent of a pool must run no seed: `forbid_nondeterminism` would end the thread that collects the results.
    """
    detection = search()
    return detection, detection.seed is None or _passes(RULES[detection.name].mode, detection.seed, seconds)


@cache
def _passes(mode: str, seed: int, seconds: int) -> bool:
    """Return whether a seed is valid with all rules intact. Otherwise its failure shows nothing about a rule."""
    with forbid_nondeterminism():
        return run_seed(seed, seconds, mode=mode).valid


def _format_detection(detection: Detection, expected: str) -> str:
    if detection.message.startswith(NOT_RUN):
        return f"{detection.name:28} {detection.message}"
    if detection.seed is None:
        return f"{detection.name:28} {f'detected by {detection.check}' if detection.check else 'not detected'}"
    line = f"{detection.name:28} detected by seed {detection.seed}, by: {detection.check}"
    return line if detection.check == expected else f"{line}; no seed fails: {expected}"
