"""A job queue whose workers fail, stall and die: no job is lost, and none takes effect twice.

    put     the key is the job, unique in the run
    take    output the number of the attempt
    release output the number of the attempt that a shutdown has interrupted, which may therefore come again
    scan    at the end: the jobs in `effect/`, once for each committed transaction, and the dead and remaining ones

A worker finishes a job in a transaction that writes a new key. If the job's name ends with `+`, that transaction also
adds the job without this sign. A worker dies by a cancellation, after which it does not touch its job. Only in a
`with` block is that a shutdown, which returns the job. Work in such a block outlasts the visibility timeout.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Sequence
from itertools import count
from typing import Final, cast

from chaos.checkers.verdict import Checked, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig, check_readable, final_reads, read_back
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.core.errors import LockLost
from kvstore.layers.queues.job import AsyncJob
from kvstore.layers.queues.queue import AsyncQueue

NOT_LOST: Final = "no job is lost"
ONCE: Final = "a job takes effect once"
ONE_WORKER: Final = "an attempt has one worker"
DRAINS: Final = "every job ends"
EFFECTS: Final = "effect/"
DEAD: Final = "jobs/dead/"
REMAINING: Final = "jobs/due/"
VISIBILITY_S: Final = 0.5
LIFE_S_MAX: Final = 4.0
DRAIN_S: Final = 120.0


def _queue_of(me: RecordingClient) -> AsyncQueue[bytes]:
    return me.db.queue("jobs", visibility=VISIBILITY_S, attempts=4, backoff=0.05)


class Queues(Workload):
    """The clients add jobs, and the background clients are the workers."""

    name = "queue"
    about = "a queue with dying workers loses no job, and each takes effect once"
    modes = (LEADER,)
    clients = 2
    background_clients = 3
    pause_s = 0.55
    provoked_errors = (LockLost,)  # workers stall
    mix = (("finish", 10), ("stall", 2), ("extend", 2), ("retry", 3), ("die", 2), ("reject", 1), ("block", 4))

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._numbers = count()

    async def turn(self, me: RecordingClient) -> None:
        name = f"j{next(self._numbers)}" + me.rng.choice(("", "", "+"))

        async def put() -> CallResult:
            await _queue_of(me).put(name.encode(), delay=me.rng.choice((0, 0, 0.4)))
            return CallResult()

        await me.call("put", name, None, put())

    async def run_in_background(self, me: RecordingClient, ready: Callable[[], None]) -> None:
        ready()
        while True:
            # A timeout would count as the failure of a job, so only a cancellation is a shutdown.
            async with asyncio.TaskGroup() as group:
                worker = group.create_task(self._live(me))
                await asyncio.wait([worker], timeout=me.rng.uniform(0, LIFE_S_MAX))
                worker.cancel()

    async def _live(self, me: RecordingClient) -> None:
        await me.try_unrecorded("take", self._work(me))
        await asyncio.sleep(self.pause_s)

    async def _work(self, me: RecordingClient) -> None:
        async for job in _queue_of(me):
            me.record_event("take", job.value.decode(), job.attempt)
            kind = self.draw_kind(me)
            if kind != "die":
                await me.try_unrecorded(kind, self._handle(me, job, kind))

    async def _handle(self, me: RecordingClient, job: AsyncJob[bytes], kind: str) -> None:
        async def stall() -> None:
            if kind == "stall":
                await asyncio.sleep(me.rng.uniform(0, 1.5 * VISIBILITY_S))

        async def take_effect(tx: AsyncTransaction[bytes]) -> None:
            await stall()
            if kind == "block":
                await tx.get(EFFECTS)  # takes the snapshot, so that the job is renewed after it
                await asyncio.sleep(me.rng.uniform(0, 2 * VISIBILITY_S))
            await job.finish(tx=tx)
            await tx.put(f"{EFFECTS}{next(self._numbers)}", job.value)
            if job.value.endswith(b"+"):
                await _queue_of(me).put(job.value[:-1], tx=tx)
            await stall()

        async def commit() -> None:
            await me.db.run_transaction(take_effect, level=me.rng.choice(("serializable", "snapshot")))

        if kind == "extend":
            await me.try_unrecorded("extension", job.extend())
        if kind == "retry":
            await job.retry()
        elif kind == "reject":
            await job.reject()
        elif kind == "block":
            await _in_block(me, job, commit)
        else:
            await commit()

    async def finish(self, me: RecordingClient) -> None:
        until = me.calls.now() + DRAIN_S
        while me.calls.now() < until:
            if await me.try_unrecorded("scan", _jobs_in(me, REMAINING)) == CallResult(()):
                break
            await asyncio.sleep(VISIBILITY_S)
        await read_back(me, (EFFECTS, DEAD, REMAINING), lambda me, key: me.call("scan", key, None, _jobs_in(me, key)))

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        return list(check_readable(history)) or check(history)


async def _in_block(me: RecordingClient, job: AsyncJob[bytes], work: Callable[[], Awaitable[None]]) -> None:
    async with job:
        try:
            await work()
        except asyncio.CancelledError:
            me.record_event("release", job.value.decode(), job.attempt)
            raise


async def _jobs_in(me: RecordingClient, prefix: str) -> CallResult:
    """Read in a transaction, because a plain scan may miss a job that moves."""
    async with me.db.transaction() as tx:
        return CallResult(tuple([value.decode() async for _, value in tx.scan(prefix)]))


def check(history: Sequence[Operation]) -> Iterator[CheckResult]:
    """Check that each job that was added has ended in exactly one way, and that no other one has."""
    final = {prefix: cast(tuple[str, ...], scan.output) for prefix, scan in final_reads(history).items()}
    added = {each.key: each.outcome for each in history if each.kind == "put" and each.outcome is not Outcome.FAILED}
    added.update({job[:-1]: Outcome.OK for job in final[EFFECTS] if job.endswith("+")})
    found = Counter[Hashable](final[EFFECTS] + final[DEAD] + final[REMAINING])
    takes = Counter((each.key, each.output) for each in history if each.kind == "take")
    takes.subtract((each.key, each.output) for each in history if each.kind == "release")
    findings = {
        NOT_LOST: [f"{job} is gone" for job, outcome in added.items() if outcome is Outcome.OK and not found[job]],
        ONCE: [f"{job} is found {times} times" for job, times in found.items() if times > 1]
        + [f"{job} was never added" for job in found if job not in added],
        ONE_WORKER: [f"{times} workers got attempt {nth} of {job}" for (job, nth), times in takes.items() if times > 1],
        DRAINS: [f"{job} is still in the queue" for job in final[REMAINING]],
    }
    for name, texts in findings.items():
        checked = Checked(len(takes), "attempt") if name == ONE_WORKER else Checked(len(added), "job")
        yield CheckResult(check=name, verdict=verdict_of(tuple(texts), checked=checked))
