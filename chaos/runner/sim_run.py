"""A run in the simulator: `kvstore chaos sim --workload …`. Everything except time is as in `live`.

The seed alone determines the run, which takes only as long as its computation.
"""

import time
from collections import Counter
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Final

import click
from rich.console import Console

from chaos.checkers.excuses import excused_line
from chaos.checkers.verdict import Answer
from chaos.mixed_versions.nodes import mixed_nodes
from chaos.mixed_versions.package import Package, package_of
from chaos.mutations.rules import rule_for_nodes
from chaos.recording import Recording
from chaos.reporting.formatting import verdict_line
from chaos.reporting.statistics import statistics_of
from chaos.reporting.terminal import print_report
from chaos.runner.output_files import OutputFiles
from chaos.runner.run import Run, RunResult
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_cluster import SimTestbed
from kvstore.sim.cluster import SimSettings, Simulator
from kvstore.sim.machine import NodeFailed

EXIT: Final = {Answer.VALID: 0, Answer.UNKNOWN: 3, Answer.INVALID: 1}
EXTRA_TIME_S: Final = 600.0
"""Seconds of virtual time allowed in addition to the faults; a run that takes longer hangs."""


def run_simulated(plan: RunPlan, previous: Package | None = None) -> tuple[Recording, RunResult]:
    """Execute a run, with nodes of the package `previous` mixed in if it is given. Raise KvError if the run fails to
    start, Stuck if it hangs.
    """
    began_at = time.time()
    version_counts: AbstractContextManager[Counter[str]] = nullcontext(Counter())
    if previous is not None:
        version_counts = mixed_nodes(previous)
    broken = rule_for_nodes(plan.broken).broken() if plan.broken else nullcontext()

    with broken, version_counts as versions:
        default = SimSettings(seed=str(plan.seed), nodes=plan.nodes)
        sections = {name: replace(getattr(default, name), **table) for name, table in plan.settings.items()}
        cluster = Simulator(replace(default, **sections))
        cluster.start()

        testbed = SimTestbed(cluster)
        run = Run(testbed, plan.workload_on(testbed), plan.seed)
        seconds = plan.seconds if plan.schedule is None else plan.schedule.seconds
        try:
            result = testbed.run(_execute(testbed, run, plan), seconds + EXTRA_TIME_S)
        except NodeFailed as broke:
            result = run.aborted(str(broke))
        finally:
            testbed.close()

    if previous is not None:
        counts = f"{versions['other']} times in revision {plan.previous}, {versions['ours']} times in the current one"
        result = replace(result, notes=(*result.notes, f"nodes started {counts}"))
    return plan.to_recording(run, result, began_at), result


async def _execute(testbed: SimTestbed, run: Run, plan: RunPlan) -> RunResult:
    await testbed.wait_ready()
    return await run.execute(plan.inject_faults)


def run_all(plans: Sequence[RunPlan], saved: str | None) -> int:
    """Execute runs one after the other, and return the exit status. A single run is reported in full, of several only
    those that failed.

    `saved`: the path of the schedule of injected faults. Raises ConfigError if git does not have the other revision.
    """
    worst = Answer.VALID
    previous = plans[0].previous
    excused: Counter[str] = Counter()
    with package_of(previous) if previous else nullcontext() as package:
        for plan in plans:
            recording, result = run_simulated(plan, package)
            worst = max(worst, recording.answer, key=list(EXIT).index)
            excused += recording.excused
            if len(plans) > 1:
                click.echo(f"seed {plan.seed}: {verdict_line(recording, statistics_of(recording))}")
            if len(plans) == 1 or recording.answer is not Answer.VALID:
                OutputFiles(schedule=saved).save(recording, result)
                print_report(recording, Console())
    if len(plans) > 1:
        click.echo(f"{worst.value}: {len(plans)} seeds; {excused_line(excused)}")
    return EXIT[worst]
