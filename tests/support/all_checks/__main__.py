"""The command line of `tests/all.sh`."""

import sys
from collections import Counter
from contextlib import suppress

import click

from bench.harness.report import plain_table
from chaos.mixed_versions.revisions import ROOT
from tests.support.all_checks.parts import all_parts
from tests.support.all_checks.runs import COULD_NOT_RUN, FAILED, PASSED, Runs, current_code

FOLDER = ROOT / ".cache" / "all-checks"
NOT_RUN, OUTDATED = "not run", "passed earlier"
SUMMARY_LENGTH_MAX = 100


@click.command()
@click.argument("names", nargs=-1, metavar="[PART]...")
@click.option("--table", "only_table", is_flag=True, help="Run nothing, and show the parts with their last results.")
@click.option("--campaign-minutes", type=click.FloatRange(0, min_open=True), default=60, show_default=True)
def main(names, only_table, campaign_minutes):
    """Run all parts or the named ones, except those that have passed on this code. `heavy` names all of `heavy/...`.

    Logs and results are in .cache/all-checks. Exit status: 0 if all have passed, 1 if one has failed, otherwise 3.
    """
    code = current_code()
    runs = Runs(FOLDER, code)
    parts = _choose(all_parts(FOLDER / "mutants" / code, campaign_minutes), names)

    with suppress(KeyboardInterrupt):  # Ctrl-C is no failure, and the table shows what is left
        for part in parts:
            if not only_table and not runs.has_passed(part):
                click.echo(f"{part.name}: running, see {runs.log_of(part)}", err=True)
                click.echo(f"{part.name}: {runs.run(part).outcome}", err=True)

    rows = [_row(part, runs.result_of(part), code) for part in parts]
    counts = Counter(dict.fromkeys((PASSED, FAILED, COULD_NOT_RUN), 0))
    counts.update(outcome for _, outcome, *_ in rows)
    click.echo(plain_table(["part", "result", "minutes", "code", "summary"], rows))
    click.echo(", ".join(f"{count} {outcome}" for outcome, count in counts.items()))
    sys.exit(1 if counts[FAILED] else 0 if counts[PASSED] == len(parts) else 3)


def _choose(parts, names):
    chosen = []
    for name in names:
        named = [part for part in parts if name in (part.name, part.name.partition("/")[0])]
        if not named:
            raise click.UsageError(f"there is no part {name!r}: --table lists them")
        chosen += [part for part in named if part not in chosen]
    return chosen or parts


def _row(part, result, code):
    if result is None:
        return [part.name, NOT_RUN, "–", "", ""]
    outcome = OUTDATED if result.outcome == PASSED and result.code != code else result.outcome
    return [part.name, outcome, f"{result.seconds / 60:.1f}", result.code, result.summary[:SUMMARY_LENGTH_MAX]]


if __name__ == "__main__":
    main(prog_name="tests/all.sh")
