"""Load generator for kvstore: `python -m bench.stores.kvstore_load PLAN`, where PLAN is a `LoadPlan` in JSON.

It uses one instance of the public client, as an application does, on uvloop: `outstanding` coroutines, each with one
call in progress. The cost of the client is part of the cost of kvstore, and is printed as such.

A call counts only if it succeeded: a get must find the 100 bytes that were loaded. Before the window opens, a value is
written and read back.
"""

import asyncio
import sys
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Protocol

lazy import uvloop

from bench.harness.arrivals import Timer, poisson_times
from bench.harness.processes import ProcessGone
from bench.harness.workload import (
    TRANSACTIONS,
    FailureCounter,
    LoadFailed,
    LoadPlan,
    LoadResult,
    MeasuredWindow,
    OperationSource,
    as_loaded,
)
from bench.stores.kvstore_transactions import transactions_of
from kvstore.core.errors import KvError
lazy from kvstore.client import AsyncClient

KEYSPACE = "bench"
SIBLINGS, LAST_WRITER_WINS = "siblings", "lww"
"""How a leaderless keyspace handles concurrent writes."""
PRELOAD_OUTSTANDING = 16
TICK_S = 0.02
FAILED_CALL_PAUSE_S = 0.005
"""Pause after an error, so that a store that refuses every call is not called in a tight loop."""
DRAIN_S_MAX = 30.0


class LoadTarget(Protocol):
    """The client methods that the load uses."""

    async def put(self, key: bytes, value: bytes, /) -> object: ...

    async def get(self, key: bytes, /) -> bytes | None: ...

    async def put_many(self, items: Mapping[bytes, bytes], /) -> object: ...


class Leaderless(LoadTarget, Protocol):
    """The client methods for a leaderless keyspace: puts and reads that return versions, and puts that replace one."""

    async def put(self, key: bytes, value: bytes, /, *, context: Any = None) -> object: ...

    async def put_many(self, items: Mapping[bytes, bytes], /) -> Mapping[bytes, object]: ...

    async def read_many(self, keys: Iterable[bytes], /) -> Mapping[bytes, object]: ...


class ContextWriter:
    """Puts to a leaderless keyspace that keeps siblings, with the version that this client wrote last as context.

    A put without a context would add a sibling each time. Two concurrent puts to one key still become siblings, and a
    get returns the newest of them.
    """

    def __init__(self, db: Leaderless) -> None:
        self._db, self._versions = db, dict[bytes, object]()
        self.get = db.get

    async def put(self, key: bytes, value: bytes, /) -> object:
        self._versions[key] = version = await self._db.put(key, value, context=self._versions.get(key))
        return version

    async def put_many(self, items: Mapping[bytes, bytes], /) -> object:
        versions = await self._db.put_many(items)
        self._versions.update(versions)
        return versions

    async def load_versions(self, workload: OperationSource) -> None:
        """Read the version of every key, because another client has loaded them."""
        for puts in workload.every_key():
            self._versions.update(await self._db.read_many(puts))


Call = Coroutine[Any, Any, None]


async def put_or_get(db: LoadTarget, key: bytes, value: bytes | None) -> None:
    """Run one operation. Raises LoadFailed if a get does not find the loaded value."""
    if value is not None:
        await db.put(key, value)
    else:
        as_loaded(key, await db.get(key))


async def put_all(db: LoadTarget, puts: Mapping[bytes, bytes]) -> None:
    """Write one batch; `put_many` raises if a key of it could not be written."""
    await db.put_many(puts)


async def count_call(call: Call, since_ns: int, tally: FailureCounter) -> None:
    """Run a call, and record its failure or the time from `since_ns` to its end."""
    try:
        await call
    except (KvError, LoadFailed) as error:
        tally.failed(f"{type(error).__name__}: {error}")
    else:
        tally.ended(time.perf_counter_ns() - since_ns)


async def drive_open(calls: Iterator[Call], schedule: Iterable[tuple[int, FailureCounter]], outstanding: int) -> None:
    """Start each call when it is due, and record it in its tally. With `outstanding` calls in progress the next one
    waits, which counts as latency.
    """
    room = asyncio.Semaphore(outstanding)
    with Timer() as timer:
        async with asyncio.TaskGroup() as group:
            for due, tally in schedule:
                if due > time.perf_counter_ns():
                    await timer.sleep_until(due)
                await room.acquire()
                if (call := next(calls, None)) is None:
                    return
                group.create_task(count_call(call, due, tally)).add_done_callback(lambda _: room.release())


async def keep_calling(calls: Iterator[Call], tally: FailureCounter) -> None:
    """Run calls one after the other, as one of the `outstanding` coroutines."""
    for call in calls:
        started = time.perf_counter_ns()
        try:
            await call
        except (KvError, LoadFailed) as error:
            tally.failed(f"{type(error).__name__}: {error}")
            await asyncio.sleep(FAILED_CALL_PAUSE_S)
        else:
            tally.ended(time.perf_counter_ns() - started)


