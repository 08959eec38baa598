"""The direct channel to an embedded node: a calling thread passes its call to the node's event loop, and waits."""

from collections.abc import Callable
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from kvstore.client.rpc.transport import WAIT_S
from kvstore.core.errors import NotConnected
from kvstore.node.step.requests import Answer, DataRequest, WriteRequest
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import decode_request, put_reply, short_reply
from kvstore.wire.short_calls import ShortCall, ShortReply


class _Exchange:
    """One call, and the receiver of its answer."""

    def __init__(self, call_id: int) -> None:
        self.call_id = call_id
        self.answers: SimpleQueue[Answer] = SimpleQueue()
        self.receiver: Callable[[Answer], None] = self.answers.put

    def on_answer(self, answer: Answer) -> None:
        self.receiver(answer)


class EmbeddedChannel:
    """See `kvstore.client.rpc.transport.DirectChannel`."""

    takes_short_calls = True

    def __init__(self, on_late_answer: Callable[[int, Answer], None]) -> None:
        self._on_late_answer = on_late_answer
        self.runtime: NodeRuntime | None = None
        """The node, while it is open."""
        self._late: _Exchange | None = None

    @property
    def is_ready(self) -> bool:
        return self.runtime is not None

    def exchange(self, request: pb.SessionRequest | ShortCall) -> pb.SessionReply | ShortReply | None:
        runtime = self.runtime
        if runtime is None:
            raise NotConnected("the embedded node is not open")

        call: Any = request if isinstance(request, ShortCall) else request.calls[0]
        exchange = _Exchange(call.id)
        try:
            runtime.loop.call_soon_threadsafe(self._serve, decode_request(call), call.deadline_ms, exchange)
        except RuntimeError:
            if not runtime.loop.is_closed():
                raise
            raise NotConnected("the embedded node was closed") from None
        try:
            answer = exchange.answers.get(timeout=WAIT_S)
        except Empty:
            self._late = exchange
            return None

        if isinstance(request, ShortCall) and (short := short_reply(call.id, answer, clock_ms=0)) is not None:
            return short
        reply = pb.SessionReply()
        put_reply(reply.replies.add(), call.id, answer)
        return reply

    def _serve(self, request: DataRequest, deadline_ms: int, exchange: _Exchange) -> None:
        runtime = self.runtime
        if runtime is None:
            return  # the dispatcher reports the end of the session
        if type(request) is WriteRequest and not runtime.node.open_requests.requests_open:
            runtime.serve_now(request, deadline_ms, exchange.on_answer)
        else:
            runtime.submit_request(request, deadline_ms, exchange.on_answer)

    def read_late_reply(self) -> None:
        late = self._late
        self._late = None
        if late is not None:
            late.receiver = partial(self._on_late_answer, late.call_id)
            if not late.answers.empty():
                late.on_answer(late.answers.get())

    def on_missed(self) -> None:
        """Do nothing: there is no connection to open."""
