"""The workers of `concurrently`, which the nemesis can kill and pause like processes.

Workers may share a client, so a fault cannot act on connections. It acts on tasks instead. A worker owns the tasks that
it starts, directly or not: those of its calls, its threads and its renewals. A pause holds their steps back.

A killed worker is cancelled, so that it frees what it holds in the memory of the test. None of its clean-up reaches the
cluster: each future that it creates is cancelled at once, and the client drops the request of a cancelled future.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvstore.client.rpc.forks import never_finalize
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.layers.coordination.acquisition import Acquisition
from kvstore.layers.coordination.lock import AsyncLock

if TYPE_CHECKING:
    from pytest import MonkeyPatch

_SHARED_MODULES: Final = ("kvstore.client.rpc.", "kvstore.layers.mirrors.mirror", "kvstore.testing.sim_transport")
"""Their tasks serve all users of a client, whichever one has started them."""
STEPS_AFTER_DEATH_MAX: Final = 1_000
"""A task that survives this many cancellations catches them in a loop. It never runs again."""

current_process: ContextVar["Process | None"] = ContextVar("kvstore_process", default=None)


def is_caller_killed() -> bool:
    process = current_process.get()
    return process is not None and process.is_killed


def end_if_killed() -> None:
    if is_caller_killed():
        raise asyncio.CancelledError


class Process:
    """One run of a worker's function, from its start to its end or death."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_killed = False
        self.is_paused = False
        self.acquisitions: list[Acquisition] = []
        self._loop = asyncio.get_running_loop()
        self._tasks: dict[asyncio.Task[Any], int] = {}
        """Its unfinished tasks, with the number of their steps after its death."""
        self._held_steps: list[Callable[[], object]] = []
        self._running_task: asyncio.Task[Any] | None = None
        self._doomed_futures: list[asyncio.Future[Any]] = []
        self.ended = asyncio.Event()
        """Set when its function has ended, or when it has been dead for long enough."""

    def kill(self) -> None:
        self.is_killed = True
        for task in self._tasks:
            if task is not self._running_task:  # that one is cancelled after its step
                self._cancel_soon(task)

    def pause(self) -> None:
        self.is_paused = True

    def recover(self) -> None:
        """Continue after a pause, or let the worker start again after its death."""
        self.is_paused = False
        for schedule in self._held_steps:
            schedule()
        self._held_steps.clear()
        if self.is_killed:
            self.ended.set()

    def schedule(
        self, task: "asyncio.Task[Any]", step: Callable[[], object], context: Context | None
    ) -> asyncio.Handle:
        self._tasks.setdefault(task, 0)
        return self._loop.call_soon(self._run_step, task, step, context, context=context)

    def _run_step(self, task: "asyncio.Task[Any]", step: Callable[[], object], context: Context | None) -> None:
        if self.is_paused:
            self._held_steps.append(partial(self.schedule, task, step, context))
            return
        if self._tasks.get(task, 0) >= STEPS_AFTER_DEATH_MAX:
            asyncio._unregister_task(task)  # the loop would wait for it when it closes
            never_finalize(task)
            return

        self._running_task = task
        try:
            step()
        finally:
            self._running_task = None
        while self._doomed_futures:
            self._doomed_futures.pop().cancel()

        if task.done():
            self._tasks.pop(task, None)
            if self.is_killed and not task.cancelled():
                task.exception()  # so that asyncio does not log it
        elif self.is_killed:
            self._tasks[task] += 1
            self._cancel_soon(task)

    def _cancel_soon(self, task: "asyncio.Task[Any]") -> None:
        """The tasks that it has just started run first, because they may have to clean up within the client."""
        self._loop.call_soon(task.cancel)

    def on_future(self, future: "asyncio.Future[Any]") -> None:
        """Cancel a new future of a dead task after the step. The client sends its requests in a later one."""
        if self.is_killed and self._running_task is not None:
            self._doomed_futures.append(future)

    def on_return(self, task: "asyncio.Task[Any]") -> None:
        if not self.is_killed:
            self.ended.set()
            return
        for acquisition in self.acquisitions:
            acquisition.end()  # other workers may share the lock object, and wait for it


class Workers:
    """The workers of one simulation."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.started = 0
        self._processes: list[Process] = []

    @property
    def running(self) -> list[Process]:
        return [each for each in self._processes if not (each.is_killed or each.is_paused or each.ended.is_set())]

    async def run(self, functions: Iterable[Callable[[], Awaitable[Any]]]) -> list[Any]:
        """Return the results of all functions. The first exception cancels the other functions, and is raised."""
        tasks = [asyncio.create_task(self._supervise(function)) for function in functions]
        try:
            return list(await asyncio.gather(*tasks))
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _supervise(self, function: Callable[[], Awaitable[Any]]) -> Any:
        """Call a function again after each death."""

        async def call() -> Any:
            return await function()

        if current_process.get() is not None:  # the workers of a worker die and pause with it
            return await call()

        self.started += 1
        name = f"worker {self.started}"
        while True:
            process = Process(name)
            context = copy_context()
            context.run(current_process.set, process)
            task = asyncio.create_task(call(), context=context)
            await self._wait_for(process, task)
            if not process.is_killed:
                return task.result()

    async def _wait_for(self, process: Process, task: "asyncio.Task[Any]") -> None:
        task.add_done_callback(process.on_return)
        self._processes.append(process)
        try:
            await process.ended.wait()
        finally:
            self._processes.remove(process)
            process.recover()
            if not process.is_killed:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)

    def allow_faults(self, patch: "MonkeyPatch") -> None:
        """Route the steps of tasks through their processes. Only tests with faults of workers pay for that."""
        loop = self._loop
        real_call_soon = loop.call_soon
        real_create_future = loop.create_future
        real_close = ClientRuntime.close
        real_new_acquisition = AsyncLock._new_acquisition

        def call_soon(callback: Callable[..., object], *arguments: Any, context: Context | None = None) -> Any:
            task = getattr(callback, "__self__", None)
            process = context.get(current_process) if context else None
            if process is None or not isinstance(task, asyncio.Task) or _is_shared(task):
                return real_call_soon(callback, *arguments, context=context)
            return process.schedule(task, partial(callback, *arguments), context)

        def create_future() -> "asyncio.Future[Any]":
            future = real_create_future()
            if (process := current_process.get()) is not None:
                process.on_future(future)
            return future

        async def close(runtime: ClientRuntime) -> None:
            end_if_killed()  # its next run may need the client
            await real_close(runtime)

        def new_acquisition(lock: AsyncLock) -> Acquisition:
            acquisition = real_new_acquisition(lock)
            if (process := current_process.get()) is not None:
                process.acquisitions.append(acquisition)
            return acquisition

        patch.setattr(loop, "call_soon", call_soon)
        patch.setattr(loop, "create_future", create_future)
        patch.setattr(ClientRuntime, "close", close)
        patch.setattr(AsyncLock, "_new_acquisition", new_acquisition)


def _is_shared(task: "asyncio.Task[Any]") -> bool:
    frame = getattr(task.get_coro(), "cr_frame", None)
    return frame is not None and str(frame.f_globals.get("__name__")).startswith(_SHARED_MODULES)
