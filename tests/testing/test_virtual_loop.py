"""The virtual event loop never sleeps, and detects tasks that would wait for ever."""

import asyncio
import time
from collections.abc import Iterator

import pytest

from kvstore.faults.units import SECOND
from kvstore.sim.scheduler import Scheduler, Trace
from kvstore.testing.cluster import Stuck
from kvstore.testing.virtual_loop import VirtualLoop


@pytest.fixture
def scheduler() -> Scheduler:
    return Scheduler(Trace())


@pytest.fixture
def loop(scheduler: Scheduler) -> Iterator[VirtualLoop]:
    loop = VirtualLoop(scheduler)
    yield loop
    loop.close()


def test_the_simulation_runs_while_all_tasks_wait(scheduler: Scheduler, loop: VirtualLoop) -> None:
    seen: list[int] = []
    for second in (1, 2, 3):
        scheduler.post(second * SECOND, seen.append, second)
    loop.run(asyncio.sleep(2.5))
    assert seen == [1, 2] and loop.time() == pytest.approx(2.5)


def test_an_event_of_the_simulation_wakes_the_loop_at_its_instant(scheduler: Scheduler, loop: VirtualLoop) -> None:
    async def main() -> float:
        event = asyncio.Event()
        scheduler.after(SECOND, loop.call_from_simulation, event.set)
        async with asyncio.timeout(10):
            await event.wait()
        return loop.time()

    assert loop.run(main()) == 1


def test_executor_calls_run_without_threads(loop: VirtualLoop) -> None:
    def fail() -> None:
        raise ValueError("no")

    assert loop.run(asyncio.to_thread(sum, [1, 2])) == 3
    with pytest.raises(ValueError, match="no"):
        loop.run(asyncio.to_thread(fail))


def test_a_cancelled_task_can_clean_up(loop: VirtualLoop) -> None:
    cleaned: list[float] = []

    async def wait() -> None:
        try:
            await loop.create_future()
        finally:
            await asyncio.sleep(1)
            cleaned.append(loop.time())

    with pytest.raises(Stuck, match="wait at"):
        loop.run(wait())
    assert cleaned == [1]


def test_only_the_main_task_may_make_a_blocking_call(loop: VirtualLoop) -> None:
    async def block() -> None:
        loop.run(asyncio.sleep(2))

    async def main() -> None:
        beside = asyncio.create_task(asyncio.sleep(1))
        await block()
        assert beside.done() and loop.time() == 2
        await asyncio.create_task(block())

    with pytest.raises(RuntimeError, match="await an async_client"):
        loop.run(main())


def test_long_waits_take_no_time(loop: VirtualLoop) -> None:
    before = time.process_time()
    loop.run(asyncio.sleep(100_000), patience_s=1e9)
    assert time.process_time() - before < 10, "it cannot have slept"
