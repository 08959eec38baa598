"""One timer for all deadlines."""

import asyncio
import itertools
from math import inf

from kvstore.client.rpc.request_timeouts import LATE_GRACE_S, LATE_S, SWEEP_S_MAX, SWEEP_S_MIN, DeadlineTimer
from tests.support.client.virtual_time import SkippingLoop, now, run


def watch(deadlines: list[float]) -> tuple[DeadlineTimer, list[float]]:
    """Return a timer for these deadlines, and the times at which it fired."""
    loop, seen = asyncio.get_running_loop(), list[float]()

    def sweep(instant: float) -> float | None:
        seen.append(instant)
        deadlines[:] = [deadline for deadline in deadlines if deadline > instant]
        return min(deadlines, default=None)

    return DeadlineTimer(loop, loop.time, sweep), seen


def test_the_timer_fires_in_time_and_then_stops() -> None:
    async def scenario() -> None:
        began = now()
        alarm, seen = watch([began + 0.1, began + 0.6])
        alarm.wake_by(began + 0.1)
        await asyncio.sleep(10)
        assert [round(instant - began, 3) for instant in seen] == [0.1, 0.35, 0.6]
        assert alarm.fires_at == inf

    run(scenario())


def test_an_earlier_deadline_moves_the_timer_and_a_later_one_does_not() -> None:
    async def scenario() -> None:
        began = now()
        alarm, seen = watch([began + 5])
        alarm.wake_by(began + 5)
        alarm.wake_by(began + 0.05)
        alarm.wake_by(began + 0.2)
        await asyncio.sleep(0.06)
        assert [round(instant - began, 3) for instant in seen] == [0.05]
        alarm.stop()

    run(scenario())


def test_the_timer_has_a_minimum_and_a_maximum_interval() -> None:
    async def scenario() -> None:
        began = now()
        alarm, seen = watch([began + 100])
        alarm.wake_by(began - 1)
        assert alarm.fires_at == began + SWEEP_S_MIN
        await asyncio.sleep(2)
        pauses = [later - earlier for earlier, later in itertools.pairwise(seen)]
        assert max(pauses) < SWEEP_S_MAX * 1.01
        alarm.stop()
        count = len(seen)
        await asyncio.sleep(2)
        assert len(seen) == count

    run(scenario())


def test_the_timer_waits_briefly_after_the_process_was_stopped() -> None:
    async def scenario() -> None:
        alarm, seen = watch([now() + 0.2])
        alarm.wake_by(now() + 0.2)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SkippingLoop)
        loop.jump(0.2 + LATE_S * 1.1)
        woken = now()
        alarm.fire()
        assert seen == []
        await asyncio.sleep(LATE_GRACE_S * 1.1)
        assert len(seen) == 1 and seen[0] - woken < LATE_GRACE_S * 1.01

    run(scenario())