async def drive(calls: Iterator[Call], outstanding: int, tally: FailureCounter) -> None:
    """Distribute `calls` over `outstanding` coroutines, until there are no more and each is answered."""
    async with asyncio.TaskGroup() as group:
        for _ in range(outstanding):
            group.create_task(keep_calling(calls, tally))


async def preload(db: LoadTarget, workload: OperationSource) -> None:
    """Write every key once. Raises LoadFailed unless all of them were acknowledged."""
    tally = FailureCounter()
    await drive((put_all(db, puts) for puts in workload.every_key()), PRELOAD_OUTSTANDING, tally)
    if tally.errors:
        raise LoadFailed(f"loading the keys failed: {tally.first_error}")


async def check_read_after_write(db: LoadTarget, workload: OperationSource) -> None:
    """Write a value and read it back. Raises LoadFailed."""
    for _ in range(3):
        key, value = workload.key(), workload.value()
        await db.put(key, value)
        found = await db.get(key)
        if found != value:
            raise LoadFailed(f"wrote {value!r} to {key!r}, read back {found!r}")


async def measure(db: LoadTarget, workload: OperationSource, plan: LoadPlan) -> LoadResult:
    """Warm up, measure, drain."""
    return await measure_calls(plan, lambda window: calls_of(db, workload, plan.op, window))


async def measure_calls(plan: LoadPlan, calls: Callable[[MeasuredWindow], Iterator[Call]]) -> LoadResult:
    """Warm up, measure and drain with any calls that end with the window."""
    window = MeasuredWindow(plan)
    window.begin(time.perf_counter_ns())
    ticking = asyncio.create_task(keep_time(window))
    try:
        async with asyncio.timeout(plan.warmup_s + plan.seconds + DRAIN_S_MAX):
            if plan.rate:
                times = poisson_times(plan.rate, time.perf_counter_ns(), plan.seed)
                await drive_open(calls(window), ((due, window) for due in times), plan.outstanding)
            else:
                await drive(calls(window), plan.outstanding, window)
            await ticking
    except TimeoutError as error:
        raise LoadFailed(f"calls were still unanswered {DRAIN_S_MAX:.0f} s after the window") from error
    finally:
        ticking.cancel()
    return window.result()


async def keep_time(window: MeasuredWindow) -> None:
    """Open and close the window on time, even if no call returns. A dead node ends the load."""
    try:
        while not window.over:
            await asyncio.sleep(TICK_S)
            window.advance(time.perf_counter_ns())
    except ProcessGone:
        window.over = True
        raise


def calls_of(db: LoadTarget, workload: OperationSource, op: str, window: MeasuredWindow) -> Iterator[Call]:
    """Yield calls until the window is over. Each is created when it is needed, so that none is left unawaited."""
    if op == "batch":
        batches = workload.batches()
        while not window.over:
            yield put_all(db, next(batches))
        return
    operations = workload.operations()
    while not window.over:
        yield put_or_get(db, *next(operations))


async def run(plan: LoadPlan) -> LoadResult | None:
    """Run the whole load with the public client. Return None if there is nothing to measure."""
    workload = OperationSource(plan.op, plan.key_count, plan.seed, plan.skew)
    async with AsyncClient("kv://" + ",".join(plan.endpoints)) as client:
        settings: dict[str, Any] = plan.settings
        name = plan.keyspace or KEYSPACE
        made = await client.create_keyspace(name, partitions=plan.partitions, if_absent=True, **settings)
        db: LoadTarget = client.keyspace(name)
        if made.is_leaderless and made.conflicts == SIBLINGS:
            db = ContextWriter(client.keyspace(name).with_options(resolver=LAST_WRITER_WINS))
        if plan.preload:
            await preload(db, workload)
        if plan.seconds <= 0:
            return None
        if not plan.preload and isinstance(db, ContextWriter) and plan.op != "get":
            await db.load_versions(workload)
        await check_read_after_write(db, workload)
        if plan.op in TRANSACTIONS:
            transacting, plan = client.keyspace(name), replace(plan, partitions=made.partitions)
            return await measure_calls(plan, lambda window: transactions_of(transacting, workload, plan, window))
        return await measure(db, workload, plan)


def main(store: str = "kvstore", load: Callable[[LoadPlan], Coroutine[Any, Any, LoadResult | None]] = run) -> int:
    """Run a load with the plan on the command line, and print its result. Return the exit status."""
    try:
        result = uvloop.run(load(LoadPlan.from_json(sys.argv[1])))
    except (LoadFailed, KvError, ProcessGone, OSError) as error:
        print(f"load on {store} failed: {type(error).__name__}: {error}", file=sys.stderr)
        return 1
    if result is not None:
        print(result.to_json())
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
