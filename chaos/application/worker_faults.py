"""The faults that strike the application itself: a worker is killed and starts again, or it is paused."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

from chaos.application.calls import Call
from chaos.application.case import DELAY_S_MAX, PlannedFault
from kvstore.testing.workers import Process, Workers

KILL: Final = "kill-worker"
PAUSE: Final = "pause-worker"
WORKER_FAULTS: Final = (KILL, PAUSE)
MOMENTS: Final = ("before", "before", "during", "after", "later")
"""When a fault begins, relative to its call. `later` reaches a worker in a sleep, or in a call that waits."""
LATER_S_MAX: Final = (0.05, 1.0)


@dataclass(frozen=True, slots=True)
class Strike:
    """A fault of a worker that has happened."""

    kind: str
    worker: str
    moment: str
    """`before`, `during` or `after` the call."""
    call: Call | None
    """None: the worker has made no call yet."""

    @property
    def beginning(self) -> str:
        place = f" {self.moment} {self.call.text} at {self.call.source}" if self.call else ""
        return f"{self.worker} is {'killed' if self.kind == KILL else 'paused'}{place}"

    @property
    def end(self) -> str:
        return f"{self.worker} {'starts again' if self.kind == KILL else 'continues'}"


class WorkerFault:
    """A planned fault of a worker. It strikes within the worker's own step, because a task would come too late."""

    def __init__(self, planned: PlannedFault, workers: Workers, calls: list[Call], rng: Random) -> None:
        self.planned = planned
        self._workers = workers
        self._calls = calls
        self._rng = rng
        self._moment = rng.choice(MOMENTS)
        self._call: Call | None = None
        self._victim: Process | None = None
        self._strike: Strike | None = None
        self._changed = asyncio.Event()

    def aim_at(self, call: Call) -> bool:
        """Choose a call that begins, if the fault is due and a worker makes it. Returns whether it was chosen."""
        is_due = call.number >= self.planned.call and not (self._call or self._strike)
        if not is_due or call.process not in self._workers.running:
            return False
        self._call = call
        self._changed.set()
        if self._moment == "before":
            self._hit(call.process, call, "before")
        return True

    def on_call_end(self, call: Call) -> None:
        if call is self._call and self._moment == "after":
            self._hit(call.process, call, "after")

    async def begin(self) -> Strike:
        """Wait until it has struck. If its worker has ended or was struck meanwhile, it waits for the next call."""
        while self._strike is None:
            self._changed.clear()
            if self._call is not None and self._moment in ("during", "later"):
                longest_s = DELAY_S_MAX if self._moment == "during" else self._rng.choice(LATER_S_MAX)
                await asyncio.sleep(self._rng.uniform(0, longest_s))
                self._hit_now(self._call.process)
                continue

            with suppress(TimeoutError):
                async with asyncio.timeout(self.planned.latest_s):
                    await self._changed.wait()
            if not self._changed.is_set() and (running := self._workers.running):  # they may only hold leases
                self._hit_now(self._rng.choice(running))
        return self._strike

    def end(self) -> None:
        if self._victim is not None:
            self._victim.recover()
            self._victim = None

    def _hit_now(self, process: Process | None) -> None:
        own = [call for call in self._calls if call.process is process]
        open_calls = [call for call in own if call.ended is None]
        latest = next(reversed(open_calls or own), None)
        self._hit(process, latest, "during" if open_calls else "after")

    def _hit(self, process: Process | None, call: Call | None, moment: str) -> None:
        self._call = None
        if process is None or process not in self._workers.running:
            return

        self._victim = process
        self._strike = Strike(self.planned.kind, process.name, moment, call)
        self._changed.set()
        if self.planned.kind == KILL:
            process.kill()
        else:
            process.pause()
