"""Direct calls: the calling thread of a synchronous client sends a request itself, and waits for the reply.

Passing a call to the event loop's thread and back costs more than the call. So methods that make one request at a time
begin on the calling thread. They build the usual batch, and `call` blocks on the node's `DirectChannel`. It handles
only a plain answer, after which the method's coroutine returns without ever having been suspended.

In every other case the coroutine *moves*: it suspends itself (`move_to_loop`), and the event loop continues it as a
task. The dispatcher then has the same batch, with its operation id and deadline, as if it had sent the first attempt.

    calling thread   encode ──▶ send ──▶ wait ──▶ plain answer ──▶ return
                       │ no channel       │ an error, or no reply within `WAIT_S`
                       ▼                  ▼
    event loop       enqueue        take_over ──▶ timeouts, retries, failover

The loop keeps running meanwhile, and the two threads share no lock. A signal handler may raise an exception or use the
client between any two lines of the calling thread, and a lock would then deadlock, or guard a half-made change. So code
on the calling thread follows these rules, and moves first if it cannot:

- It does not use asyncio, the dispatcher, the in-flight limit or open batches.
- It only reads the cluster map and the pool. It may update caches and estimates, where a lost update does no harm.
- It may change its own session or transaction, which no other thread uses then (`sync/exclusive_runner.py`).
"""

from asyncio import sleep
from collections.abc import Coroutine
from threading import get_ident
from typing import Any, Final

from kvstore.client.rpc.connection import NodeConnection
from kvstore.client.rpc.connection_pool import ConnectionPool
from kvstore.client.rpc.dispatcher import RequestDispatcher
from kvstore.client.rpc.in_flight_limit import InFlightLimit, acquire_capacity
from kvstore.client.rpc.request_batch import RequestBatch
from kvstore.client.rpc.retry_policy import RetryBudget, closed_error
from kvstore.client.rpc.seen_timestamps import SeenTimestamps
from kvstore.client.rpc.transport import WAIT_S, DirectChannel
from kvstore.core.errors import ClientClosed, MalformedFrame, NotConnected, NotReady
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.short_calls import ShortCall, ShortRead, ShortReply, ShortWrite

DIRECT_BYTES_MAX: Final = 16 << 10
"""Larger requests and expected replies go through the loop, which follows their progress on a slow link."""


class DirectCalls:
    """Knows whether a call runs on its calling thread. Unlike `DirectSender`, it exists before the event loop."""

    def __init__(self) -> None:
        self.thread = 0
        """The id of the thread that runs a direct call; 0 if none does. Set by `LoopThread`."""

    def is_current(self) -> bool:
        """Return whether this code runs on a calling thread."""
        return self.thread != 0 and self.thread == get_ident()

    async def move_to_loop(self) -> None:
        """Continue the calling coroutine on the event loop, if it is not there. Raises ClientClosed."""
        if self.is_current():
            await sleep(0)  # a bare yield, which needs no loop


