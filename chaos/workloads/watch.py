"""Change feeds: clients write while others watch. Watchers must receive every write, in order, and nothing else.

    put     the value, unique in the run
    watch   a watcher has started
    seen    an event that a watcher received for a key; its process is the watcher
    gap     a watcher was notified that it missed events, and started again

In mode leader a few keys are written repeatedly, and each write is an event of its own. The log keeps far more than a
watcher is ever behind, so a gap there is suspicious: the missed events cannot be checked. In the other modes a replica
may receive two writes at once, so each key is written once, and its event may come twice. A gap is a violation
there, unless a disk was lost, full or damaged, nodes have restarted beside moves and splits, or enough was written
to cut a short log.

Now and then a client writes megabytes at once.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import pairwise
from math import inf
from typing import Final

from chaos.checkers.excuses import Excused, Reason
from chaos.checkers.verdict import Answer as Judgement
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Instant, Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient, Request
from chaos.workloads.workload import LEADER, Workload, WorkloadConfig
from kvstore.client.values.results import Event, EventKind
from kvstore.core.errors import FeedCompacted, KvError

KEYS: Final = 8
RECEIVE_TIMEOUT_S: Final = 30.0
"""Seconds to wait after the last write until all watchers have received it."""
POLL_S: Final = 0.05
BULK_TURNS: Final = (150, 600, 2_400)
"""The turns that are bulk writes. They are few, because each costs as much as thousands of others."""
BULK_KEYS: Final = 40
BULK_PADDING: Final = 250_000


class Watches(Workload):
    """The watchers are background clients, which start before the first write."""

    name = "watch"
    about = "watchers receive every write, in order, and nothing else"
    background_clients = 2

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._turns = 0
        self._written = 0
        self._tried: set[str] = set()
        self._acknowledged: set[str] = set()
        self._received: dict[str, set[str]] = {}
        """By watcher: the values that it received, and those that were written before it started again, which it
        need not receive.
        """

    async def turn(self, me: RecordingClient) -> None:
        self._turns += 1
        if self._turns in BULK_TURNS and self.config.writes_in_bulk:
            await self._write_bulk(me)
            return
        value = self._next_value(me)
        key = f"w{me.rng.randrange(KEYS)}" if self.config.mode == LEADER else f"w{self._written}"
        if await me.call("put", key, value, self._put(me, key, value)) is not None:
            self._acknowledged.add(value)

    def _next_value(self, me: RecordingClient) -> str:
        self._written += 1
        value = f"{me.name}.{self._written}"
        self._tried.add(value)
        return value

    async def _put(self, me: RecordingClient, key: str, value: str) -> CallResult:
        return CallResult(None, (await me.db.write(key, value.encode())).receipt)

    async def _write_bulk(self, me: RecordingClient) -> None:
        """Send large puts at once. The client batches them like a `put_many`, and each has an outcome of its own."""

        async def put(value: str) -> CallResult | KvError:
            try:
                return await self._put(me, f"w{value}", value + " " * BULK_PADDING)
            except KvError as error:
                return error

        values = [self._next_value(me) for _ in range(BULK_KEYS)]
        requests = [Request("put", f"w{value}", value) for value in values]
        results = await me.call_many(requests, asyncio.gather(*map(put, values)), unordered=True)
        self._acknowledged.update(value for value, result in zip(values, results, strict=True) if result is not None)

    async def run_in_background(self, me: RecordingClient, ready: Callable[[], None]) -> None:
        """Watch the keyspace, and start again if events were lost."""
        while True:
            try:
                async with me.db.watch(prefix="w") as events:
                    me.record_event("gap" if me.name in self._received else "watch", None, None)
                    self._received[me.name] = set(self._tried)
                    ready()
                    async for event in events:
                        for value in values_of(event):
                            me.record_event("seen", event.key.decode(), value)
                            self._received[me.name].add(value)
            except FeedCompacted as error:
                me.calls.errors[type(error).__name__] += 1

    async def finish(self, me: RecordingClient) -> None:
        """Wait until all watchers have received all acknowledged writes, or until the timeout. The check of
        the history reports what is missing then.
        """
        for _ in range(int(RECEIVE_TIMEOUT_S / POLL_S)):
            if not any(self._acknowledged - received for received in self._received.values()):
                return
            await asyncio.sleep(POLL_S)

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        if not any(each.kind == "put" and each.outcome is Outcome.OK for each in history):
            yield CheckResult(check="writes were made", verdict=Verdict(Judgement.UNKNOWN, ("nothing was written",)))
        gaps = Counter(each.process for each in history if each.kind == "gap")
        if gaps and not self._expects_gaps:
            answer = Judgement.UNKNOWN if self.config.mode == LEADER else Judgement.INVALID
            findings = (
                f"{watcher} missed events {count} times, although the log has all of them"
                for watcher, count in gaps.items()
            )
            yield CheckResult(check="watchers miss nothing", verdict=Verdict(answer, tuple(findings)))
        yield self._check_events(history)

    @property
    def _expects_gaps(self) -> bool:
        return self.config.mode != LEADER and self.config.may_lose_feeds

    def _check_events(self, history: Sequence[Operation]) -> CheckResult:
        is_leader = self.config.mode == LEADER  # its limit in entries says nothing about bulk writes
        verdict = check(history, once=is_leader, kept_writes_min=0 if is_leader else self.config.kept_writes_min)
        return CheckResult(check="watchers receive every write in order", verdict=verdict)


def values_of(event: Event[bytes]) -> list[str]:
    """Return the written values that an event shows, without their padding."""
    if event.kind not in (EventKind.PUT, EventKind.CONFLICT):
        return []
    values = [sibling.value for sibling in event.siblings] or [event.value or b""]
    return [value.partition(b" ")[0].decode() for value in values]


def check(history: Sequence[Operation], *, once: bool, kept_writes_min: int = 0) -> Verdict:
    """Check the events of each watcher. `once`: each write must arrive exactly once."""
    puts = {each.input: each for each in history if each.kind == "put"}
    findings: list[str] = []
    orders: dict[Hashable, list[list[Hashable]]] = {}
    excused: list[Excused] = []

    acknowledged = [put for put in puts.values() if put.outcome is Outcome.OK]
    streams = list(_streams(history))
    if acknowledged and not streams:
        findings.append("no watcher has started")

    events = {(each.process, each.output) for each in history if each.kind == "seen"}
    for watcher, received, since, gap_at in streams:
        values = [each.output for each in received]
        known = set(values)
        findings += (
            f"{watcher} received an event without a write: {each}" for each in received if not has_write(puts, each)
        )
        if once:
            twice = [value for value, count in Counter(values).items() if count > 1]
            findings += (f"{watcher} received {value!r} more than once" for value in twice)

        # A missing write is a violation if there was no gap, or if a later write of its key has arrived.
        missed = []
        last_begun = {each.key: puts[each.output].invoked_at for each in received if each.output in puts}
        for put in (put for put in acknowledged if since < put.invoked_at <= gap_at and put.input not in known):
            is_skipped = put.returned_at is not None and put.returned_at < last_begun.get(put.key, -inf)
            if gap_at == inf or is_skipped:
                findings.append(f"{watcher} never received: {put}")
            elif (watcher, put.input) not in events:
                missed.append(put)

        # A watcher starts again at the present, so one cut write excuses all that follow it.
        unread = [put for put in puts.values() if put.input not in known and put.invoked_at <= gap_at]
        first_at = min((put.invoked_at for put in unread if since < (put.returned_at or inf)), default=inf)
        later_writes = sum(first_at <= (put.returned_at or inf) and put.invoked_at <= gap_at for put in puts.values())
        if later_writes < kept_writes_min:
            findings += (f"{watcher} skipped, although no limit has cut it from the feed: {put}" for put in missed)
        else:
            excused += (Excused(Reason.WATCH_GAP, f"{watcher}: {put}") for put in missed)

        by_key: dict[Hashable, list[Hashable]] = {}
        for each in received:
            by_key.setdefault(each.key, []).append(each.output)
        for key, order in by_key.items():
            findings += _find_out_of_order(watcher, [puts[value] for value in order if value in puts])
            orders.setdefault(key, []).append(order)

    findings += (
        f"watchers disagree on the order of {key!r}"
        for key, received in orders.items()
        if once and _orders_differ(received)
    )
    return verdict_of(tuple(findings), excused, checked=Checked(len(events), "event"))


def _streams(history: Iterable[Operation]) -> Iterator[tuple[Hashable, list[Operation], Instant, Instant]]:
    """Yield the events of each watcher between gaps, with the time of their start and of the next gap (inf: none)."""
    received: dict[Hashable, list[Operation]] = {}
    since: dict[Hashable, Instant] = {}
    for each in history:
        if each.kind == "gap":
            yield each.process, received.get(each.process, []), since.get(each.process, -inf), each.invoked_at
            since[each.process] = each.invoked_at
        if each.kind in ("watch", "gap"):
            received[each.process] = []
        elif each.kind == "seen":
            received.setdefault(each.process, []).append(each)
    for watcher, events in received.items():
        yield watcher, events, since.get(watcher, -inf), inf


def has_write(puts: dict[Hashable, Operation], event: Operation) -> bool:
    put = puts.get(event.output)
    is_tried = put is not None and put.outcome is not Outcome.FAILED and put.invoked_at <= event.invoked_at
    return is_tried and put is not None and put.key == event.key


def _find_out_of_order(watcher: Hashable, order: list[Operation]) -> Iterator[str]:
    """Yield events in the wrong order: a write that returned before another one began must arrive before it."""
    newest: Operation | None = None
    for each in order:
        if newest is not None and each.returned_at is not None and each.returned_at < newest.invoked_at:
            yield f"{watcher} received events in the wrong order: {newest}, then {each}"
        if newest is None or each.invoked_at > newest.invoked_at:
            newest = each


def _orders_differ(orders: list[list[Hashable]]) -> bool:
    """Return whether two watchers received their common events in different orders."""
    for one, other in pairwise(orders):
        common = set(one) & set(other)
        if [value for value in one if value in common] != [value for value in other if value in common]:
            return True
    return False
