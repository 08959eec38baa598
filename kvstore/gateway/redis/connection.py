"""One connection of a Redis client: starts its commands, and writes their replies in order.

Commands take effect in order. Those that arrive together, or while earlier ones run, are started together
(`pipelines.py`). A command without keys runs alone; later ones are not even accepted, since it may change the session.
Commands that are started together are one call in a `CallQueue` of the port, if they read or write data.

Replies that end in the same turn of the event loop are written together. While the client does not read them, no
further commands are started. Its input is still read up to a limit, because many clients send a whole pipeline before
they read.
"""

import asyncio
import logging
import socket
from collections import deque
from contextlib import suppress
from contextvars import Context
from functools import partial
from importlib import import_module
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast

from kvstore.core.errors import KvError, Overloaded
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.gateway.redis.commands.multi import watch_unread
from kvstore.gateway.redis.keys import Database
from kvstore.gateway.redis.pipelines import TOGETHER_MIN, Pending, reply_to, run_in_order
from kvstore.gateway.redis.replies import RedisError, Reply, encode, error_reply
from kvstore.gateway.redis.requests import LIMITS, LIMITS_BEFORE_LOGIN, ProtocolError, RequestParser
from kvstore.gateway.redis.session import OpenMulti, Session
from kvstore.gateway.redis.table import COMMANDS, Command, Flag, Shortcut, find_command
from kvstore.server.access import limits
from kvstore.server.call_queue import FLOODED
from kvstore.transactions.messages import OPERATIONS_MAX

if TYPE_CHECKING:
    from kvstore.gateway.redis.server import RedisServer

import_module("kvstore.gateway.redis.commands")  # fills the table; a statement might be lazy, and never run

log = logging.getLogger("kvstore.gateway.redis")

WINDOW_MIN = 16
WINDOW_MAX = 256
"""Commands that are started and not answered. The number grows while their replies are small."""
WINDOW_BYTES: Final = 4 << 20
"""Approximate size of these commands, and of their replies."""
OUTPUT_BYTES: Final = 4 << 20
"""Unread replies at which no further commands are started."""
REPLY_BYTES_MAX: Final = 320 << 20
"""Unread replies at which a client is disconnected: large ones can follow when the window is already wide."""
REPLY_BYTES_BEFORE_LOGIN: Final = 128 << 10
PUSHED_BYTES_MAX: Final = 32 << 20
"""Unread messages at which a subscriber is disconnected."""
INPUT_BYTES: Final = 256 << 10
"""Input that is read ahead while commands run."""
INPUT_BYTES_MAX: Final = 64 << 20
"""Input that is read ahead while the client reads no replies. Beyond it the connection is closed after STALL_S."""
STALL_S: Final = 30.0
_HTTP_WORDS: Final = (b"POST", b"HOST:")
FLOODED_REPLY: Final = error_reply(FLOODED, "", writes=False)


class _Answered:
    """A reply that needed no work."""

    __slots__ = ("reply",)

    def __init__(self, reply: bytes) -> None:
        self.reply = reply