class DirectSender:
    """Sends the batches of the one call that runs on its calling thread."""

    def __init__(
        self,
        calls: DirectCalls,
        pool: ConnectionPool,
        dispatcher: RequestDispatcher,
        in_flight_limit: InFlightLimit,
        budget: RetryBudget,
        seen_timestamps: SeenTimestamps,
    ) -> None:
        self._cluster_map = dispatcher.essentials.cluster_map
        self._loop = dispatcher.essentials.loop
        self._clock = dispatcher.essentials.clock
        self._calls = calls
        self._pool = pool
        self.dispatcher = dispatcher
        self.in_flight_limit = in_flight_limit
        self._budget = budget
        self._seen_timestamps = seen_timestamps

    async def call(self, batch: RequestBatch) -> Any:
        """Send a batch with one operation, and return its result. The caller may be on the event loop afterwards."""
        future = batch.create_future(self._loop)
        unfinished = self._attempt(batch)
        try:
            return future.result() if unfinished is None else await unfinished
        finally:
            del future, batch  # an error refers to this frame, and the future to the error

    def _attempt(self, batch: RequestBatch) -> Coroutine[Any, Any, Any] | None:
        """Make the first attempt of a batch, and resolve its future if the answer is plain.

        Otherwise return a coroutine that gives the batch to the dispatcher. It must begin on the calling thread.
        """
        now = self._clock()
        route = batch.route
        is_suitable = batch.size <= DIRECT_BYTES_MAX and now + WAIT_S <= batch.deadline and route.is_valid
        connection = self._pool.find_open(batch) if is_suitable else None
        channel = connection.direct_channel if connection is not None else None
        if connection is None or channel is None or not channel.is_ready:
            return self._enqueue(batch, channel)

        # The short forms have the attributes of the protobuf messages, so the same code fills and reads both.
        request: Any
        if batch.fits_short_call and channel.takes_short_calls:
            request = ShortCall(ShortWrite()) if batch.is_write else ShortCall(None, ShortRead())
            call: Any = request
        else:
            request = pb.SessionRequest()
            call = request.calls.add()
        try:
            connection.encode_call(batch, call, now)
        except ValueError, OverflowError:  # the dispatcher reports it
            return self._enqueue(batch, channel)

        try:
            reply: Any = channel.exchange(request)
        except NotConnected:
            return self._enqueue(batch, channel)

        # A new leader changes the cluster map, which only the event loop may do.
        answer: Any = reply if type(reply) is ShortReply else _answer_in(reply)
        if answer is None or (
            batch.proves_leader and answer.receipt.node != self._cluster_map.leader_of(batch.partition_id)
        ):
            return self._pass_to_loop(batch, connection, channel, reply)
        try:
            _settle(batch, answer)
        except MalformedFrame, NotReady:
            return self._pass_to_loop(batch, connection, channel, reply)

        if not route.is_causal and (timestamp := answer.receipt.stamp) > self._seen_timestamps.on_calling_thread:
            self._seen_timestamps.on_calling_thread = timestamp
        connection.on_message(reply)
        connection.on_answered(batch, answer)
        self._budget.deposit()
        return None

    async def _enqueue(self, batch: RequestBatch, missed: DirectChannel | None) -> Any:
        """Let the dispatcher make the first attempt, and return the result."""
        future = batch.futures[0]
        await self._calls.move_to_loop()
        if missed is not None:
            missed.on_missed()
        if batch.counts_towards_limit:
            await acquire_capacity(self, batch.route, batch.count, batch.size, batch.deadline)
        self.dispatcher.enqueue(batch)
        try:
            return await future
        finally:
            del future, batch  # as in `call`

    async def _pass_to_loop(
        self,
        batch: RequestBatch,
        connection: NodeConnection,
        channel: DirectChannel,
        reply: pb.SessionReply | ShortReply | None,
    ) -> Any:
        """Pass a request that was sent to the dispatcher, with its reply if that has arrived. Return the result."""
        future = batch.futures[0]
        message = reply.as_protobuf() if isinstance(reply, ShortReply) else reply
        try:
            await self._calls.move_to_loop()
        except ClientClosed:
            batch.fail(closed_error(batch.is_write))
        else:
            self.dispatcher.take_over(batch, connection, channel, message)
        try:
            return await future
        finally:
            del future, batch  # as in `call`


def _answer_in(reply: pb.SessionReply | None) -> pb.Reply | None:
    """Return the answer in a message; None if it is late, is a failure, or the node has ended the session."""
    if reply is None or not reply.replies:
        return None
    answer = reply.replies[0]
    return None if answer.HasField("failure") else answer


def _settle(batch: RequestBatch, answer: pb.Reply) -> None:
    if not batch.is_ended_by(answer):
        raise NotReady("the answer leads to a further request")
    batch.settle(answer)
