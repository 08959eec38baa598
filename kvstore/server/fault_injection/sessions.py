"""Injects faults into sessions: messages with calls or replies are lost, delayed, repeated or reordered.

Messages that open or move the session, or contain the ring, always arrive: without them there would be no session.
"""

from collections import Counter, deque
from collections.abc import Callable
from functools import partial

from kvstore.core.errors import KvError
from kvstore.server.fault_injection.message_faults import DelayQueue, MessageFaultModel
from kvstore.server.runtime import NodeRuntime
from kvstore.server.sessions.session import FramedOffers, Session, SessionStream
from kvstore.v1 import kv_pb2 as pb

BROKEN = "testing: the connection broke"


class FaultySession(Session):
    """A session with a fault model for each direction."""

    def __init__(
        self,
        runtime: NodeRuntime,
        stream: SessionStream,
        offers: FramedOffers,
        models: tuple[MessageFaultModel, MessageFaultModel],
        counts: Counter[str],
    ) -> None:
        super().__init__(runtime, stream, offers)
        self._receive_faults, self._send_faults = models
        self._counts, self._loop = counts, runtime.loop
        self._delayed_in: DelayQueue[Callable[[], None]] = DelayQueue(self._loop, lambda arrive: arrive())
        self._delayed_out: DelayQueue[pb.SessionReply] = DelayQueue(self._loop, self._on_delay_over)
        self._outgoing: deque[pb.SessionReply] = deque()

    def receive(self, request: pb.SessionRequest) -> None:
        receive = super().receive
        if self._receive_faults.is_idle(self._now_us()):
            self._delayed_in.put(partial(receive, request), 0)
            return
        if request.HasField("hello"):
            receive(pb.SessionRequest(hello=request.hello))
        if request.calls:
            calls = pb.SessionRequest(calls=request.calls)
            for delay_us in self._draw_delays(self._receive_faults, calls):
                self._delayed_in.put(partial(receive, calls), delay_us)
        if request.moves:
            receive(pb.SessionRequest(moves=True))

    def end(self, refusal: KvError | None = None) -> None:
        """End the session. If the client has closed its side, its delayed messages arrive first."""
        if refusal is None:
            self._delayed_in.put(super().end, self._receive_faults.remaining_us(self._now_us()))
        else:
            super().end(refusal)

    def _next_message(self) -> pb.SessionReply | None:
        while not self._outgoing:
            message = super()._next_message()
            if message is None or self._send_faults.is_idle(self._now_us()):
                return message
            if message.replies:
                replies = pb.SessionReply(replies=message.replies)
                message.ClearField("replies")
                for delay_us in self._draw_delays(self._send_faults, replies):
                    self._delayed_out.put(replies, delay_us)
            if message.ByteSize():
                return message
        return self._outgoing.popleft()

    def _on_delay_over(self, message: pb.SessionReply) -> None:
        self._outgoing.append(message)
        self._loop.call_soon(self.flush)

    def _now_us(self) -> int:
        return int(self._loop.time() * 1_000_000)

    def _draw_delays(self, model: MessageFaultModel, message: pb.SessionRequest | pb.SessionReply) -> tuple[int, ...]:
        """Draw the fault of a message. Return the delay of each copy that arrives, in microseconds."""
        fault = model.next(self._now_us(), message.ByteSize())
        if fault.kind:
            self._counts[f"messages {fault.kind}"] += 1
        if fault.kind in ("reset", "corrupted"):
            self._loop.call_soon(self.close, BROKEN)
            return ()
        return fault.delays_us

    def close(self, broken: str = "") -> None:
        self._delayed_in.close()
        self._delayed_out.close()
        super().close(broken)