class Connection(asyncio.Protocol):
    """Begin at `_serve`. `_start_at_once` is a fast path around it, for a single GET, SET or SETEX."""

    transport: asyncio.Transport
    session: Session
    slot: limits.Connection

    def __init__(self, server: "RedisServer") -> None:
        self._server = server
        self._loop = server.runtime.loop
        self._context = Context()
        """Commands must not inherit the deadline of a task that has called `push`."""
        self._parser = RequestParser()
        self._queue: deque[Pending | _Answered] = deque()
        """Replies that are not written yet, in order."""
        self._waiting: list[Pending] = []
        """Commands that are accepted and not started."""
        self._running = self._window_bytes = self._queued_bytes = 0
        self._work: asyncio.Task[None] | None = None
        """The task of the running commands, which the loop references only weakly."""
        self._is_alone = False
        """Whether a command that runs alone waits or runs."""
        self._written_at = 0.0
        """When the last single write was answered."""
        self._window = WINDOW_MIN
        self._is_scheduled = self._is_output_full = self._is_input_paused = self._is_closing = self._is_lost = False
        self.has_ended = False
        """Whether no further input is expected, so that no command should block."""
        self._stall_timer: asyncio.TimerHandle | None = None

    # ── events of the transport ──

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(OUTPUT_BYTES)
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self.session = Session(self._server, self, next(self._server.connection_ids))

        try:
            connections = self._server.runtime.gate.connections
            self.slot = connections.open("redis", self.session.origin.address, abort=self.transport.abort)
        except Overloaded:
            self._refuse(RedisError("ERR max number of clients reached"))
            return
        self._server.connections.add(self)

        # Commands wait for this login, as they do for a command that runs alone.
        if self.session.origin.certificate_name:
            self._is_alone = True
            self._login = self._loop.create_task(self._log_in_by_certificate())

    async def _log_in_by_certificate(self) -> None:
        try:
            await self.session.log_in_by_certificate()
        except KvError as error:
            self._refuse(error_reply(error, "auth", writes=False))
        self._is_alone = False
        self._schedule()

    def data_received(self, data: bytes) -> None:
        if not self._is_closing:
            parser = self._parser
            parser.feed(data)
            if self._queue or len(parser.parsed) != 1 or parser.buffer or not self._start_at_once():
                self._serve()

    def eof_received(self) -> bool:
        """Answer the commands that have arrived, if the transport can still write."""
        self.has_ended = True
        self._serve()
        return self.transport.can_write_eof()

    def pause_writing(self) -> None:
        self._is_output_full = True

    def resume_writing(self) -> None:
        self._is_output_full = False
        self._schedule()

    def connection_lost(self, exc: Exception | None) -> None:
        """Commands that were accepted continue, so that a transaction is not left with its locks."""
        self._is_closing = self.has_ended = self._is_lost = True
        if self._stall_timer is not None:
            self._stall_timer.cancel()
        self._serve()

    # ── for commands and the server ──

    def push(self, reply: Reply) -> None:
        if not self._is_closing:
            self._answer(reply, PUSHED_BYTES_MAX)
            self._schedule()

    def close(self) -> None:
        """Accept no further commands, and close after the replies to the accepted ones."""
        self._is_closing = self.has_ended = True
        self._schedule()

    def _refuse(self, error: RedisError) -> None:
        self._answer(error)
        self.close()

    def _abort(self, reason: str) -> None:
        if not self.transport.is_closing():
            log.warning("closed the Redis connection of %s: %s", self.transport.get_extra_info("peername"), reason)
        self._is_closing = True
        self.transport.abort()

    # ── commands ──

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._serve, context=self._context)

    def _serve(self) -> None:
        """Write the replies that are due, and accept commands as far as there is room."""
        self._is_scheduled = False
        queue = self._queue
        parser = self._parser
        if queue:
            self._write()

        # The connection is starved if its input has no further complete command.
        is_starved = not (parser.parsed or parser.buffer) or self._accept_commands()
        if self._waiting and not self._running:
            self._start_waiting()

        if queue and queue[0].reply is not None:
            self._write()
            if not is_starved:
                self._schedule()  # other connections run first

        if self._is_input_paused or len(parser.buffer) > INPUT_BYTES:
            self._limit_input(is_starved)

        if self.has_ended and not queue and (is_starved or self._is_closing):
            self.transport.close()
            self.session.reset()
            if self._is_lost and self in self._server.connections:
                self._server.connections.remove(self)
                self.slot.close()
                self._parser = RequestParser()  # a `CommitDelay` may still refer to the connection

    def _start_at_once(self) -> bool:
        """Start the only command of an idle connection, if it has a shortcut and `_accept` has nothing to decide."""
        session = self.session
        parsed = self._parser.parsed
        words = parsed[0]
        command = COMMANDS.get(words[0]) or COMMANDS.get(words[0].upper())
        if command is None or not command.words_min <= len(words) <= command.words_max:
            return False
        if self._is_output_full or session.multi or session.subscriptions or not session.is_admitted:
            return False
        if command.shortcut is None or not self._server.calls.try_begin():
            return False
        if not self._start_shortcut(pending := Pending(command, words)):
            self._server.calls.end()
            return False

        session.server.runtime.sample.on_gateway_call(session.caller.name, session.origin.address)
        parsed.clear()
        self._queue.append(pending)
        self._running = 1
        if session.delay is not None:
            session.delay.on_command(self, command.writes)
        return True

    def _accept_commands(self) -> bool:
        """Return whether all complete commands were accepted."""
        session = self.session
        queue = self._queue
        parser = self._parser

        for _ in range(self._window - len(queue)):
            if self._is_alone or self._is_closing or self._is_output_full or self._window_bytes > WINDOW_BYTES:
                return False

            is_admitted = session.is_admitted or session.check_login()
            try:
                words = parser.next_command(LIMITS if is_admitted else LIMITS_BEFORE_LOGIN)
            except ProtocolError as error:
                self._refuse(RedisError(f"ERR Protocol error: {error}"))
                return False
            if words is None:
                return True

            try:
                if words:
                    self._accept(words, is_admitted)
            except RedisError as error:
                if session.multi is not None:
                    session.multi.has_failed = True
                self._answer(error)
            if not (parser.parsed or parser.buffer):
                return True

        if len(queue) < self._window:
            self._schedule()  # the commands were empty
        return False

    def _accept(self, words: list[bytes], is_admitted: bool) -> None:
        """Answer a command, or let it wait for its start. Raises RedisError."""
        session = self.session
        try:
            command = find_command(words)
        except RedisError:
            if words[0].upper() in _HTTP_WORDS:  # a web page may try to send commands in the body of a request
                return self._abort("it sent an HTTP request; the HTTP API has another port")
            raise

        if not is_admitted and Flag.BEFORE_LOGIN not in command.flags:
            raise session.refusal()
        session.server.runtime.sample.on_gateway_call(session.caller.name, session.origin.address)
        if session.subscriptions and session.protocol == 2 and Flag.WHILE_SUBSCRIBED not in command.flags:
            raise RedisError(
                f"ERR Can't execute '{command.name}': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are "
                "allowed in this context"
            )

        if session.multi is not None and Flag.NOT_QUEUED not in command.flags:
            _add_to_multi(session.multi, command, words)
            return self._answer("QUEUED")

        pending = Pending(command, words)
        pending.size = sum(map(len, words))
        self._window_bytes += pending.size
        self._is_alone = command.is_alone
        self._queue.append(pending)
        return self._waiting.append(pending)

    def _start_waiting(self) -> None:
        """Start the waiting commands. The last one continues to wait if it runs alone."""
        waiting = self._waiting
        count = len(waiting) - self._is_alone
        if count < TOGETHER_MIN:
            count = 1
        started = waiting[:count]
        self._waiting = waiting[count:]
        self._running = count

        # Other commands are never refused: without its SELECT or MULTI, the rest of a pipeline would do harm.
        command = started[0].command
        calls = self._server.queue_of(command)
        if not command.uses_data or calls.try_begin():
            self._run(started)
        else:
            calls.add(self.session.origin.address, partial(self._resume, started))

    def _resume(self, started: list[Pending], may_run: bool) -> None:
        if may_run:
            self._run(started)
            return

        first = started[0]
        if first.command.name == "exec":  # it ends its block, whatever its reply
            self.session.end_transaction()
        elif first.command.name == "watch":  # its EXEC may follow in the same pipeline, and must fail
            with suppress(RedisError):
                watch_unread(self.session, first.words[1:])
        for pending in started:
            self._finish(pending, FLOODED_REPLY)

        # With TLS, the client's next connection would cost a handshake.
        is_idle = not (self._queue or self._parser.parsed or self._parser.buffer or self.session.subscriptions)
        if is_idle and self._server.queue_of(first.command).is_swamped() and not self.session.origin.is_encrypted:
            self.close()

    def _run(self, started: list[Pending]) -> None:
        if self.session.delay is not None:
            self.session.delay.on_command(self, started[0].command.writes)
        if len(started) > 1 or not self._start_shortcut(started[0]):
            self._work = self._loop.create_task(run_in_order(self.session, started, self._finish))

    def _start_shortcut(self, pending: Pending) -> bool:
        shortcut = pending.command.shortcut
        database = self.session.database
        if shortcut is None or database is None or (future := shortcut.start(database, pending.words)) is None:
            return False
        future.add_done_callback(partial(self._end_shortcut, pending, shortcut, database), context=self._context)
        return True

    def _end_shortcut(
        self, pending: Pending, shortcut: Shortcut, database: Database, done: asyncio.Future[Any]
    ) -> None:
        try:
            reply = shortcut.finish(database, pending.words, done.result())
        except Exception as error:
            reply = reply_to(error, pending.command)
        self._finish(pending, reply)

    def _finish(self, pending: Pending, reply: Reply) -> None:
        """Handle the end of a command."""
        pending.reply = data = self._encode(reply, REPLY_BYTES_MAX)
        seconds = monotonic() - pending.since
        self._server.command_seconds.labels(pending.command.name).observe(seconds)

        self._running -= 1
        self._window_bytes -= pending.size
        if pending.command.is_alone:
            self._is_alone = False
        if self._running:
            self._schedule()
            return

        self._work = None
        if pending.command.uses_data:
            self._server.queue_of(pending.command).end()

        parser = self._parser
        if len(self._queue) > 1 or parser.parsed or parser.buffer or self.has_ended or self.transport.is_closing():
            self._serve()
            return

        self._queue.clear()  # the usual case: nothing follows
        self._queued_bytes = 0
        self.transport.write(data)
        if pending.command.writes:
            if pending.since - self._written_at < seconds and self.session.delay is not None:
                # The client paused for less time than its write took, so its next write is probably near.
                self.session.delay.expect(self, seconds)
            self._written_at = pending.since + seconds

    # ── input and output ──

    def _encode(self, reply: Reply, unread_bytes_max: int) -> bytes:
        """Return the bytes of a reply, and close the connection if that leaves too many unread."""
        if type(reply) is RedisError:
            self._server.count_error(str(reply))
        if self._is_lost:
            return b""
        data = encode(reply, self.session.protocol)
        self._queued_bytes += len(data)
        limit = unread_bytes_max if self.session.is_admitted else REPLY_BYTES_BEFORE_LOGIN
        if self._queued_bytes + self.transport.get_write_buffer_size() > limit:
            self._abort(f"it has not read {limit} bytes of replies")
        return data

    def _answer(self, reply: Reply, unread_bytes_max: int = REPLY_BYTES_MAX) -> None:
        self._queue.append(_Answered(self._encode(reply, unread_bytes_max)))

    def _write(self) -> None:
        """Write the finished replies at the head of the queue, and adapt the window to their size."""
        queue = self._queue
        replies = []
        while queue and (reply := queue[0].reply) is not None:
            replies.append(reply)
            queue.popleft()
        data = b"".join(replies)
        self._queued_bytes -= len(data)
        if data and not self.transport.is_closing():
            self.transport.write(data)
            if len(replies) > 1 or self._window > WINDOW_MIN:
                fitting = WINDOW_BYTES * len(replies) // (len(data) + 1)
                self._window = max(WINDOW_MIN, min(fitting, self._window + len(replies) - 1, WINDOW_MAX))

    def _limit_input(self, is_starved: bool) -> None:
        """Pause or resume reading. A starved connection, whose next command is incomplete, must keep reading."""
        limit = INPUT_BYTES_MAX if self._is_output_full else INPUT_BYTES
        must_pause = not is_starved and len(self._parser.buffer) > limit
        if must_pause != self._is_input_paused and not self.transport.is_closing():
            self._is_input_paused = must_pause
            (self.transport.pause_reading if must_pause else self.transport.resume_reading)()
        if must_pause and self._is_output_full:
            reason = "it sends commands and reads no replies"
            self._stall_timer = self._stall_timer or self._loop.call_later(STALL_S, self._abort, reason)
        elif self._stall_timer is not None:
            self._stall_timer.cancel()
            self._stall_timer = None


def _add_to_multi(multi: OpenMulti, command: Command, words: list[bytes]) -> None:
    """Keep a command for EXEC. Raises RedisError."""
    if Flag.NOT_NESTED in command.flags:
        raise RedisError(f"ERR Command '{command.name}' not allowed inside a transaction")
    multi.bytes += sum(map(len, words)) + 8 * len(words)
    if len(multi.commands) >= OPERATIONS_MAX or multi.bytes > REQUEST_BYTES_MAX:
        raise RedisError(
            f"ERR a transaction has at most {OPERATIONS_MAX} commands and {REQUEST_BYTES_MAX} bytes: split it, or use "
            "a pipeline without MULTI"
        )
    multi.commands.append(words)
