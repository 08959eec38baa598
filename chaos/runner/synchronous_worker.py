"""A worker thread with a synchronous client, which a workload uses as if it were an asynchronous one.

Every call passes the public methods of `kvstore.Client` on that thread, so single requests are direct calls
(`kvstore/client/rpc/direct_calls.py`). The workload and its history stay on the event loop of the run.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from inspect import iscoroutinefunction, isgenerator, ismethod
from queue import SimpleQueue
from threading import Thread
from typing import Any, cast

from kvstore.client.api.client import AsyncClient
from kvstore.client.sync.client import Client
from kvstore.client.sync.loop_thread import Handle


class SynchronousWorker:
    """The thread of one client. `close` ends both."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._jobs: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._closed = Future[None]()
        Thread(target=self._work_until, args=(self._closed,), name="chaos-worker", daemon=True).start()

    @property
    def client(self) -> AsyncClient:
        return cast(AsyncClient, self.adapt(self._client))

    async def close(self) -> None:
        await asyncio.to_thread(self._client.close)
        self._closed.set_result(None)

    def _work_until(self, end: Future[Any]) -> Any:
        end.add_done_callback(lambda _: self._jobs.put(lambda: None))
        while not end.done():
            self._jobs.get()()
        return end.result()

    async def call(self, function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Call a blocking function on the worker's thread."""
        result = Future[Any]()
        blocking = [partial(self._call_back, each) if iscoroutinefunction(each) else each for each in arguments]

        def job() -> None:
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(function(*blocking, **named))
                except Exception as error:
                    result.set_exception(error)

        self._jobs.put(partial(copy_context().run, job))
        return self.adapt(await asyncio.wrap_future(result))

    def _call_back(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a coroutine function of the workload, such as the body of a transaction, and make its calls meanwhile."""
        return self._work_until(asyncio.run_coroutine_threadsafe(function(*map(self.adapt, arguments)), self._loop))

    def adapt(self, value: Any) -> Any:
        """Return what the asynchronous client would return in place of this value."""
        if isinstance(value, Handle):
            return _AsyncAdapter(self, value)
        return self._iterate(value) if isgenerator(value) else value

    async def _iterate(self, rows: Iterator[Any]) -> AsyncIterator[Any]:
        while (row := await self.call(next, rows, None)) is not None:
            yield row


class _AsyncAdapter:
    """An object of the synchronous client, with the interface of its asynchronous counterpart."""

    def __init__(self, worker: SynchronousWorker, handle: Any) -> None:
        self._worker = worker
        self._handle = handle

    def __getattr__(self, name: str) -> Any:
        worker = self._worker
        handle = self._handle
        original = getattr(handle._inner, name)
        if not ismethod(original):
            return original
        method = getattr(handle, name, None) or partial(self._call_private, original)
        if iscoroutinefunction(original):
            return partial(worker.call, method)
        return lambda *arguments, **named: worker.adapt(method(*arguments, **named))

    def _call_private(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """Call a method that only the asynchronous object has, on the event loop of the client."""

        async def call() -> Any:
            result = method(*arguments)
            return await result if iscoroutinefunction(method) else result

        return self._handle._thread.run(call())

    async def __aenter__(self) -> Any:
        return await self._worker.call(self._handle.__enter__)

    async def __aexit__(self, *error: object) -> Any:
        return await self._worker.call(self._handle.__exit__, *error)
