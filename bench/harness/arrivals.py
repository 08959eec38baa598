"""Open-loop load: calls are due at the times of a Poisson process, whether or not earlier calls have ended.

Latency counts from the time at which a call was due. A stalled store or generator therefore delays every call of the
stall, and not only the few that a closed loop has in progress (coordinated omission).
"""

import asyncio
import ctypes
import os
import random
import time
from collections.abc import Iterator
from typing import Self

_TFD_TIMER_ABSTIME = 1


def poisson_times(rate: float, start_ns: int, seed: int) -> Iterator[int]:
    """Yield the nanoseconds at which calls are due, `rate` a second on average, without end."""
    gap_s, due = random.Random(f"arrivals {seed}").expovariate, float(start_ns)
    while True:
        due += gap_s(rate) * 1e9
        yield int(due)


class Timer:
    """A timerfd of Linux in the event loop. The loop's own timers round to milliseconds, the latency of a whole put."""

    def __enter__(self) -> Self:
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._fd: int = self._libc.timerfd_create(time.CLOCK_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
        if self._fd < 0:
            raise OSError(ctypes.get_errno(), "timerfd_create failed")
        self._times = (ctypes.c_long * 4)()  # struct itimerspec: an interval, then the time of expiry
        self._expired = asyncio.Event()
        asyncio.get_running_loop().add_reader(self._fd, self._on_expiry)
        return self

    def __exit__(self, *_: object) -> None:
        asyncio.get_running_loop().remove_reader(self._fd)
        os.close(self._fd)

    def _on_expiry(self) -> None:
        os.read(self._fd, 8)
        self._expired.set()

    async def sleep_until(self, at_ns: int) -> None:
        """Return at this reading of `time.perf_counter_ns`, which is the monotonic clock on Linux."""
        self._times[2], self._times[3] = divmod(at_ns, 1_000_000_000)
        self._expired.clear()
        if self._libc.timerfd_settime(self._fd, _TFD_TIMER_ABSTIME, self._times, None) < 0:
            raise OSError(ctypes.get_errno(), "timerfd_settime failed")
        await self._expired.wait()
