"""One run: clients at work, faults and pauses, a final healing, a quiet phase, and the last reads."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from math import log2
from random import Random
from typing import Final, cast

from chaos.checkers.verdict import Answer, Checked, Verdict
from chaos.history import HistoryRecorder, Operation
from chaos.nemesis.nemesis import FaultInjector
from chaos.recording import CheckResult
from chaos.runner.background_load import BackgroundLoad
from chaos.runner.cluster import Testbed
from chaos.runner.cluster_state import is_healthy, wait_converged
from chaos.runner.devices import Device, check_devices
from chaos.runner.imports import Imports
from chaos.runner.member_changes import MemberChanges
from chaos.runner.overload import PAUSE_S, Overload
from chaos.runner.planned import PlannedOperations
from chaos.runner.recording_client import Calls, RecordingClient
from chaos.runner.resolve_unknown import resolve
from chaos.runner.slow_node import SlowNode
from chaos.runner.splits import count_partitions
from chaos.runner.synchronous_worker import SynchronousWorker
from chaos.schedules import ScheduledFault
from chaos.workloads.workload import LEADER, READER, Workload, check_leaders_agree
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.core.errors import KvError, NotReady, RequestFailed
from kvstore.core.ids import NodeId
from kvstore.faults import Heal, SplitKeyspace

QUIET_PHASE_S: Final = 3.0
"""Seconds for which clients continue after the healing, so that no earlier request is still under way."""

SETUP_TIMEOUT_S: Final = 30.0
"""Seconds for a call before the faults: nodes that have just started on a busy machine are slow."""

PAUSE_TIMEOUT_S: Final = 2.0
"""Seconds to wait for equal replicas before a disk is wiped."""

HAND_OVER_PAUSE_S: Final = 0.3
"""Mean time between two hand-overs."""

CHECK_SERVING: Final = "every node serves again"
CHECK_NO_FAILURES: Final = "no request meets an unexpected error"
CHECK_CHANGES_END: Final = "every change ends"
CHECK_SAME_READS: Final = "all leaders answer the same in the end"


@dataclass(frozen=True, slots=True)
class RunResult:
    """The results of a run before its history is checked."""

    history: tuple[Operation, ...]
    faults: tuple[ScheduledFault, ...]
    seconds: float
    checks: tuple[CheckResult, ...]
    """Results of checks on the cluster itself."""
    notes: tuple[str, ...]
    background: tuple[Operation, ...] = ()
    """Operations of the background load, which are not checked."""


@dataclass(slots=True)
class Run:
    """A workload on a cluster."""

    cluster: Testbed
    workload: Workload
    seed: int
    on_line: Callable[[str], None] | None = None
    """Receives the history during the run, line by line."""
    load: BackgroundLoad | None = None
    new_worker: Callable[[NodeId], SynchronousWorker] | None = None
    """If set, the clients that take turns are synchronous."""
    devices: Sequence[Device] = ()
    calls: Calls = field(init=False)
    injector: FaultInjector = field(init=False)
    observer: AsyncClient = field(init=False)
    """A client that only reads the cluster's status."""
    member_changes: MemberChanges = field(init=False)
    planned: PlannedOperations | None = None
    """Set in a run with planned operations only."""
    overload: Overload | Imports | SlowNode | None = None
    """Set in a run that overloads or slows the nodes or their links."""
    hand_overs: int = 0
    doublings: int = 0
    """How often splits have doubled the partitions of the keyspace."""
    _changes_end: Verdict | None = None
    _pausing: asyncio.Lock = field(default_factory=asyncio.Lock)
    _readiness: Verdict = field(init=False)
    _is_over: bool = False
    clients_active: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.calls = Calls(self.cluster.now, HistoryRecorder(self.on_line))
        self.injector = FaultInjector(self.cluster)
        self.member_changes = MemberChanges(self)

    async def execute(self, disturb: Callable[["Run"], Awaitable[None]]) -> RunResult:
        """Execute the run up to the last reads. `disturb` injects the faults and returns after the last one."""
        testbed = self.cluster
        workload = self.workload
        mode = workload.config.mode
        keyspace = workload.keyspace
        async with AsyncExitStack() as clients:

            async def caller(name: str, number: int = 0, *, takes_turns: bool = False) -> RecordingClient:
                client = self._open_client(clients, testbed.nodes[number % len(testbed.nodes)], takes_turns)
                rng = Random(f"{self.seed} {name}")
                return RecordingClient(name, client, keyspace, rng, self.calls)

            self.observer = testbed.client()
            clients.push_async_callback(self.observer.close)
            reader, *others = [await caller(READER, number) for number in range(workload.config.readers)]
            await self.observer.create_keyspace(
                keyspace, mode=cast(ReplicationMode, mode), if_absent=True, timeout=SETUP_TIMEOUT_S, **workload.settings
            )
            for idle in (reader, *others):  # connect now: the nodes of their URL may all have left at the end
                await idle.db.info(timeout=SETUP_TIMEOUT_S)
            await workload.begin(reader)
            for device in self.devices:
                await device.join(keyspace, self.calls, clients)
            background_clients = [
                await caller(f"w{number}", number) for number in range(1, workload.background_clients + 1)
            ]
            callers = [
                await caller(f"c{number}", number, takes_turns=True) for number in range(1, workload.clients + 1)
            ]
            for writer in callers if mode != LEADER else ():
                writer.retries.follow(writer.client, testbed.now)
            for reading in callers[: workload.read_only_clients]:
                reading.is_read_only = True
            loaded = Calls(testbed.now, on_end=self.calls.on_end)
            async with _with_background_clients(workload, background_clients):
                async with self._with_background_load(
                    replace(await caller("load"), keyspace=f"load-{mode}", calls=loaded)
                ):
                    await self._work(callers, disturb)
                for device in self.devices:
                    await device.sync()
                verdict = await wait_converged(self.observer, keyspace, mode, testbed.now)
                for each in (reader, *others):
                    await workload.finish(each)
                for device in self.devices:
                    await device.finish(workload)
            history = await resolve(workload, reader.db, self.calls)
            if any(isinstance(each.fault, SplitKeyspace) for each in self.injector.injected):
                with suppress(KvError):  # the checks report a cluster that does not answer
                    self.doublings = int(log2(await count_partitions(self.observer, keyspace) / workload.partitions))
        seen = (
            CheckResult(check=CHECK_SERVING, verdict=self._readiness),
            CheckResult(check="all replicas have everything in the end", verdict=verdict),
            *([CheckResult(check=CHECK_CHANGES_END, verdict=self._changes_end)] if self._changes_end else ()),
        )
        if others or self.devices:
            seen += (CheckResult(check=CHECK_SAME_READS, verdict=check_leaders_agree(history)),)
        if self.devices:
            seen += (check_devices(self.devices),)
        if failures := self.calls.errors[RequestFailed.__name__]:
            finding = f"{failures} calls ended with RequestFailed; the logs of the nodes have the cause"
            seen += (CheckResult(check=CHECK_NO_FAILURES, verdict=Verdict(Answer.INVALID, (finding,))),)
        if self.planned is not None:
            seen += tuple(self.planned.check())
        moved = [f"{self.hand_overs} hand-overs"] if self.hand_overs else []
        moved += [f"{count} {what}" for what, count in self.member_changes.ended.items() if count]
        if self.overload is not None:
            seen += (self.overload.check(),)
            moved += self.overload.notes
        notes = (*moved, *(device.note for device in self.devices), *self.injector.refused, *testbed.crash_logs())
        return RunResult(
            history, tuple(self.injector.injected), testbed.now(), seen, notes, loaded.history.operations()
        )

    def _open_client(self, closing: AsyncExitStack, near: NodeId, takes_turns: bool) -> AsyncClient:
        if takes_turns and self.new_worker is not None:
            worker = self.new_worker(near)
            closing.push_async_callback(worker.close)
            return worker.client
        client = self.cluster.client(near)
        closing.push_async_callback(client.close)
        return client

    def result_so_far(self) -> RunResult:
        """Return the results of a run that has ended before its last reads."""
        history = self.calls.history.operations()
        return RunResult(history, tuple(self.injector.injected), self.cluster.now(), (), ())

    @asynccontextmanager
    async def _with_background_load(self, me: RecordingClient) -> AsyncIterator[None]:
        """Run the background load, if there is one, inside the context."""
        if self.load is None:
            yield
            return
        await self.load.begin(me, self.workload.config)
        async with asyncio.TaskGroup() as beside:
            task = beside.create_task(self.load.run(me))
            yield
            task.cancel()

    async def _work(self, callers: list[RecordingClient], disturb: Callable[["Run"], Awaitable[None]]) -> None:
        """Let the clients work until the faults are over, healed, and a quiet phase has passed."""
        self.clients_active.set()
        async with asyncio.TaskGroup() as at_work:
            for caller in callers:
                at_work.create_task(self._run_client(caller))
            for device in self.devices:
                at_work.create_task(device.work(self._take_turn, lambda: self._is_over))
            try:
                await disturb(self)
                await self.injector.undo(Heal())
                if self.member_changes.requested:
                    self._changes_end = await self.member_changes.await_end()
                await self._wait_ready()
                await asyncio.sleep(QUIET_PHASE_S)
            finally:
                self._is_over = True

    async def _wait_ready(self) -> None:
        """Wait for all nodes. A node that ended makes the run invalid; one that is only slow makes it unknown."""
        try:
            await self.cluster.wait_ready()
            self._readiness = Verdict(Answer.VALID, checked=Checked(len(self.cluster.nodes), "node"))
        except NotReady as error:
            answer = Answer.INVALID if self.cluster.crash_logs() else Answer.UNKNOWN
            self._readiness = Verdict(answer, (str(error),))

    async def _run_client(self, caller: RecordingClient) -> None:
        while not self._is_over:
            await self._take_turn(caller)

    async def _take_turn(self, caller: RecordingClient) -> None:
        await self.clients_active.wait()
        await self.workload.turn(caller)
        pause_s = self.workload.pause_s if self.overload is None else PAUSE_S
        await (asyncio.sleep if self.planned is None else self.planned.pause)(pause_s)

    async def hand_over_partitions(self, seconds: float) -> None:
        """Hand random partitions over to the groups of other nodes, during this time."""
        testbed = self.cluster
        rng = Random(f"{self.seed} hand-overs")
        end = testbed.now() + seconds
        while (left := end - testbed.now()) > 0:
            await self.clients_active.wait()
            with suppress(KvError):
                partition = rng.choice(await self.observer.keyspace(self.workload.keyspace).partitions())
                others = [node for node in partition.replicas if node != partition.leader]
                await self.observer.hand_over(
                    partition.group, rng.choice(others or testbed.nodes), timeout=min(left, 3)
                )
                self.hand_overs += 1
            await asyncio.sleep(rng.expovariate(1 / HAND_OVER_PAUSE_S))

    @asynccontextmanager
    async def pause_clients(self) -> AsyncIterator[bool]:
        """Pause the clients inside the context. Yield whether all replicas have everything."""
        keyspace = self.workload.keyspace
        mode = self.workload.config.mode
        async with self._pausing:
            if await self.member_changes.has_unreplaced_node() or not await is_healthy(self.observer, keyspace):
                yield False
                return
            self.clients_active.clear()
            try:
                verdict = await wait_converged(self.observer, keyspace, mode, self.cluster.now, PAUSE_TIMEOUT_S)
                yield verdict.answer is Answer.VALID
            finally:
                self.clients_active.set()


@asynccontextmanager
async def _with_background_clients(workload: Workload, clients: list[RecordingClient]) -> AsyncIterator[None]:
    """Run the background clients inside the context, from before the first turn to after the last reads."""
    ready = [asyncio.Event() for _ in clients]
    async with asyncio.TaskGroup() as there:
        tasks = [
            there.create_task(workload.run_in_background(me, event.set))
            for me, event in zip(clients, ready, strict=True)
        ]
        for event in ready:
            await event.wait()
        yield
        for task in tasks:
            task.cancel()
