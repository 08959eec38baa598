"""One connection to the HTTP port: reads requests and writes responses, within limits of size and time.

h11 parses and formats the messages. A web framework would take a seventh of an idle node's memory.
"""

import asyncio
import re
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from email.utils import formatdate
from http import HTTPStatus
from typing import Final, cast

import h11

from kvstore.core.errors import Overloaded, RequestTooLarge
from kvstore.server.access.caller import Caller
from kvstore.server.access.limits import Connection, Connections
from kvstore.server.http.messages import Handler, HttpError, Request, Response, error_response
from kvstore.server.tls.origin import origin_of

HEAD_BYTES_MAX: Final = 48 << 10
"""Leaves room for the cursor of a watch, which grows with the number of partitions."""
READ_BYTES: Final = 64 << 10
WRITE_BYTES: Final = 64 << 10
SMALL_BYTES: Final = 64 << 10
"""Requests up to this size are served even if large ones have taken all the memory."""
WAIT_S_MAX: Final = 120.0
"""Seconds for which the node waits for the head of a request, for its body, and for the client to read."""
LINGER_S: Final = 5.0
"""Seconds for which input is discarded after the last response: closing with unread bytes could discard it."""
OVER_LIMIT_S: Final = 2.0
"""Seconds for which a connection beyond a limit stays open."""
STALL_S: Final = 1.0
"""Seconds without reading after which a stream counts as stalled."""
STREAM_BYTES: Final = 17 << 20
"""Memory that a stalled stream may hold: a watch reads 16 MiB ahead, and one more response."""
DEFAULT_HEADERS: Final = {
    "Server": "kvstore",
    "Cache-Control": "no-store",
    # stored values are the users' bytes: a browser must neither run them nor embed them in another site
    "Content-Security-Policy": "sandbox; default-src 'none'",
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Resource-Policy": "same-origin",
}
_HEAD_END: Final = re.compile(rb"\n\r?\n")
_API_REQUEST: Final = re.compile(rb"[A-Z]+ /v1/")
_ORIGIN_IN_TARGET: Final = re.compile(r"\Ahttps?://[^/?]*")
_BEFORE_END: Final = (h11.IDLE, h11.SEND_BODY, h11.ERROR)
"""The states of a client whose request was not parsed to its end."""
_WITHOUT_BODY: Final = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)


@dataclass(slots=True, kw_only=True)
class BodyLimits:
    """The memory for bodies, which all connections of a node share."""

    request_bytes_max: int
    free_bytes: int


