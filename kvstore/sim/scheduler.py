"""Scheduler: the event heap with virtual time; the trace that identifies a run; random numbers, clocks, timers.

Random numbers come in streams, one generator per concern, so that an extra draw in one place changes nothing elsewhere.

A machine has two clocks: a monotonic one, which may run too fast or too slow, and a wall clock, which can be set. The
monotonic clock is the CLOCK_BOOTTIME of real nodes: it continues while the machine is suspended.
"""

from array import array
from collections.abc import Callable
from hashlib import sha256
from heapq import heapify, heappop, heappush
from random import Random
from typing import Any

from kvstore.core.ids import Instant, Millis
from kvstore.faults.units import MILLI, SECOND, TRUE_RATE, Micros

_Entry = tuple[Micros, int, Callable[..., None], tuple[Any, ...]]
_HASH_BATCH = 2_048
"""Events that are collected before they are hashed."""


class Trace:
    """SHA-256 over the time and sequence number of every event, and optionally a readable log."""

    __slots__ = ("_hash", "on_line", "unhashed")

    def __init__(self, on_line: Callable[[str], None] | None = None) -> None:
        self._hash = sha256()
        self.on_line = on_line
        self.unhashed: list[int] = []
        """The scheduler appends the numbers of each event here."""

    def hash_events(self) -> None:
        """Add the collected numbers to the hash."""
        self._hash.update(array("q", self.unhashed))
        self.unhashed.clear()

    def log(self, at: Micros, text: str) -> None:
        """Write a line of the readable log; it is not part of the hash."""
        if self.on_line is not None:
            self.on_line(f"{at / SECOND:11.6f} {text}")

    def digest(self) -> str:
        """Return the hash. Two runs are equal if their hashes are."""
        self.hash_events()
        return self._hash.hexdigest()


class Scheduler:
    """Runs events in order of virtual time, and those of one instant in the order in which they were scheduled."""

    __slots__ = ("_heap", "_sequence", "events", "is_interrupted", "now", "trace")

    def __init__(self, trace: Trace) -> None:
        self.now: Micros = 0
        self.trace = trace
        self.events = 0
        self.is_interrupted = False
        """An event sets this to make `run_until` return after it."""
        self._sequence = 0
        self._heap: list[_Entry] = []

    def post(self, at: Micros, act: Callable[..., None], *args: Any) -> None:
        """Schedule `act(*args)` for that instant, or for now if it has passed."""
        self._sequence += 1
        heappush(self._heap, (at if at > self.now else self.now, self._sequence, act, args))

    def after(self, delay: Micros, act: Callable[..., None], *args: Any) -> None:
        """Schedule `act(*args)` after a delay, which must not be negative."""
        self._sequence += 1
        heappush(self._heap, (self.now + delay, self._sequence, act, args))

    def skip(self, duration: Micros) -> None:
        """Let time pass without events, as if all machines were suspended. Overdue events run at its end."""
        self.now += duration
        self._heap[:] = [(max(at, self.now), sequence, act, args) for at, sequence, act, args in self._heap]
        heapify(self._heap)

    def run_until(self, end: Micros, until: Callable[[], bool] | None = None) -> bool:
        """Run events up to `end`, or until `until()` holds (checked after each event). Return whether it held.

        It also returns after an event that sets `is_interrupted`.
        """
        heap = self._heap
        unhashed = self.trace.unhashed
        self.is_interrupted = False
        while heap and heap[0][0] <= end:
            self.now, sequence, act, args = heappop(heap)
            self.events += 1
            unhashed += (self.now, sequence)
            if not sequence % _HASH_BATCH:
                self.trace.hash_events()
            act(*args)
            if until is not None and until():
                return True
            if self.is_interrupted:
                return False
        self.now = max(self.now, end)
        return until is not None and until()


# ── random numbers ────────────────────────────────────────────────────────────────────────────────────────────────────


class RandomStreams:
    """All random numbers of one simulation.

    >>> RandomStreams("7").stream("network").random() == RandomStreams("7").stream("network").random()
    True
    """

    __slots__ = ("seed",)

    def __init__(self, seed: str) -> None:
        self.seed = seed

    def stream(self, name: str) -> Random:
        """Return a new generator for a concern. Seeded by text, which Python hashes the same everywhere."""
        return Random(f"{self.seed}/{name}")


def happens(rng: Random, per_mille: int) -> bool:
    """Return whether an event of that probability happens. Draws nothing if the probability is 0."""
    return per_mille > 0 and rng.random() * 1000 < per_mille


def between(rng: Random, low: int, high: int) -> int:
    """Return a whole number from low to high, both included; several times as fast as `randint`."""
    return low + int(rng.random() * (high - low + 1))


# ── clocks of a machine ───────────────────────────────────────────────────────────────────────────────────────────────

WALL_EPOCH: Micros = 1_750_000_000 * TRUE_RATE
"""The time of a correct wall clock at the start of the run."""


