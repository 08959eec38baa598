"""Command line options that `live` and `sim` share: workloads, faults, schedules."""

import click

from chaos import schedules
from chaos.runner.background_load import BackgroundLoad
from chaos.runner.run_config import MODIFIERS, RunPlan
from chaos.workloads.registry import WORKLOADS
from kvstore.core.errors import ConfigError
from kvstore.faults.catalog import FAULT_SETS, FAULTS


def show_menu(context: click.Context, parameter: click.Parameter, value: str) -> str:
    """Handle `--nemesis list`."""
    if value == "list":
        lines = {name: fault.about for name, fault in FAULTS.items()} | {
            name: about for name, (about, _) in FAULT_SETS.items()
        }
        for name, about in (lines | MODIFIERS).items():
            click.echo(f"{name:18} {about}")
        context.exit()
    return value


def show_workloads(context: click.Context, parameter: click.Parameter, value: str) -> str:
    """Handle `--workload list`."""
    if value == "list":
        for kind in WORKLOADS:
            click.echo(f"{kind.name:10} {kind.about} ({', '.join(kind.modes)})")
        context.exit()
    return value


def parse_plan(
    command: str,
    mode: str,
    workload: str,
    faults: str,
    seconds: float,
    seed: int,
    nodes: int,
    file: str | None,
    load: BackgroundLoad | None = None,
    previous: str = "",
    broken: str = "",
    below_tcp: bool = False,
) -> RunPlan:
    """Return the Plan for the given options. Raise click.UsageError."""
    try:
        schedule = schedules.read(file) if file else None
        options = (load, schedule, file or "", previous, broken, below_tcp)
        plan = RunPlan(command, mode, workload, faults, seconds, seed, nodes, *options)
        plan.check()
    except (ValueError, ConfigError) as error:
        raise click.UsageError(str(error)) from error
    return plan
