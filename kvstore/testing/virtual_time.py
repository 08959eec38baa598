"""Gives an application the time of the simulation. pytest and kvstore keep the real clocks.

time-machine replaces the wall clock within the interpreter, which includes `datetime.now`. It leaves `sleep` and the
monotonic clocks alone, so these are replaced by name. The standard library keeps them, because it waits for real
processes and sockets with them.
"""

import datetime
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from math import ceil
from threading import current_thread
from types import ModuleType
from typing import Any, ClassVar, Final

from pytest import MonkeyPatch
lazy import time_machine

from kvstore.core.errors import InvalidRequest
from kvstore.sim.scheduler import SimClock
from kvstore.testing.frames import is_application, is_tool
from kvstore.testing.sim_cluster import SimCluster
from kvstore.testing.threads import SimThread

TICKS_PER_S: Final = 2**20
"""A power of two makes the difference of two monotonic readings exact, whatever real time the clock has begun at."""
YEARS: Final = range(1971, 2200)
"""Those in which a simulation can begin. Nanoseconds since 1970 must fit into 64 bits."""


@contextmanager
def beginning_on(date: object) -> Iterator[None]:
    """Let simulations begin on the `date` of a marker, if it has one. Raises InvalidRequest."""
    with MonkeyPatch.context() as patch:
        if date is not None:
            patch.setattr(SimClock, "epoch", _seconds_since_1970(fixed_date(date)) * 10**6)
        yield


def fixed_date(date: object) -> object:
    """Return the `date` of a marker, with the next whole second of the real clock in place of "now"."""
    if date != "now":
        return date
    return f"{datetime.datetime.fromtimestamp(ceil(time.time()), datetime.UTC):%Y-%m-%d %H:%M:%S}"


def _seconds_since_1970(date: object) -> int:
    with suppress(ValueError):
        moment = datetime.datetime.fromisoformat(str(date))
        if moment.year in YEARS:
            return int(moment.replace(tzinfo=moment.tzinfo or datetime.UTC).timestamp())
    raise InvalidRequest(
        f"date takes a day or time from {YEARS[0]} to {YEARS[-1]}, such as '2028-02-29' or '2028-02-29 23:59', "
        f"or 'now', not {date!r}"
    )


@contextmanager
def virtual_time(cluster: SimCluster, *, has_seeds: bool) -> Iterator[None]:
    """Let virtual time pass in the application's `time.sleep`. With seeds, its clocks show that time, too."""
    clock = _Clock(cluster, has_seeds)
    replacements = [_Replacement(time.sleep, _Clock.sleep)]
    if has_seeds:
        replacements += [_Replacement(real, _Clock.monotonic) for real in (time.monotonic, time.perf_counter)]
        replacements += [_Replacement(real, _Clock.monotonic_ns) for real in (time.monotonic_ns, time.perf_counter_ns)]
    by_id = {id(each.real): each for each in replacements}

    with MonkeyPatch.context() as patch, _wall_clock(clock) if has_seeds else nullcontext():
        patch.setattr(_Replacement, "clock", clock)

        # `from time import sleep` copies the function. `vars` would load a lazy module, which has another type.
        modules = [vars(each) for each in list(sys.modules.values()) if type(each) is ModuleType]
        for module in (vars(time), *filter(is_application, modules)):
            for name in [name for name, value in list(module.items()) if id(value) in by_id]:
                patch.setitem(module, name, by_id[id(module[name])])
        yield


class _Clock:
    """The application's view of virtual time.

    Each reading adds a microsecond. Code takes no virtual time, but may use timestamps as unique keys, or divide by the
    difference of two readings.
    """

    def __init__(self, cluster: SimCluster, has_seeds: bool) -> None:
        self._cluster = cluster
        self._has_seeds = has_seeds
        self._test_thread = current_thread()
        self._readings = 0
        origin = cluster._loop.origin
        self._origins: dict[object, int] = {time.monotonic: origin, time.monotonic_ns: origin} if origin else {}
        """The real seconds at which each monotonic clock begins. A module may have read it during its import."""

    def governs_thread(self) -> bool:
        return current_thread() is self._test_thread or isinstance(current_thread(), SimThread)

    def sleep(self, real: Callable[[float], None], seconds: float) -> None:
        is_virtual = seconds > 0 and self._cluster._loop.may_block()
        if is_virtual:
            self._cluster.sleep(seconds)
        if not (is_virtual and self._has_seeds):  # a test without seeds may wait for a real thread or process
            real(seconds)

    def monotonic(self, real: Callable[[], float]) -> float:
        if not self._has_seeds:
            return real()
        return self._origins.setdefault(real, ceil(real())) + self._read_seconds()

    def monotonic_ns(self, real: Callable[[], int]) -> int:
        if not self._has_seeds:
            return real()
        return self._origins.setdefault(real, ceil(real() / 1e9)) * 10**9 + round(self._read_seconds() * 1e9)

    def _read_seconds(self) -> float:
        self._readings += 1
        return (round(self._cluster.now * TICKS_PER_S) + self._readings) / TICKS_PER_S

    def wall_ns(self, *, is_counted: bool) -> int:
        self._readings += is_counted
        return (SimClock.epoch + self._cluster._cluster.now + self._readings) * 1000


class _Replacement:
    """Stands for a function of `time`. A module that is imported during a test keeps it, so it serves all tests."""

    clock: ClassVar[_Clock | None] = None

    def __init__(self, real: Callable[..., Any], virtual: Callable[..., Any]) -> None:
        self.__name__ = virtual.__name__
        self.real = real
        self._virtual = virtual

    def __call__(self, *arguments: Any) -> Any:
        clock = self.clock
        if clock is not None and is_application(sys._getframe(1).f_globals) and clock.governs_thread():
            return self._virtual(clock, self.real, *arguments)
        return self.real(*arguments)


@contextmanager
def _wall_clock(clock: _Clock) -> Iterator[None]:
    has_freezegun = datetime.datetime.__name__ == "FakeDatetime"
    if has_freezegun or time_machine.escape_hatch.is_travelling():  # the test has chosen its own date
        yield
        return

    def time_ns() -> int:
        caller = sys._getframe(1).f_globals
        if is_tool(caller):
            return time_machine.escape_hatch.time.time_ns()
        # Neither the level of logging nor a real thread may change a run.
        return clock.wall_ns(is_counted=is_application(caller) and clock.governs_thread())

    with time_machine.travel(0, tick=False) as traveller:
        traveller.time_ns = time_ns  # type: ignore[method-assign]
        yield
