"""Retry log: follows the messages of a client, to learn which writes it had a reason to send again.

A leaderless or multi-leader write that is sent twice may be executed twice. That cannot be avoided after a broken
connection, after an error that leaves the outcome open, or when half of the time has passed without an answer. The
checkers excuse only such writes. A client that duplicates a write because its node is merely slow gets no excuse,
whatever its receipt says.
"""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from kvstore.client.api.client import AsyncClient
from kvstore.client.rpc.transport import HasDirectChannel, Listener, Transport, decode_error
from kvstore.core.errors import KvError
from kvstore.transactions.messages import PLAIN_BATCHES, decode_any
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.short_calls import ShortCall, ShortReply

PATIENCE_SHARE: Final = 0.45
"""Share of the remaining time for which a client must wait for an answer: half, less a margin for rounding."""
PATIENCE_S_MAX: Final = 4.5


@dataclass(slots=True)
class Attempt:
    """One message with writes."""

    sent_at: float
    in_doubt_from: float
    """From when on its outcome counts as unknown."""


class RetryLog:
    """The attempts of one client's writes to leaderless and multi-leader keyspaces."""

    def __init__(self) -> None:
        self._attempts: dict[int, list[Attempt]] = {}
        """By the sequence number of the operation."""
        self._retried: dict[bytes, float] = {}
        """By key: when the latest write that had to be retried was sent first."""

    def follow(self, client: AsyncClient, now: Callable[[], float]) -> None:
        """Follow all connections that the client opens from now on."""
        connect = client._runtime.dialler.connect
        client._runtime.dialler.connect = lambda address: _Tap(connect(address), self, now).transport

    def add(self, commands: bytes, attempt: Attempt) -> None:
        """Record that the client sends these writes."""
        batch = decode_any(commands)
        for command in batch.commands if isinstance(batch, PLAIN_BATCHES) else ():
            earlier = self._attempts.setdefault(command.sequence, [])
            if any(each.in_doubt_from <= attempt.sent_at for each in earlier):
                self._retried[command.key] = max(earlier[0].sent_at, self._retried.get(command.key, -inf))
            earlier.append(attempt)

    def had_to_retry(self, key: str, since: float) -> bool:
        """Return whether a write of the key that began at this time or later was sent again for a reason."""
        return self._retried.get(key.encode(), -inf) >= since


class _Tap:
    """Stands between a transport and its listener. The transport keeps its type, which the client inspects."""

    def __init__(self, transport: Transport, log: RetryLog, now: Callable[[], float]) -> None:
        self.transport = transport
        self._log = log
        self._now = now
        self._listener: Listener
        self._unanswered: dict[int, Attempt] = {}
        self._has_ended = False
        self._open = transport.open
        self._send = transport.send
        self._close = transport.close
        vars(transport).update(open=self.open, send=self.send, close=self.close)
        if isinstance(transport, HasDirectChannel):
            self._exchange = transport.direct_channel.exchange
            vars(transport.direct_channel).update(exchange=self.exchange)

    def open(self, hello: pb.SessionHello, listener: Listener) -> None:
        self._listener = listener
        self._open(hello, self)

    def send(self, request: pb.SessionRequest) -> None:
        self._record_request(request)
        self._send(request)

    def exchange(self, request: pb.SessionRequest | ShortCall) -> pb.SessionReply | ShortReply | None:
        self._record_request(request.as_protobuf() if isinstance(request, ShortCall) else request)
        reply = self._exchange(request)
        if reply is not None:
            self._record_reply(reply.as_protobuf() if isinstance(reply, ShortReply) else reply)
        if self._has_ended:
            self._doubt_unanswered()
        return reply

    def _record_request(self, request: pb.SessionRequest) -> None:
        for call in request.calls:
            if call.HasField("write"):
                now = self._now()
                patience_s = min(PATIENCE_SHARE * call.deadline_ms / 1000, PATIENCE_S_MAX)
                attempt = self._unanswered[call.id] = Attempt(now, now + patience_s)
                self._log.add(call.write.commands, attempt)

    async def close(self) -> None:
        self._doubt_unanswered()
        await self._close()

    def on_reply(self, reply: pb.SessionReply) -> None:
        self._record_reply(reply)
        self._listener.on_reply(reply)

    def _record_reply(self, reply: pb.SessionReply) -> None:
        for answer in reply.replies:
            if (attempt := self._unanswered.pop(answer.id, None)) is not None and answer.HasField("failure"):
                attempt.in_doubt_from = inf if decode_error(answer.failure).definite else self._now()

    def on_writable(self) -> None:
        self._listener.on_writable()

    def on_lost(self, error: KvError) -> None:
        self._doubt_unanswered()
        self._listener.on_lost(error)

    def _doubt_unanswered(self) -> None:
        self._has_ended = True
        for attempt in list(self._unanswered.values()):  # a calling thread may add one
            attempt.in_doubt_from = self._now()
