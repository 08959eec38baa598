"""Consumer groups: clients write jobs, and slow consumers that join, leave and fail must handle each at least once.

    put     the value, unique in the run
    seen    a consumer has handled a job to its end
    gap     a consumer was notified that the group has missed events

One consumer stays, so that it loses partitions with queued events and gets them back. The others visit for a few
seconds. They are slower, so that they leave most of these events unhandled.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from chaos.checkers.excuses import Excused, Reason
from chaos.checkers.verdict import Verdict, successful, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import RecordingClient
from chaos.workloads.watch import Watches, has_write, values_of
from chaos.workloads.workload import WorkloadConfig
from kvstore.client.values.results import EventKind
from kvstore.core.errors import KvError

GROUP: Final = "workers"
HANDLER_S_MAX: Final = 0.2
VISITOR_HANDLER_S_MAX: Final = 2.0
VISIT_S: Final = (2.0, 10.0)
"""The shortest and longest visit, and pause between two visits."""
RETRY_S: Final = 0.2


class ConsumerGroups(Watches):
    """The group counts as one watcher, whose events have no order."""

    name = "group"
    about = "a consumer group with slow and changing members handles every write"
    background_clients = 3
    pause_s = 0.1

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._is_finishing = False

    @property
    def _expects_gaps(self) -> bool:
        return self.config.has_short_logs or super()._expects_gaps

    async def run_in_background(self, me: RecordingClient, ready: Callable[[], None]) -> None:
        if GROUP not in self._received:
            self._received[GROUP] = set()
            while True:
                await self._consume(me, ready, HANDLER_S_MAX, leaves_at=inf)
        ready()
        while not self._is_finishing:
            await self._visit(me)
            await asyncio.sleep(me.rng.uniform(*VISIT_S))

    async def _visit(self, me: RecordingClient) -> None:
        """Leave after an event, or by a cancellation at any point, whichever is due first."""
        leaves_at = me.calls.now() + me.rng.uniform(*VISIT_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(me.rng.uniform(*VISIT_S)):
                await self._consume(me, lambda: None, VISITOR_HANDLER_S_MAX, leaves_at)

    async def _consume(
        self, me: RecordingClient, on_joined: Callable[[], None], handler_s_max: float, leaves_at: float
    ) -> None:
        try:
            async with me.db.watch(prefix="w", group=GROUP, skip_gaps=True) as events:
                on_joined()
                async for event in events:
                    if not self._is_finishing:
                        await asyncio.sleep(me.rng.uniform(0, handler_s_max))
                    if event.kind is EventKind.COMPACTED:
                        me.record_event("gap", None, None)
                    for value in values_of(event):
                        me.record_event("seen", event.key.decode(), value)
                        self._received[GROUP].add(value)
                    if me.calls.now() >= leaves_at or (self._is_finishing and leaves_at < inf):
                        await events.confirm()
                        return
        except KvError as error:
            me.calls.errors[type(error).__name__] += 1
            await asyncio.sleep(RETRY_S)

    async def finish(self, me: RecordingClient) -> None:
        self._is_finishing = True
        # A write without a response may have happened, and a group that lags has yet to reach it.
        puts = (each for each in me.calls.history.operations() if each.kind == "put")
        self._acknowledged |= {str(each.input) for each in puts if each.outcome is not Outcome.FAILED}
        await super().finish(me)

    def _check_events(self, history: Sequence[Operation]) -> CheckResult:
        return CheckResult(check="the group handles every write", verdict=check(history, self.config.kept_writes_min))


def check(history: Sequence[Operation], kept_writes_min: int = 0) -> Verdict:
    """Check that each acknowledged write was handled, and that nothing else was.

    A missed write is excused only by a reported gap, and only if enough writes lie in between to cut it from the feed.
    """
    puts = {each.input: each for each in history if each.kind == "put"}
    events = [each for each in history if each.kind == "seen"]
    findings = [f"an event without a write was handled: {each}" for each in events if not has_write(puts, each)]
    handled = {each.output for each in events}
    missed = [put for put in puts.values() if put.outcome is Outcome.OK and put.input not in handled]
    last_gap_at = max((each.invoked_at for each in history if each.kind == "gap"), default=-inf)

    ends = sorted(put.returned_at or inf for put in puts.values() if put.invoked_at <= last_gap_at)
    excused = []
    for put in missed:
        later_writes = len(ends) - bisect_left(ends, put.invoked_at)
        if put.invoked_at > last_gap_at:
            findings.append(f"never handled: {put}")
        elif later_writes < kept_writes_min:
            findings.append(f"skipped, although no limit has cut it from the feed: {put}")
        else:
            excused.append(Excused(Reason.WATCH_GAP, f"{GROUP}: {put}"))
    return verdict_of(tuple(findings), excused, checked=successful(history, "put"))