class SimClock:
    """Both clocks of one machine. They survive its processes and run on while it is suspended or a process is stopped.

    >>> clock = SimClock(start=5_000_000)
    >>> clock.set_rate(1_100_000, now=0)
    >>> clock.monotonic(1_000_000)
    6100
    >>> clock.when(Millis(6_100), 0)
    1000000
    """

    __slots__ = ("_base", "_since", "rate", "wall_offset")

    epoch = WALL_EPOCH
    """A seeded test that needs the real date replaces it."""
    counts_suspension = True
    """False: nodes read CLOCK_MONOTONIC instead, as a mutation test in `chaos/mutations` does."""

    def __init__(self, start: Micros = 0, rate: int = TRUE_RATE, wall_offset: Micros = 0) -> None:
        self._base = start
        self._since = 0
        self.rate = rate
        self.wall_offset = wall_offset

    def set_rate(self, rate: int, now: Micros) -> None:
        """Change the rate from now on."""
        self._base = self._running(now)
        self._since = now
        self.rate = rate

    def suspended(self, duration: Micros) -> None:
        """Record that the machine was suspended for this long."""
        if not self.counts_suspension:
            self._base -= duration * self.rate // TRUE_RATE

    def stood_still(self, duration: Micros) -> None:
        """Record that neither clock has counted this time."""
        self._base -= duration * self.rate // TRUE_RATE
        self.wall_offset -= duration

    def _running(self, now: Micros) -> Micros:
        return self._base + (now - self._since) * self.rate // TRUE_RATE

    def monotonic(self, now: Micros) -> Millis:
        return Millis(self._running(now) // MILLI)

    def instant(self, now: Micros) -> Instant:
        """Return both clocks as a process reads them."""
        running = self._base + (now - self._since) * self.rate // TRUE_RATE
        wall = self.epoch + now + self.wall_offset
        return tuple.__new__(Instant, (running // MILLI, wall // MILLI if wall > 0 else 0))  # thrice as fast

    def when(self, monotonic: Millis, now: Micros) -> Micros:
        """Return the first true instant, not before now, at which the monotonic clock reaches that time."""
        at = self._since - (self._base - monotonic * MILLI) * TRUE_RATE // self.rate
        return at if at > now else now


class WakeUpTimer:
    """The timer of a process, which is set by the monotonic clock of its machine.

    Nearly every step sets it, mostly to the same time or a later one. So one alarm stays in the heap, and is renewed if
    it fires too early.
    """

    __slots__ = ("_alarm_at", "_clock", "_generation", "_on_due", "_requested", "_scheduler", "_usual_rate", "due_at")

    def __init__(self, scheduler: Scheduler, clock: SimClock, on_due: Callable[[], None]) -> None:
        self._scheduler = scheduler
        self._clock = clock
        self._on_due = on_due
        self._usual_rate = clock.rate
        self.due_at: Micros | None = None
        self._requested: Millis | None = None
        """The time from which `due_at` was computed; None after a change of the clock."""
        self._alarm_at: Micros | None = None
        self._generation = 0
        """Rises with each `cancel`, so that earlier alarms are ignored."""

    def set(self, when: Millis | None) -> None:
        """Call `on_due` at this time of the monotonic clock, in place of the earlier one; None: never."""
        if when is not None and when == self._requested and self._alarm_at is not None:
            return
        self._requested = when
        self.due_at = None if when is None else self._clock.when(when, self._scheduler.now)
        self._set_alarm()

    def cancel(self) -> None:
        self._generation += 1
        self.due_at = self._alarm_at = None

    def postpone(self, suspended_us: Micros) -> None:
        """Handle the end of a suspension of the machine, during which timers stood still."""
        self._requested = None
        if self.due_at is not None:
            self.due_at = self.due_at + suspended_us
            self._alarm_at = None
            self._set_alarm()

    def set_clock_rate(self, rate: int) -> None:
        """Change the rate of the monotonic clock, and move the timer accordingly."""
        wanted = self._clock.monotonic(self.due_at) if self.due_at is not None else None
        self._clock.set_rate(rate, self._scheduler.now)
        self._requested = None
        self.set(wanted)

    def reset_clocks(self) -> None:
        """Reset the rate and the wall clock; the monotonic clock continues from its current value."""
        self._clock.wall_offset = 0
        if self._clock.rate != self._usual_rate:
            self.set_clock_rate(self._usual_rate)

    def _set_alarm(self) -> None:
        due_at = self.due_at
        if due_at is not None and (self._alarm_at is None or due_at < self._alarm_at):
            self._alarm_at = due_at
            self._scheduler.post(due_at, self._on_alarm, self._generation, due_at)

    def _on_alarm(self, generation: int, at: Micros) -> None:
        if generation != self._generation or at != self._alarm_at:
            return
        self._alarm_at = None
        if self.due_at is not None and self.due_at <= at:
            self._on_due()
        else:
            self._set_alarm()