class HttpConnection:
    """Serves the requests of one client, one after the other."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, limits: BodyLimits) -> None:
        self._reader, self._writer, self._limits = reader, writer, limits
        self._slot: Connection | Overloaded = Overloaded()
        """Its place among the connections of the node, or the reason why it has none."""
        self._unparsed = b""
        self._parser = h11.Connection(h11.SERVER)
        """A new one for each request."""
        self._reserved_bytes = 0
        self._origin = origin_of(writer.transport)
        self.is_busy = False
        """Whether a response is due that is not a stream."""
        writer.transport.set_write_buffer_limits(1)  # so that `drain` waits for the last bytes

    def open(self, connections: Connections) -> bool:
        """Take a place among the connections of the node. Return False if there is none."""
        try:
            self._slot = connections.open("http", self._origin.address, abort=self._writer.transport.abort)
        except Overloaded as error:
            self._slot = error
            return False
        return True

    def close(self) -> None:
        if isinstance(self._slot, Connection):
            self._slot.close()
        self._writer.transport.abort()

    async def serve(self, respond: Handler) -> None:
        """Serve until the connection ends.

        Without a place one quick request is answered, so that health checks pass during a flood.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(OVER_LIMIT_S if isinstance(self._slot, Overloaded) else None):
                await self._serve(respond)

    def _count_for(self, caller: Caller) -> None:
        if isinstance(self._slot, Overloaded):
            raise self._slot
        self._slot.assign(caller)

    async def _serve(self, respond: Handler) -> None:
        with suppress(OSError):  # lost, or too slow
            while await self._serve_request(respond):  # noqa: ASYNC110
                await asyncio.sleep(0)  # pipelined requests must not block the node
            async with asyncio.timeout(LINGER_S):
                if self._writer.can_write_eof() and not self._writer.is_closing():
                    self._writer.write_eof()
                else:
                    self._writer.close()
                while await self._reader.read(READ_BYTES):
                    pass

    async def _serve_request(self, respond: Handler) -> bool:
        """Answer the next request. Return whether the connection stays open."""
        self._parser = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        try:
            try:
                request = await self._read_request()
            except HttpError as error:
                await self._send(error_response(error), has_body=True)
                return False
            if request is None:
                return False
            self.is_busy = True
            await self._send(await respond(request), has_body=request.method != "HEAD")
        finally:
            self._count(-self._reserved_bytes)
            self.is_busy = False
        self._unparsed = self._parser.trailing_data[0]
        return self._parser.our_state is h11.DONE

    # ── requests ──

    async def _read_request(self) -> Request | None:
        """Return the next request; None if there is none. Raises HttpError."""
        if not await self._receive_head():
            return None
        try:
            head = self._parser.next_event()
        except h11.RemoteProtocolError:  # its message may quote credentials
            raise HttpError(HTTPStatus.BAD_REQUEST, "the request line or a header is not valid HTTP/1.1") from None
        assert isinstance(head, h11.Request), "the head is complete"
        headers: dict[str, list[str]] = {}
        for name, value in head.headers:
            headers.setdefault(name.decode(), []).append(value.decode("latin-1"))
        if "content-length" in headers and "transfer-encoding" in headers:  # a proxy may find another end of the body
            raise HttpError(HTTPStatus.BAD_REQUEST, "send either Content-Length or Transfer-Encoding")
        length = int(headers.get("content-length", ["0"])[0])
        if not length and "transfer-encoding" not in headers:
            self._parser.next_event()  # the end of the message
        path, _, query = _ORIGIN_IN_TARGET.sub("", head.target.decode("latin-1")).partition("?")
        return Request(
            method=head.method.decode(),
            path=path,
            query=query,
            headers={name: ", ".join(values) for name, values in headers.items()},
            address=self._origin.address,
            certificate_name=self._origin.certificate_name,
            read_body=lambda: self._read_body(length),
            reserve=self._reserve,
            count_for=self._count_for,
        )

    async def _receive_head(self) -> bool:
        """Pass a complete head to the parser. Return False if none arrives, or a long one that is not for the API."""
        data, self._unparsed = self._unparsed, b""
        async with asyncio.timeout(WAIT_S_MAX):
            while not (end := _HEAD_END.search(data, len(data) - len(data.lstrip(b"\r\n")), HEAD_BYTES_MAX)):
                if len(data) >= HEAD_BYTES_MAX and _API_REQUEST.match(data):
                    detail = f"the URL and the headers have more than {HEAD_BYTES_MAX} bytes together"
                    raise HttpError(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, detail)
                if len(data) >= HEAD_BYTES_MAX or not (more := await self._reader.read(READ_BYTES)):
                    return False
                data += more
        head, rest = data[: end.start()].lstrip(b"\r\n"), data[end.start() :]
        if b"\nhost:" not in head.lower():  # h11 requires it, but simple health probes send none
            head += b"\nHost:"
        self._parser.receive_data(head + rest)
        return True

    async def _read_body(self, announced_bytes: int) -> bytes:
        self._check_size(announced_bytes)
        body = bytearray()
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                if self._parser.they_are_waiting_for_100_continue:
                    await self._write(h11.InformationalResponse(status_code=100, headers=[], reason="Continue"))
                while self._parser.their_state is h11.SEND_BODY:
                    event = self._parser.next_event()
                    if event is h11.NEED_DATA:
                        self._parser.receive_data(await self._reader.read(READ_BYTES))
                    elif isinstance(event, h11.Data):
                        self._check_size(len(body) + len(event.data))
                        self._reserve(len(event.data))
                        body += event.data
                        await asyncio.sleep(0)  # thousands of tiny chunks must not block the node
        except TimeoutError:
            raise HttpError(HTTPStatus.REQUEST_TIMEOUT, f"the body took more than {WAIT_S_MAX:.0f} s") from None
        except (h11.RemoteProtocolError, OSError):
            raise HttpError(HTTPStatus.BAD_REQUEST, "the body is incomplete, or its chunks are not valid") from None
        return bytes(body)

    def _check_size(self, size: int) -> None:
        if size > self._limits.request_bytes_max:
            raise RequestTooLarge(f"the body has more than {self._limits.request_bytes_max} bytes: send less at once")

    def _reserve(self, size: int) -> None:
        if size > self._limits.free_bytes and self._reserved_bytes + size > SMALL_BYTES:
            raise Overloaded("the node has no memory left for large HTTP bodies; nothing was written. Try again later")
        self._count(size)

    def _count(self, size: int) -> None:
        self._limits.free_bytes -= size
        self._reserved_bytes += size

    # ── responses ──

    async def _send(self, response: Response, *, has_body: bool) -> None:
        body, head = response.body, self._head_of(response)
        if isinstance(body, bytes):
            await self._send_whole(head, body if has_body else b"")
            return
        self.is_busy = False
        async with aclosing(body):
            await self._write(head)
            if has_body:
                await self._stream(body)
            await self._write(h11.EndOfMessage())

    async def _send_whole(self, head: h11.Response, body: bytes) -> None:
        """Send a large body in pieces: the transport would keep a copy of all that the client has not read."""
        self._count(max(0, len(body) - self._reserved_bytes) + min(len(body), WRITE_BYTES))
        if len(body) <= WRITE_BYTES:
            await self._write(head, *[h11.Data(body)] * bool(body), h11.EndOfMessage())
            return
        async with asyncio.timeout(WAIT_S_MAX):
            await self._write(head)
            for start in range(0, len(body), WRITE_BYTES):
                await self._write(h11.Data(cast(bytes, memoryview(body)[start : start + WRITE_BYTES])))
            await self._write(h11.EndOfMessage())

    def _head_of(self, response: Response) -> h11.Response:
        headers = {**DEFAULT_HEADERS, "Date": formatdate(usegmt=True), **response.headers}
        if response.status not in _WITHOUT_BODY:
            headers["Content-Type"] = response.content_type
            if isinstance(response.body, bytes):
                headers["Content-Length"] = str(len(response.body))
        leaves_input = self._parser.their_state in _BEFORE_END or not isinstance(response.body, bytes)
        if leaves_input or isinstance(self._slot, Overloaded):
            headers["Connection"] = "close"
        return h11.Response(status_code=response.status, headers=list(headers.items()), reason=response.status.phrase)

    async def _stream(self, body: AsyncGenerator[bytes, None]) -> None:
        """Send the pieces of a body. Raises TimeoutError as soon as the client disconnects."""
        async with asyncio.timeout(None) as limit:
            watcher = asyncio.create_task(self._expire_at_disconnect(limit))
            try:
                async for piece in body:
                    await self._write_piece(piece)
                    await asyncio.sleep(0)
            finally:
                watcher.cancel()
                await asyncio.wait([watcher])  # only one task may read

    async def _write_piece(self, piece: bytes) -> None:
        """Send a piece of a stream. If the client stalls, reserve the memory of the stream, or else disconnect."""
        timer = asyncio.get_running_loop().call_later(STALL_S, self._on_stall, STREAM_BYTES + 2 * len(piece))
        try:
            await self._write(h11.Data(piece))
        finally:
            timer.cancel()
            self._count(-self._reserved_bytes)

    def _on_stall(self, size: int) -> None:
        try:
            self._reserve(size)
        except Overloaded:
            self._writer.transport.abort()

    async def _expire_at_disconnect(self, limit: asyncio.Timeout) -> None:
        with suppress(OSError):
            while await self._reader.read(READ_BYTES):
                pass
        limit.reschedule(0)

    async def _write(self, *events: h11.Event) -> None:
        if self._writer.is_closing():
            raise ConnectionResetError
        self._writer.write(b"".join(self._parser.send(event) or b"" for event in events))
        async with asyncio.timeout(WAIT_S_MAX):
            await self._writer.drain()
