"""Puts to a node in this process, each for a thread of the application that waits for it.

The first attempt goes to the node without a batch, a task or a message. If it fails, the dispatcher continues
as after the failed attempt of a batch: with the same operation id, deadline and rules for retries.
"""

from asyncio import Future, get_running_loop
from threading import Lock

from kvstore.client.options import WriteMode
from kvstore.client.rpc.request_batch import OPERATION_BYTES
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import DirectNode
from kvstore.client.rpc.write_requests import SingleWrites
from kvstore.core.commands import PutBatch, StampRun, decode_response, encode
from kvstore.core.errors import KvError, OutcomeUnknown
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.versions import Version


class DirectPut:
    """One put. It is a `PendingOperation`, and a `LoopCall`."""

    __slots__ = (
        "_batch",
        "_deadline",
        "_group",
        "_key",
        "_mode",
        "_node",
        "_result",
        "_route",
        "_runtime",
        "_started_at",
        "_value",
        "done",
        "finished",
        "first",
    )  # fmt: skip

    def __init__(
        self,
        runtime: ClientRuntime,
        node: DirectNode,
        route: Route,
        mode: WriteMode,
        key: bytes,
        value: bytes,
        deadline: float,
    ) -> None:
        self._runtime, self._node, self._route, self._mode = runtime, node, route, mode
        self._group = route.group_of(key)
        self._key, self._value, self._deadline = key, value, deadline
        self.first, self.finished = 0, False
        self._started_at = 0.0
        self._result: Version | None = None
        self._batch: Future[Version | None] | None = None
        """The result, if the first attempt failed."""
        self.done = Lock()
        self.done.acquire()
        runtime.direct_puts.add(self)

    def start(self) -> None:
        """Make the first attempt. Runs on the event loop."""
        ids = self._runtime.operation_ids
        self._started_at = self._runtime.clock()
        self.first = ids.allocate(1)
        ids.add_pending(self)
        commands = encode(PutBatch(ids.client, ids.answered_below(), self.first, [self._key], [self._value], []))
        left_ms = max(1, int((self._deadline - self._started_at) * 1000))
        alone = len(self._runtime.direct_puts) == 1
        try:
            self._node.write(self._group, commands, self._mode.acks, left_ms, self._on_answer, alone)
        except KvError as error:
            self._resume(error)

    def _on_answer(self, results: bytes, stamp: int, error: KvError | None) -> None:
        answers = None if error is not None else decode_response(results)
        if not isinstance(answers, StampRun):
            self._resume(error or OutcomeUnknown("the result of the write needs another request"))
            return
        self._result = Version(self._route.timeline, self._group, Stamp(answers.first))
        if stamp > self._runtime.latest_stamp:
            self._runtime.latest_stamp = stamp
        self._finish()

    def _resume(self, error: KvError) -> None:
        """Let the dispatcher continue after this error."""
        runtime = self._runtime
        batch = SingleWrites(self._route, self._group, self._deadline, self._mode, runtime.operation_ids, full=False)
        batch.resume([self._key], [self._value], self.first)
        batch.size = len(self._key) + len(self._value) + OPERATION_BYTES
        batch.first_sent = self._started_at
        self._batch = batch.create_future(get_running_loop())
        self._batch.add_done_callback(self._on_batch_done)
        runtime.dispatcher.resume(batch, error)

    def _on_batch_done(self, _: "Future[Version | None]") -> None:
        self._finish()

    def _finish(self) -> None:
        self.finished = True
        self._runtime.direct_puts.discard(self)
        self.done.release()

    def cancel(self) -> None:
        """Stop waiting. The write may still take effect."""
        if self._batch is not None:
            self._batch.cancel()

    def discard(self) -> None:
        self._runtime.direct_puts.discard(self)

    def result(self) -> Version:
        """Return the version, or raise the error of the write."""
        version = self._result if self._batch is None else self._batch.result()
        assert version is not None, "a put that succeeds has a version"
        return version
