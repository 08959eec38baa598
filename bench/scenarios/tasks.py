"""The table `tasks` of `bench manual`: what new clients, pages, locks, watchers and jobs cost the servers.

Watchers and idle workers are woken at a fixed rate, so the table has CPU time instead of throughput. The servers' base
load is subtracted: that while the clients are connected but idle, and for watchers that of writes which nobody watches.
"""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from functools import partial
from random import randbytes, randrange
from typing import Any, ClassVar, Final

import click
import uvloop

from bench.compare import OURS
from bench.harness.paired import Rounds, take_turns
from bench.harness.report import Row, row_of
from bench.harness.store import BenchError, MeasuredStore
from bench.harness.workload import VALUE_BYTES, CpuSample, LoadResult
from bench.stores.task_clients import TASK_CLIENTS

VALUE: Final = bytes(VALUE_BYTES)
TURN_S: Final = 1.5
"""A turn takes up to about this long, with the `calls` of its task."""
BASE_LOAD_S: Final = 0.75
"""The base load is measured before every turn, because the speed of a machine changes."""
TURN_S_MAX: Final = 120.0
CPU_S_MIN: Final = 1e-6
"""A very short turn may take less CPU time than the base load."""


class Task(ABC):
    """One row of the table, at one store. Its clients stay connected for all rounds."""

    title: ClassVar[str]
    peer: ClassVar[str] = "etcd"
    calls: ClassVar[int]
    """Calls in a turn."""
    ops_per_call: ClassVar[int] = 1

    def __init__(self, store: MeasuredStore) -> None:
        self._new_client = partial(TASK_CLIENTS[store.generator], store.endpoints)
        self._opened = AsyncExitStack()

    async def fill(self, calls: int) -> None:  # noqa: B027
        """Write the data for this many calls."""

    async def begin(self) -> None:
        self._client = self._connect()

    @abstractmethod
    async def run(self, calls: int) -> None: ...

    async def run_base_load(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        await self._opened.aclose()

    def _connect(self) -> Any:
        client = self._new_client()
        self._opened.push_async_callback(client.close)
        return client

    async def _connect_to_queue(self) -> Any:
        client = self._connect()
        await client.open_queue(type(self).__name__)
        return client

    def _in_background(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._opened.push_async_callback(asyncio.wait, [task])
        self._opened.callback(task.cancel)


async def _at_rate(call: Callable[[], Awaitable[object]], calls: int, per_s: float) -> None:
    for _ in range(calls):
        await asyncio.gather(call(), asyncio.sleep(1 / per_s))


async def _wait_for(signals: asyncio.Semaphore, count: int) -> None:
    for _ in range(count):
        await signals.acquire()


class NewClient(Task):
    title = "new client: connect, get, close"
    calls = 100

    async def run(self, calls: int) -> None:
        for _ in range(calls):
            await asyncio.to_thread(self._client.get_with_new_client, b"key")


class Page(Task):
    title = "page of 10 values of 100 KB"
    calls = 200
    ROWS = 10
    KEYS = tuple(b"page:%03d" % number for number in range(100))

    async def fill(self, calls: int) -> None:
        writer = self._connect()
        for key in self.KEYS:
            await writer.put(key, randbytes(100_000))

    async def run(self, calls: int) -> None:
        for _ in range(calls):
            start = self.KEYS[randrange(len(self.KEYS) - self.ROWS)]
            if len(await self._client.page(start, self.ROWS)) != self.ROWS:
                raise BenchError("a page lacks rows")


class Lock(Task):
    title = "free lock: acquire, release"
    calls = 200

    async def run(self, calls: int) -> None:
        for _ in range(calls):
            await self._client.lock_and_release(b"lock")


class Watchers(Task):
    title = "event at one of 100 watchers"
    ops_per_call = 100
    PUTS_PER_S = 20
    calls = round(TURN_S * PUTS_PER_S)

    async def begin(self) -> None:
        await super().begin()
        self._events = asyncio.Semaphore(0)
        for _ in range(self.ops_per_call):
            events = self._connect().watch(b"watched:")
            await anext(events)
            self._in_background(self._count(events))

    async def _count(self, events: AsyncIterator[None]) -> None:
        async for _ in events:
            self._events.release()

    async def _write(self, prefix: bytes, calls: int) -> None:
        await _at_rate(lambda: self._client.put(b"%b%d" % (prefix, randrange(1_000)), VALUE), calls, self.PUTS_PER_S)

    async def run(self, calls: int) -> None:
        await self._write(b"watched:", calls)
        await _wait_for(self._events, calls * self.ops_per_call)

    async def run_base_load(self, seconds: float) -> None:
        await self._write(b"unwatched:", max(1, round(seconds * self.PUTS_PER_S)))


class FullQueue(Task):
    title = "job of a full queue, 8 workers"
    peer = "valkey"
    calls = 60
    ops_per_call = 8
    JOBS_LEFT = 1_000

    async def fill(self, calls: int) -> None:
        producer = await self._connect_to_queue()
        await producer.add_jobs([VALUE] * (calls * self.ops_per_call + self.JOBS_LEFT))

    async def begin(self) -> None:
        self._workers = [await self._connect_to_queue() for _ in range(self.ops_per_call)]

    async def run(self, calls: int) -> None:
        jobs = iter(range(calls * self.ops_per_call))

        async def work(worker: Any) -> None:
            for _ in jobs:
                await worker.take_and_finish_job()

        await asyncio.gather(*map(work, self._workers))


class IdleWorkers(Task):
    title = "job with 32 idle workers"
    peer = "valkey"
    WORKERS = 32
    JOBS_PER_S = 10
    calls = round(TURN_S * JOBS_PER_S)

    async def begin(self) -> None:
        self._producer = await self._connect_to_queue()
        self._finished = asyncio.Semaphore(0)
        for _ in range(self.WORKERS):
            self._in_background(self._work(await self._connect_to_queue()))

    async def _work(self, worker: Any) -> None:
        while True:
            await worker.take_and_finish_job()
            self._finished.release()

    async def run(self, calls: int) -> None:
        await _at_rate(partial(self._producer.add_jobs, [VALUE]), calls, self.JOBS_PER_S)
        await _wait_for(self._finished, calls)


TASKS: Final = (NewClient, Page, Lock, Watchers, FullQueue, IdleWorkers)
"""Reads come first, since etcd reads slowly after many writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskCost:
    """The CPU time for one operation, in the median round of each store."""

    task: str
    peer: str
    servers_us: float
    peer_servers_us: float
    ratio: float | None
    """The median over the rounds of the servers' time, divided by the peer's."""
    interval: tuple[float, float] | None
    rounds: int
    client_us: float
    peer_client_us: float
    background_cpu_share: float


class _Meter:
    """Measures the turns of a task at one store."""

    def __init__(self, task: Task, store: MeasuredStore, scale: float) -> None:
        self.task = task
        self.store = store
        self.calls = max(1, round(task.calls * scale))
        self._base_load_s = BASE_LOAD_S * scale

    async def warm_up(self) -> None:
        await self.task.begin()
        await self._spent_on(self.task.run(self.calls))

    async def turn(self) -> Row:
        """Return a row whose rate is the operations for one second of the servers' CPU time."""
        base = await self._spent_on(self.task.run_base_load(self._base_load_s))
        spent = await self._spent_on(self.task.run(self.calls))
        servers_s = max(CPU_S_MIN, spent.nodes_cpu_s - base.nodes_cpu_s / base.at * spent.at)

        result = LoadResult(
            ops=self.calls * self.task.ops_per_call,
            calls=self.calls,
            errors=0,
            seconds=servers_s,
            p50_us=0,
            p99_us=0,
            p999_us=0,
            cpu_seconds=spent.own_cpu_s,
            node_cpu_seconds=servers_s,
            other_cpu_share=spent.other_share(),
        )
        return row_of(self.store.name, self.task.title, 1, result)

    async def _spent_on(self, work: Awaitable[None]) -> CpuSample:
        pids = self.store.pids
        began = CpuSample.taken(pids)
        try:
            async with asyncio.timeout(TURN_S_MAX):
                await work
        except TimeoutError as error:
            raise BenchError(f"{self.task.title} did not end at {self.store.name} in {TURN_S_MAX:g} s") from error
        return CpuSample.taken(pids).since(began)


def measure_all(stores: Sequence[MeasuredStore], scale: float, flush_s: float, rounds: Rounds) -> list[TaskCost]:
    """Start the stores, and compare kvstore with the peer of each task. `scale` multiplies the length of a turn."""
    with ExitStack() as running:
        by_name = {store.name: running.enter_context(store) for store in stores}
        runner = running.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        pairs = [[_Meter(task(by_name[name]), by_name[name], scale) for name in (OURS, task.peer)] for task in TASKS]

        for meter in (meter for pair in pairs for meter in pair):
            running.callback(_close, runner, meter.task)
            runner.run(meter.task.fill(meter.calls * (rounds.most + 1)))
        time.sleep(flush_s)

        return [_compare(runner, pair, rounds) for pair in pairs]


def _compare(runner: asyncio.Runner, pair: Sequence[_Meter], rounds: Rounds) -> TaskCost:
    for meter in pair:
        runner.run(meter.warm_up())

    # The peer's rate divided by ours is our cost divided by the peer's.
    meters = {meter.store: meter for meter in pair}
    ours, peer = take_turns(list(meters), lambda store: runner.run(meters[store].turn()), OURS, rounds, _print_progress)

    for meter in pair:
        _close(runner, meter.task)
    return TaskCost(
        task=ours.op,
        peer=peer.store,
        servers_us=ours.node_cpu_us_per_op,
        peer_servers_us=peer.node_cpu_us_per_op,
        ratio=peer.ops_per_s_ratio,
        interval=peer.ops_per_s_interval,
        rounds=peer.rounds,
        client_us=ours.client_cpu_us_per_op,
        peer_client_us=peer.client_cpu_us_per_op,
        background_cpu_share=ours.background_cpu_share,
    )


def _close(runner: asyncio.Runner, task: Task) -> None:
    runner.run(task.close())


def _print_progress(row: Row) -> None:
    click.echo(f"{row.store} {row.op}: {row.node_cpu_us_per_op:,.0f} µs in the servers", err=True)


def as_markdown(costs: Sequence[TaskCost]) -> str:
    figures = ["servers' CPU µs", "the peer's", "÷ peer", "interval", "rounds", "client CPU µs", "the peer's"]
    lines = [f"| one operation | peer | {' | '.join(figures)} |", "|---|---|" + "--:|" * len(figures)]
    for cost in costs:
        cells = [
            cost.task,
            cost.peer,
            f"{cost.servers_us:,.0f}",
            f"{cost.peer_servers_us:,.0f}",
            f"{cost.ratio:.2f}",
            "–".join(f"{end:.2f}" for end in cost.interval or ()) or "–",
            str(cost.rounds),
            f"{cost.client_us:,.0f}",
            f"{cost.peer_client_us:,.0f}",
        ]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)
