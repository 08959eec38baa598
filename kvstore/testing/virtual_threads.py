"""Runs an application's thread pools in the simulation, and lets its threads wait for each other in virtual time.

Each job of a pool becomes a `SimThread`. Futures, events, queues and semaphores all wait in `threading.Condition`, so
one replacement serves them. FastAPI uses AnyIO, which has a pool of its own, and a *portal* to an event loop on another
thread. That portal leads to the loop of the simulation instead.

A plain `threading.Thread` stays real, because it often serves a socket. A `threading.Lock` cannot be replaced.
"""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures import wait as wait_for_futures
from contextlib import contextmanager, suppress
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from itertools import count, takewhile
from types import SimpleNamespace
from typing import Any, Final

from pytest import MonkeyPatch

from kvstore.client.basics.deadlines import clocks
from kvstore.testing.cluster import RUN_TIMEOUT_S, Stuck
from kvstore.testing.frames import application_line, is_application, is_installed, package_of, stack_of
from kvstore.testing.threads import SimThread
from kvstore.testing.virtual_loop import VirtualLoop
from kvstore.testing.workers import current_process

DEFAULT_POOL_THREADS: Final = 32
"""asyncio's own default depends on the machine, which a run must not."""
OVERSLEEP_S: Final = 1e-6
"""`as_completed` waits again until its deadline is in the past."""
_LOOP_STEP: Final = asyncio.Handle._run.__code__
_THREAD_START: Final = threading.Thread.start.__code__


class _Job(Future[Any]):
    """`wait` and `as_completed` keep futures in sets, whose order must not depend on addresses."""

    def __init__(self, number: int) -> None:
        super().__init__()
        self._number = number
        self.has_left_queue = False
        own_frames = takewhile(lambda frame: frame.f_code is not _LOOP_STEP, stack_of(sys._getframe()))
        self.origin = application_line(own_frames).rpartition(os.sep)[2]

    def __hash__(self) -> int:
        return self._number


@dataclass(slots=True)
class _Pool:
    free_threads: asyncio.Semaphore
    jobs: dict[Future[Any], None] = field(default_factory=dict)
    """Those that have not ended."""


