"""Several workloads at once on one cluster, each in a keyspace of its own, under the same faults."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

from chaos.fault_intervals import intervals_of
from chaos.recording import CheckResult, Recording
from chaos.runner.run import Run, RunResult


async def run_together(runs: Sequence[Run], disturb: Callable[[], Awaitable[None]]) -> list[RunResult]:
    """Execute the runs up to the last reads. `disturb` starts when all clients are at work, and must undo its
    faults.
    """
    at_work = asyncio.Barrier(len(runs) + 1)
    is_over = asyncio.Event()

    async def wait(_: Run) -> None:
        await at_work.wait()
        await is_over.wait()

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run.execute(wait)) for run in runs]
        await at_work.wait()
        await disturb()
        is_over.set()
    return [task.result() for task in tasks]


def recording_of(
    runs: Sequence[Run],
    results: Sequence[RunResult],
    check_results: Iterable[CheckResult],
    *,
    again: str,
    began_at: float,
    notes: Iterable[str] = (),
) -> Recording:
    """Return one recording of all runs. The keys of the workloads must differ, so that each is checked alone."""
    injected = sorted((done for each in results for done in each.faults), key=lambda done: done.at)
    first = runs[0]
    return Recording(
        world=first.cluster.name,
        mode=", ".join(dict.fromkeys(run.workload.config.mode for run in runs)),
        workload=", ".join(dict.fromkeys(run.workload.name for run in runs)),
        seed=first.seed,
        again=again,
        began_at=began_at,
        seconds=max(each.seconds for each in results),
        nodes=tuple(first.cluster.machines),
        history=tuple(sorted((done for each in results for done in each.history), key=lambda done: done.invoked_at)),
        faults=intervals_of(injected),
        check_results=tuple(check_results),
        notes=tuple(dict.fromkeys([*notes, *(note for each in results for note in each.notes)])),
    )
