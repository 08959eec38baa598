"""`kvstore chaos migration`: runs seeds of `run.py`."""

import logging
from contextlib import ExitStack

import click

from chaos.migration.run import run_migration_seed
from chaos.migration.writer import WRITING_REVISION, old_writer
from chaos.mixed_versions.revisions import checkout
from chaos.mutations.rules import RULES
from chaos.simulation.command import seeds_of
from kvstore.core.errors import ConfigError


@click.command()
@click.option("--seeds", type=seeds_of, metavar="A-B", default="0-13", show_default=True, help="Seeds to run.")
@click.option("--broken", metavar="RULE", help="Break this rule in the current version.")
@click.option("--trace", is_flag=True, help="Print the steps and faults of the migration.")
def migration(seeds: list[int], broken: str | None, trace: bool) -> None:
    """Start simulated nodes from disks of the format levels 1 to 8, inject faults, and check that nothing is lost.

    Release 0.9 writes the disks, so this needs the git history of kvstore.
    """
    if broken is not None and broken not in RULES:
        raise click.BadParameter(f"there is no rule {broken}; chaos/mutations defines them", param_hint="--broken")
    logging.getLogger("kvstore.client").setLevel(logging.ERROR)  # warnings about injected faults would hide failures

    failed = 0
    with ExitStack() as stack:
        try:
            write = stack.enter_context(old_writer(stack.enter_context(checkout(WRITING_REVISION))))
        except ConfigError as error:
            raise click.UsageError(str(error)) from error
        if broken is not None:
            stack.enter_context(RULES[broken].broken())

        for seed in seeds:
            report = run_migration_seed(seed, write, click.echo if trace else None)
            failed += bool(report.violations)
            click.echo(report)
    click.echo(f"{len(seeds)} seeds, {failed} failed")
    raise SystemExit(int(failed > 0))