class VirtualThreads:
    """Applies to workers and coroutines, and with `includes_test` to the plain code of the test, too."""

    def __init__(self, loop: VirtualLoop, *, includes_test: bool) -> None:
        self._loop = loop
        self._includes_test = includes_test
        self._test_thread = threading.current_thread()
        self._bystanders = {thread for thread in threading.enumerate() if not _runs_application(thread)}
        """Real threads for which no worker waits, such as those of pytest and of earlier tests."""
        self._default_pool = ThreadPoolExecutor(DEFAULT_POOL_THREADS)
        self._pools: dict[ThreadPoolExecutor, _Pool] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        """Those of the jobs and portals that have not ended."""
        self._job_numbers = count()
        self._real_timeouts_s = 0.0
        self.was_used = False

    def install(self, patch: MonkeyPatch) -> None:
        _replace(patch, ThreadPoolExecutor, "submit", self._submit)
        _replace(patch, ThreadPoolExecutor, "shutdown", self._shutdown)
        patch.setattr(self._loop, "run_in_executor", self._run_in_executor)

        _replace(patch, threading.Condition, "wait", self._wait)
        patch.setattr("threading._time", self._clock_of_waits)
        patch.setattr("queue.time", self._clock_of_waits)
        patch.setattr("concurrent.futures._base.time", SimpleNamespace(monotonic=self._clock_of_waits))

        # Where AnyIO is installed, pytest has loaded it as a plugin. Versions before 4 have other internals.
        if "anyio" in sys.modules and hasattr(import_module("anyio._core._eventloop"), "get_async_backend"):
            _replace(patch, import_module("anyio.to_thread"), "run_sync", self._run_for_anyio)
            _replace(patch, import_module("anyio.from_thread"), "start_blocking_portal", self._start_portal)

    def _applies_to_caller(self) -> bool:
        """A concurrent task gets real threads, because it could not block until a simulated one has ended."""
        is_included = self._includes_test or self._loop.is_running()
        return is_included and self._is_in_test() and self._loop.may_block()

    def _start_task(self, work: Any) -> "asyncio.Task[None]":
        context = Context()  # a thread inherits none of the application's variables
        context.run(clocks.set, self._loop.clocks)
        context.run(current_process.set, current_process.get())

        task: asyncio.Task[None] = self._loop.create_task(work, context=context)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        self.was_used = True
        return task

    # ── pools ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _submit(
        self, real: Callable[..., Any], executor: Any, function: Callable[..., Any], /, *arguments: Any, **options: Any
    ) -> Any:
        if executor._shutdown or not self._applies_to_caller():
            return real(executor, function, *arguments, **options)
        return self._start_job(executor, partial(function, *arguments, **options))

    def _start_job(self, executor: Any, function: Callable[[], Any]) -> _Job:
        def work() -> Any:
            executor._create_worker_context().initialize()
            return function()

        def on_end(task: object) -> None:
            del pool.jobs[job]
            if not job.has_left_queue:  # its worker has died
                job.cancel()
                job.set_running_or_notify_cancel()

        pool = self._pools.setdefault(executor, _Pool(asyncio.Semaphore(executor._max_workers)))
        job = _Job(next(self._job_numbers))
        pool.jobs[job] = None
        self._start_task(self._run_job(pool, job, work)).add_done_callback(on_end)
        if not self._loop.is_running():
            self._loop.run(asyncio.sleep(0))  # the test may rely on its start without waiting for it
        return job

    async def _run_job(self, pool: _Pool, job: _Job, work: Callable[[], Any]) -> None:
        def run() -> None:
            try:
                result = work()
            except BaseException as error:
                job.set_exception(error)
            else:
                job.set_result(result)  # on the thread, because its callbacks may block

        async with pool.free_threads:
            job.has_left_queue = True
            if job.set_running_or_notify_cancel():
                try:
                    await SimThread(self._loop, run, job.origin).serve()
                except Stuck as blocked:
                    job.set_exception(blocked)

    def _shutdown(
        self, real: Callable[..., None], executor: Any, wait: bool = True, *, cancel_futures: bool = False
    ) -> None:
        real(executor, wait, cancel_futures=cancel_futures)
        jobs = list(self._pools[executor].jobs) if executor in self._pools else []
        if cancel_futures:
            jobs = [job for job in jobs if not job.cancel()]
        if wait and self._loop.may_block():
            wait_for_futures(jobs)

    def _run_in_executor(self, executor: Any, function: Callable[..., Any], *arguments: Any) -> "asyncio.Future[Any]":
        pool = executor if isinstance(executor, ThreadPoolExecutor) else self._default_pool
        return asyncio.wrap_future(self._start_job(pool, partial(function, *arguments)), loop=self._loop)

    # ── waits ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _wait(self, real: Callable[..., bool], condition: Any, timeout: float | None = None) -> bool:
        if not self._is_in_test():
            return real(condition, timeout)
        if timeout is not None:
            timeout = max(timeout, 0) + OVERSLEEP_S
        if not condition._is_owned() or not self._waits_for_simulation():
            is_notified = real(condition, timeout)
            self._real_timeouts_s += 0 if is_notified else timeout or 0
            return is_notified

        notified = asyncio.Event()
        waiter = SimpleNamespace(release=partial(self._loop.call_soon_threadsafe, notified.set))
        condition._waiters.append(waiter)
        state = condition._release_save()
        self.was_used = True
        try:
            self._loop.run(_wait_for(notified, timeout), RUN_TIMEOUT_S + (timeout or 0))
        finally:
            condition._acquire_restore(state)
            is_notified = waiter not in condition._waiters
            if not is_notified:
                condition._waiters.remove(waiter)
        return is_notified

    def _is_in_test(self) -> bool:
        thread = threading.current_thread()
        return thread is self._test_thread or isinstance(thread, SimThread)

    def _waits_for_simulation(self) -> bool:
        """Guess whether a simulated thread will end the caller's wait. A real one needs real time."""
        stack = stack_of(sys._getframe())
        starts_thread = any(frame.f_code is _THREAD_START for frame in stack)
        if starts_thread or not self._loop.may_block():
            return False
        if self._tasks:
            return True

        # Without a job or a portal, only a worker can wake another one, and a future is that of a real thread.
        is_worker = isinstance(threading.current_thread(), SimThread)
        awaits_future = any(package_of(frame.f_globals) == "concurrent" for frame in stack)
        others = set(threading.enumerate()) - self._bystanders - {self._test_thread}
        return is_worker and not awaits_future and all(isinstance(thread, SimThread) for thread in others)

    def _clock_of_waits(self) -> float:
        """The clock by which the standard library computes the rest of a timeout, after a virtual or a real wait."""
        return self._loop.time() + self._real_timeouts_s if self._is_in_test() else time.monotonic()

    # ── AnyIO ────────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _run_for_anyio(
        self, real: Callable[..., Any], func: Callable[..., Any], *arguments: Any, **options: Any
    ) -> Any:
        if asyncio._get_running_loop() is not self._loop:
            return await real(func, *arguments, **options)
        anyio = import_module("anyio")
        internals = import_module("anyio._core._eventloop")
        backend = internals.get_async_backend("asyncio")

        def work(scope: Any) -> Any:
            with internals.claim_worker_thread(backend, self._loop):  # for `anyio.from_thread.run`
                internals.threadlocals.current_cancel_scope = scope
                return func(*arguments)

        async with options.get("limiter") or anyio.to_thread.current_default_thread_limiter():
            with anyio.CancelScope(shield=not options.get("abandon_on_cancel")) as own:
                # The shield would hide the caller's cancellation from `from_thread.check_cancelled`.
                return await asyncio.to_thread(work, (own._parent_scope or own) if own.shield else own)

    def _start_portal(self, real: Callable[..., Any], backend: str = "asyncio", *arguments: Any, **options: Any) -> Any:
        if backend == "asyncio" and self._applies_to_caller():
            return self._portal()
        return real(backend, *arguments, **options)

    @contextmanager
    def _portal(self) -> Iterator[Any]:
        opened = Future[Any]()

        async def serve() -> None:
            async with import_module("anyio.from_thread").BlockingPortal() as portal:
                portal._check_running = lambda: None  # it refuses the loop's thread, which is also that of the test
                opened.set_result(portal)
                await portal.sleep_until_stopped()

        async def stop() -> None:
            await portal.stop(cancel_remaining=has_failed)
            await asyncio.wait([serving])

        serving = self._start_task(serve())
        portal = opened.result()
        has_failed = True
        try:
            yield portal
            has_failed = False
        finally:
            if not serving.done():
                self._loop.run(stop())


def _runs_application(thread: threading.Thread) -> bool:
    stack = stack_of(sys._current_frames().get(thread.ident or 0))
    return any(is_application(frame.f_globals) and not is_installed(frame) for frame in stack)


def _replace(patch: MonkeyPatch, owner: object, name: str, replacement: Callable[..., Any]) -> None:
    """Replace a function or method by one that gets the real one as its first argument."""
    real = getattr(owner, name)
    patch.setattr(owner, name, lambda *arguments, **options: replacement(real, *arguments, **options))


async def _wait_for(event: asyncio.Event, timeout: float | None) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
