"""`kvstore chaos agree`: checks that real processes and the simulator give the same verdict on broken builds.

Each rule of the table is broken, and the same run is executed in virtual time and on real processes; then both once
more with all rules intact. Only the clients' histories are judged, since nothing can inspect the inside of real nodes.

Exit status: 0 if each broken build is invalid in both environments and the intact one valid in both, else 1. The last
line begins with `valid` or `invalid`.
"""

import os
import sys
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import click
from rich.console import Console

from chaos.checkers.verdict import Answer
from chaos.runner.live_run import run_live
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated
from kvstore.core.errors import KvError

NODES: Final = 3


class AgreementRun(NamedTuple):
    """A run in which clients can observe that a rule is broken."""

    rule: str
    mode: str
    workload: str
    faults: str = "none"
    seconds: int = 2
    seed: int = 1

    def plan(self, environment: str, *, broken: bool = True) -> RunPlan:
        what = (self.mode, self.workload, self.faults, self.seconds, self.seed, NODES)
        return RunPlan(environment, *what, broken=self.rule if broken else "")

    def __str__(self) -> str:
        return f"{self.mode} {self.workload}, {self.faults}"


RUNS: Final = (
    AgreementRun("lease-ends", "leader", "register", "isolate-leader", seconds=15, seed=255),
    AgreementRun("reads-ask", "leader", "register", "isolate-leader", seconds=15, seed=255),
    AgreementRun("operations-once", "leader", "counter", "client-duplicate", seconds=5),
    AgreementRun("feeds-are-whole", "leader", "watch"),
    AgreementRun("reads-are-validated", "leader", "append"),
    AgreementRun("reads-wait-for-verdicts", "leader", "bank"),
    AgreementRun("writes-merge", "leaderless", "register"),
    AgreementRun("reads-ask-r", "leaderless", "register", "isolate", seconds=6),
    AgreementRun(
        "log-is-replayed", "leaderless", "register", "kill-several", seconds=5, seed=4
    ),  # with this seed all nodes are killed at once
    AgreementRun("updates-take-dots", "leaderless", "counter"),
    AgreementRun("causes-first", "multileader", "register", "isolate", seconds=6),
    AgreementRun("applied-once", "multileader", "register", "duplicate", seconds=10),
)
EXPECTED: Final = {("sim", True): Answer.INVALID, ("live", True): Answer.INVALID,
                 ("sim", False): Answer.VALID, ("live", False): Answer.VALID}  # fmt: skip
"""Expected answers by environment, and by whether the rule is broken."""


@cache
def run_verdict(plan: RunPlan) -> Answer:
    """Execute a run and return its verdict. Intact runs are cached, since several rules share one."""
    try:
        result = run_simulated(plan) if plan.command == "sim" else run_live(plan, Path(os.devnull), Console(quiet=True))
    except KvError:
        return Answer.UNKNOWN
    return result[0].answer


@click.command()
@click.argument("names", nargs=-1, metavar="[RULE]...")
def agree(names: tuple[str, ...]) -> None:
    """Break rules (all of the table, or those named) in the simulator and on real nodes, and compare the verdicts."""
    runs = {run.rule: run for run in RUNS}
    if unknown := [name for name in names if name not in runs]:
        raise click.BadParameter(f"not in the table: {', '.join(unknown)}; there are: {', '.join(runs)}")
    chosen = [runs[name] for name in names] or RUNS

    click.echo(f"{'rule':24} {'run':36} broken: sim, live  intact: sim, live")
    wrong_rules = 0
    for run in chosen:
        click.echo(f"{run.rule:24} {run!s:36}", nl=False)
        wrong = []
        for (environment, broken), wanted in EXPECTED.items():
            plan = run.plan(environment, broken=broken)
            found = run_verdict(plan)
            click.echo(f" {found.value:9}", nl=False)
            if found is not wanted:
                wrong.append(plan.command_line)
        click.echo()
        for command in wrong:
            click.echo(f"    unexpected verdict: {command}")
        wrong_rules += bool(wrong)

    if wrong_rules:
        click.echo(f"invalid: wrong verdicts on {wrong_rules} of {len(chosen)} broken rules")
    else:
        click.echo(
            f"valid: each of {len(chosen)} broken rules is detected in both environments, and no violation without them"
        )
    sys.exit(1 if wrong_rules else 0)
