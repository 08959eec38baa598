"""A run on real processes. Faults and their effect on clients are printed during the run."""

import asyncio
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from chaos.mixed_versions.processes import mixed_cluster
from chaos.mutations.node import command_without
from chaos.netns.network import NamespaceNetwork, NetnsCluster
from chaos.recording import Recording
from chaos.reporting.progress import ProgressDisplay
from chaos.runner.live_cluster import LiveTestbed
from chaos.runner.message_counts import message_notes
from chaos.runner.progress_log import ProgressLog
from chaos.runner.run import Run, RunResult
from chaos.runner.run_config import RunPlan
from kvstore.core.errors import KvError
from kvstore.local.cluster import NODE_COMMAND, NodeLocation, ProcessCluster
from kvstore.local.clusters import attach
from kvstore.local.topology import Topology

if TYPE_CHECKING:
    from rich.console import Console


def run_live(plan: RunPlan, history: Path, console: "Console", name: str = "") -> tuple[Recording, RunResult]:
    """Execute a run on a new cluster, or on the running cluster `name`. Raise KvError if the run fails.

    `history` receives the clients' operations as they happen.
    """
    began_at = time.time()
    failed: BaseException | None = None
    try:
        run, result = _run(plan, history, console, name)
    except* KvError as errors:
        failed = errors
        while isinstance(failed, BaseExceptionGroup):
            failed = failed.exceptions[0]
    if failed is not None:
        raise failed
    return plan.to_recording(
        run, result, began_at
    ), result  # after the nodes have ended, since the search needs a whole core


def _run(plan: RunPlan, history: Path, console: "Console", name: str) -> tuple[Run, RunResult]:
    def on(testbed: LiveTestbed) -> tuple[Run, RunResult]:
        seconds = plan.seconds if plan.schedule is None else plan.schedule.seconds
        with history.open("w", encoding="utf-8") as lines, ProgressDisplay(seconds, console) as progress:
            run = Run(testbed, plan.workload_on(testbed), plan.seed, lambda line: print(line, file=lines), plan.load)
            if plan.synchronous:
                run.new_worker = testbed.synchronous_worker
            run.calls.on_end = progress.count
            run.injector.on_fault = ProgressLog(progress, [run])

            before = testbed.message_counts.total()
            result = asyncio.run(run.execute(plan.inject_faults))
            messages = message_notes(testbed.message_counts.total() - before, is_exact=False)
            return run, replace(result, notes=(*testbed.notes, *messages, *result.notes))

    if name:
        return on(LiveTestbed(attach(name)))
    with _new_cluster(plan) as testbed:
        return on(testbed)


@contextmanager
def _new_cluster(plan: RunPlan) -> Iterator[LiveTestbed]:
    topology = Topology.plain(plan.nodes, "chaos", plan.settings)
    if plan.below_tcp:
        with NamespaceNetwork(topology) as network, _create_nodes(plan, topology, network.node_homes) as cluster:
            yield NetnsCluster(cluster, network)
    else:
        with _create_nodes(plan, topology) as cluster:
            yield LiveTestbed(cluster)


def _create_nodes(
    plan: RunPlan, topology: Topology, homes: Mapping[str, NodeLocation] | None = None
) -> AbstractContextManager[ProcessCluster]:
    if plan.previous:
        return mixed_cluster(plan.previous, topology, homes)
    command = command_without(plan.broken) if plan.broken else NODE_COMMAND
    return ProcessCluster.create(topology, command=command, homes=homes)
