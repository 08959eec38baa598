"""`kvstore chaos backup`: runs seeds of `backup_run.py`."""

from contextlib import nullcontext

import click

from chaos.mutations.cluster.backup import RULES
from chaos.simulation.backup_run import run_backup_seed
from chaos.simulation.command import seeds_of

_RULES = {rule.name: rule for rule in RULES}


@click.command()
@click.option("--seeds", type=seeds_of, metavar="A-B", default="0-19", show_default=True, help="Seeds to run.")
@click.option("--broken", type=click.Choice(list(_RULES)), metavar="RULE", help="Break this rule of backups.")
def backup(seeds: list[int], broken: str | None) -> None:
    """Take backups under load and faults in the simulator, restore them, and check their consistency."""
    failed = 0
    with _RULES[broken].broken() if broken else nullcontext():
        for seed in seeds:
            report = run_backup_seed(seed)
            failed += bool(report.violations)
            click.echo(report)
    click.echo(f"{len(seeds)} seeds, {failed} failed")
    raise SystemExit(int(failed > 0))
