"""An asyncio event loop in virtual time: its clock is the simulator's, and waiting takes no real time.

An idle event loop waits for files, at most until the next timer. This loop runs the simulation instead, event by event,
until an event concerns the loop or the timer is due. So the nodes and the application share one clock, one thread and
one order of events, all determined by the seed.
"""

import asyncio
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import Context, copy_context
from heapq import heappop, heappush
from itertools import count
from math import ceil, inf
from types import FrameType
from typing import Any, NoReturn

from kvstore.client.basics.deadlines import Clocks, clocks
from kvstore.core.errors import ClientClosed
from kvstore.faults.units import SECOND, Micros
from kvstore.sim.scheduler import Scheduler, SimClock
from kvstore.testing.cluster import RUN_TIMEOUT_S, Stuck
from kvstore.testing.frames import application_line, describe_frame, stack_of
from kvstore.testing.threads import BLOCKED_S, SimThread, wait_unless_blocked

PLAIN_TEST_HINT = (
    "use it in an `async def` test or fixture that requests kv_sim, or with `cluster.run(…)` in a plain function. "
    "`asyncio.run` has its own loop. So has FastAPI's TestClient, unless a test with `seeds` starts it"
)
THREAD_HINT = (
    "A real thread cannot run beside virtual time. Use `concurrently`, or with the fixture kv_sim a "
    "ThreadPoolExecutor or asyncio.to_thread. Enter `with TestClient(…)` within a test that has `seeds`"
)
CANCEL_TIMEOUT_S = 60.0
"""Timeout for cancelled tasks to end, in virtual seconds."""
ROUNDING = 0.01
"""Microseconds by which a sum of times may be too large, because it is a float."""
NEVER_S = 1e12
"""Timers that are later than this, such as infinite ones, are set to this time."""
WAIT_MAX: Micros = 24 * 3_600 * SECOND
"""The longest time without a check of the timeout."""
ABANDON_ROUNDS = 10
"""How often `abandon` cancels a task that waits again in its clean-up."""


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop whose time passes only while all tasks wait, and then at once. It has no sockets."""

    _ready: deque[asyncio.Handle]
    _stopping: bool

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._timers: list[tuple[Micros, int, asyncio.TimerHandle]] = []
        self._timer_numbers = count()
        self._timeout_at = inf
        self._until: Callable[[], bool] | None = None
        self._has_come = self._is_frozen = False
        """Whether the condition of `advance` has held, and whether `abandon` has stopped the time."""
        self._spawned: set[asyncio.Task[None]] = set()
        self._failure: BaseException | None = None
        self._run_lock = threading.RLock()
        self._callers: list[FrameType] = []
        """The frames of the real threads that are in `run`. All but one wait for the lock."""
        self.obstacle = ""
        """What the application has done that cannot run in virtual time, and the way out."""
        self.stuck_at = inf
        """When Stuck was raised last."""
        self._main_task: asyncio.Task[Any] | None = None
        """The task of `run`. Only it may make blocking calls, because those of several tasks could not overlap."""
        self.origin = 0
        """The second at which `time` begins. In a seeded test, `time.monotonic` begins there, too."""
        self.clocks = Clocks(self.elapsed, lambda: (SimClock.epoch + scheduler.now) / SECOND)
        super().__init__()

    def _write_to_self(self) -> None:
        """Do nothing: the loop never sleeps, so no other thread has to wake it."""

    def _check_thread(self) -> None:
        """Allow any thread in asyncio's debug mode: a `SimThread` runs only while the loop waits for it."""

    def _refuse_io(self, *arguments: Any, **options: Any) -> NoReturn:
        line = application_line(stack_of(sys._getframe())) or "a task"
        self.obstacle = (
            f"{line} uses a socket or a child process of asyncio, which virtual time does not have. Replace that part "
            "by a fake, or use the fixture kv_db"
        )
        raise NotImplementedError(self.obstacle)

    sock_connect = create_server = create_unix_connection = _refuse_io
    add_reader = add_writer = _refuse_io  # type: ignore[assignment]
    _make_socket_transport = _make_subprocess_transport = _refuse_io

    def elapsed(self) -> float:
        return self._scheduler.now / SECOND

    def time(self) -> float:
        return self.origin + self.elapsed()

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *arguments: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        elapsed = self.elapsed() if when == self.time() else when - self.origin  # rounding must not delay it
        return self._set_timer(elapsed, callback, arguments, context)

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *arguments: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """The sum leaves the origin out, so that it is rounded alike on every machine."""
        return self._set_timer(self.elapsed() + delay, callback, arguments, context)

    def _set_timer(
        self, when: float, callback: Callable[..., object], arguments: tuple[Any, ...], context: Context | None
    ) -> asyncio.TimerHandle:
        """Timers of the same microsecond run in the order in which they were set."""
        timer = asyncio.TimerHandle(self.origin + when, callback, arguments, self, context)
        at = ceil(min(when, NEVER_S) * SECOND - ROUNDING)
        now = self._scheduler.now
        if at <= now:  # time has to pass for a deadline that is later by a rounding error only
            at = now + (when > now / SECOND)
        heappush(self._timers, (at, next(self._timer_numbers), timer))
        return timer

    def call_from_simulation(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Schedule a callback for an event of the simulation, and wake the loop up at the current time."""
        self._scheduler.is_interrupted = True
        self._ready.append(asyncio.Handle(callback, arguments, self))

    def _run_once(self) -> None:
        """Let time pass if no callback is ready, and run those that are ready then."""
        ready = self._ready
        timers = self._timers
        scheduler = self._scheduler
        if self._is_frozen:
            self.stop()
        elif not ready and not self._stopping:
            self._pass_time()

        while timers and timers[0][0] <= scheduler.now:
            ready.append(heappop(timers)[2])
        # Callbacks that these add wait for the next round, as in asyncio.
        for _ in range(len(ready)):
            if not ready:  # a blocking call of the main task has run the others
                break
            handle = ready.popleft()
            if not handle._cancelled:
                handle._run()

    def _pass_time(self) -> None:
        """Run the simulation until the next timer, or until one of its events concerns the loop. Raises Stuck."""
        timers = self._timers
        scheduler = self._scheduler
        while timers and timers[0][2]._cancelled:
            heappop(timers)
        if not timers:
            raise self._stuck("all tasks wait, and no event can wake them")
        if timers[0][0] <= scheduler.now or self._has_reached_goal():
            return

        end = min(timers[0][0], scheduler.now + WAIT_MAX)
        scheduler.run_until(end, None if self._until is None else self._has_reached_goal)
        if scheduler.now >= self._timeout_at:
            raise self._stuck(f"still waiting at {self.elapsed():.0f} s of virtual time")

    def _has_reached_goal(self) -> bool:
        """Return whether the condition of `advance` holds; then the loop stops."""
        if self._until is None or not self._until():
            return False
        self._has_come = True
        self.stop()
        return True

    def _stuck(self, problem: str) -> Stuck:
        """Return the error that says where the application waits, or else where the tasks of kvstore do."""
        self.stuck_at = self.elapsed()
        tasks = [frames for task in self._tasks() if (frames := _stack_of_task(task))]
        threads = [each.stack() for each in threading.enumerate() if isinstance(each, SimThread) and each._loop is self]
        callers = [stack_of(frame) for frame in self._callers]

        lines = [line for frames in (*tasks, *threads, *callers) if (line := application_line(frames))]
        lines = lines or [describe_frame(frames[-1]) for frames in tasks]
        message = f"{problem}: {'; '.join(dict.fromkeys(lines)) or 'no task is left'}"
        if len(callers) > 1:
            message = self.obstacle = f"{message}. {THREAD_HINT}"
        return Stuck(message)

    def _tasks(self) -> "list[asyncio.Task[Any]]":
        """Return all tasks in the order of their creation: Task-9, Task-10 …"""
        return sorted(asyncio.all_tasks(self), key=lambda task: (len(task.get_name()), task.get_name()))

    def run[T](self, work: Coroutine[Any, Any, T], patience_s: float = RUN_TIMEOUT_S) -> T:
        """Run a coroutine to its end, in virtual time. Calls from several threads run one after the other.

        Raises Stuck if it hangs.
        """
        if isinstance(thread := threading.current_thread(), SimThread):
            return thread.call(work)
        if self._is_in_main_task():
            return self._run_within_main_task(work)

        with ExitStack() as stack:
            try:
                stack.enter_context(self._turn(sys._getframe(1)))
                self._check_free()
            except BaseException:
                work.close()
                raise
            self._timeout_at = self._scheduler.now + patience_s * SECOND
            context = copy_context()
            context.run(clocks.set, self.clocks)
            task = self.create_task(work, context=context)
            self._main_task = task
            try:
                return self.run_until_complete(task)
            finally:
                self._main_task = None
                self._end(task)

    @contextmanager
    def _turn(self, caller: FrameType) -> Iterator[None]:
        """Wait until no other real thread runs the loop. Raises Stuck if that one waits for this one."""
        self._callers.append(caller)
        try:
            # A blocked `SimThread` knows more about the cause, so it reports first.
            if not wait_unless_blocked(lambda seconds: self._run_lock.acquire(timeout=seconds), 2 * BLOCKED_S):
                raise self._stuck("threads wait for each other")
            try:
                yield
            finally:
                self._run_lock.release()
        finally:
            self._callers.remove(caller)

    def may_block(self) -> bool:
        """Return whether the calling code may use `run`."""
        return not self.is_closed() and (asyncio._get_running_loop() is None or self._is_in_main_task())

    def _is_in_main_task(self) -> bool:
        if self._main_task is None or asyncio._get_running_loop() is not self:
            return False
        return asyncio.current_task() is self._main_task

    def _run_within_main_task[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a blocking call of an `async def` test. The other tasks continue meanwhile."""
        main_task = self._main_task
        assert main_task is not None, "it is the caller"
        task = self.create_task(work)

        asyncio._leave_task(self, main_task)  # asyncio runs no task within another one
        try:
            while not task.done():
                self._run_once()
        finally:
            task.cancel()
            asyncio._enter_task(self, main_task)
        return task.result()

    def spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        """Start a task that continues whenever time passes. An exception of it ends `advance`."""
        context = copy_context()
        context.run(clocks.set, self.clocks)
        task = self.create_task(work, context=context)
        self._scheduler.is_interrupted = True  # this may be an event of the simulation
        self._spawned.add(task)
        task.add_done_callback(self._on_spawned_end)
        return task

    def _on_spawned_end(self, task: "asyncio.Task[None]") -> None:
        self._spawned.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._failure = self._failure or error
            self.stop()

    def advance(self, duration: Micros, until: Callable[[], bool] | None = None) -> bool:
        """Let time pass while all tasks continue, or stop early when `until()` holds; return whether it did.

        Raises the first exception of a spawned task.
        """
        self._check_free()
        self._until = until
        self._has_come = False
        end = self._set_timer((self._scheduler.now + duration) / SECOND, self.stop, (), None)
        try:
            self.run_forever()
        finally:
            end.cancel()
            self._until = None
        if self._failure is not None:
            failure = self._failure
            self._failure = None
            raise failure
        return self._has_come or (until is not None and until())

    def abandon(self) -> None:
        """Cancel all tasks and close the loop, without letting time pass."""
        self._is_frozen = True
        self.set_exception_handler(lambda loop, context: None)  # cancelled calls leave errors that no task retrieves
        for _ in range(ABANDON_ROUNDS):
            tasks = self._tasks()
            if not tasks:
                break
            for task in tasks:
                task.cancel()
            self.run_forever()
        super().close()

    def _check_free(self) -> None:
        if self.is_closed():
            raise ClientClosed()
        if self.is_running():
            raise RuntimeError(
                "a blocking call cannot run in a concurrent task: await an async_client() there, or run blocking "
                "functions with asyncio.to_thread or `concurrently`"
            )
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(f"another event loop is running, in which no virtual time passes: {PLAIN_TEST_HINT}")

    def _end(self, *tasks: "asyncio.Task[Any]") -> None:
        """Cancel unfinished tasks, and wait for them to end."""
        waiting = [task for task in tasks if not task.done()]
        self._timeout_at = self._scheduler.now + CANCEL_TIMEOUT_S * SECOND
        for task in waiting:
            task.cancel()
        if waiting:
            self.run_until_complete(asyncio.wait(waiting))
        self._timeout_at = inf

    def close(self) -> None:
        """Cancel all tasks, then close the loop."""
        if not self.is_closed():
            self._check_free()
            self._end(*self._tasks())
            self.run_until_complete(self.shutdown_asyncgens())
        super().close()

    def run_in_executor[T](  # type: ignore[override]
        self, executor: Any, func: Callable[..., T], *arguments: Any
    ) -> "asyncio.Future[T]":
        """Run the function at once on this thread. The fixture `kv_sim` gives it a `SimThread` instead."""
        done: asyncio.Future[T] = self.create_future()
        try:
            done.set_result(func(*arguments))
        except Exception as error:
            done.set_exception(error)
        return done


def _stack_of_task(task: "asyncio.Task[Any]") -> list[FrameType]:
    """Return the frames of the coroutines in which a task waits, the innermost first."""
    frames = []
    awaited: Any = task.get_coro()
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        frames.append(frame)
        awaited = awaited.cr_await
    return frames[::-1]
