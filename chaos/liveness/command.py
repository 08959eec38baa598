"""`kvstore chaos liveness`: runs seeds of `run.py`."""

import logging
from contextlib import nullcontext

import click

from chaos.liveness.run import FAULTS, run_liveness_seed
from chaos.mutations.clients.lost_requests import RULES
from chaos.simulation.command import seeds_of
from kvstore.faults import catalog

_RULES = {rule.name: rule for rule in RULES}


@click.command()
@click.option("--seeds", type=seeds_of, metavar="A-B", default="0-11", show_default=True, help="Seeds to run.")
@click.option("--nodes", type=click.IntRange(2, 9), help="Number of nodes; by default three, and nine in a quarter.")
@click.option(
    "--fault",
    "kinds",
    type=click.Choice(list(catalog.FAULTS)),
    multiple=True,
    metavar="NAME",
    help="Inject only this kind of fault; may be repeated.",
)
@click.option("--broken", type=click.Choice(list(_RULES)), metavar="RULE", help="Break this rule of lost requests.")
def liveness(seeds: list[int], nodes: int | None, kinds: tuple[str, ...], broken: str | None) -> None:
    """Time every kind of call after simulated faults have ended. One that takes over five seconds is a violation."""
    logging.getLogger("kvstore.client").setLevel(logging.ERROR)  # warnings about injected faults would hide failures
    failed = faults = 0
    with _RULES[broken].broken() if broken else nullcontext():
        for seed in seeds:
            report = run_liveness_seed(seed, nodes=nodes or 0, faults=kinds or FAULTS)
            failed += bool(report.violations)
            faults += report.faults.total()
            click.echo(report)
    click.echo(f"{len(seeds)} seeds with {faults} faults, {failed} failed")
    raise SystemExit(int(failed > 0))
