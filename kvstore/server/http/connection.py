"""One connection to the HTTP port. aiohttp parses requests, formats responses and keeps the connection alive.

This subclass of its protocol adds what aiohttp has no setting for: it counts the connection among those of the node,
limits all headers together, answers a client that has closed only its own side, and sends problem documents.
"""

import asyncio
import re
from http import HTTPStatus
from typing import Final, cast

from aiohttp import StreamReader, web
from aiohttp.http_exceptions import HttpProcessingError, InvalidURLError, LineTooLong

from kvstore.core.errors import Overloaded
from kvstore.server.access.caller import Caller
from kvstore.server.access.limits import Connection, Connections
from kvstore.server.http.bodies import CHUNK_BYTES, WAIT_S_MAX, Bodies, BodyLimits
from kvstore.server.http.messages import Handler, HttpError, Request, Response, error_response
from kvstore.server.tls.origin import origin_of

HEAD_BYTES_MAX: Final = 48 << 10
"""Leaves room for the cursor of a watch, which grows with the number of partitions."""
HEADERS_MAX: Final = 128
LINGER_S: Final = 5.0
"""Seconds for which an unwanted body is discarded: closing with unread bytes could discard the response."""
OVER_LIMIT_CONNECTIONS: Final = 64
OVER_LIMIT_S: Final = 2.0
"""So many connections beyond a limit stay open for so long, so that health checks pass during a flood."""
DISPATCH_S: Final = 0.1
"""Seconds in which aiohttp passes a request that has arrived to its handler."""
DEFAULT_HEADERS: Final = {
    "Server": "kvstore",
    "Cache-Control": "no-store",
    # stored values are the users' bytes: a browser must neither run them nor embed them in another site
    "Content-Security-Policy": "sandbox; default-src 'none'",
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Resource-Policy": "same-origin",
}
_ORIGIN_IN_TARGET: Final = re.compile(r"\Ahttps?://[^/?]*")
_WITHOUT_BODY: Final = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)


class HttpConnection(web.RequestHandler):
    """Serves the requests of one client, one after the other."""

    def __init__(self, server: web.Server, connections: Connections, limits: BodyLimits) -> None:
        super().__init__(
            server,
            loop=asyncio.get_running_loop(),
            access_log=None,  # type: ignore[arg-type]  # documented, but missing in the annotation
            auto_decompress=False,
            keepalive_timeout=WAIT_S_MAX,
            lingering_time=LINGER_S,
            max_line_size=HEAD_BYTES_MAX,
            max_field_size=HEAD_BYTES_MAX,
            max_headers=HEADERS_MAX,
            read_bufsize=CHUNK_BYTES,
        )

        self._server = server
        self._connections = connections
        self._limits = limits
        self._slot: Connection | Overloaded = Overloaded()
        """Its place among the connections of the node, or the reason why it has none."""

        self._body: StreamReader | None = None
        """The body of the latest request."""
        self._waiting_bytes = 0
        """Bytes that have arrived for later requests."""
        self._input_ended = asyncio.Event()
        self._input_check: asyncio.Task[None] | None = None

        self._is_serving = False
        self._stream: asyncio.Task[object] | None = None
        """The task that sends a stream. Unlike other requests, it is cancelled when the client disconnects."""

    # ── events of the transport ──

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._origin = origin_of(transport)
        self._socket = cast(asyncio.Transport, transport)
        self._socket.set_write_buffer_limits(1)  # so that a response keeps its memory until its last bytes are sent
        try:
            self._slot = self._connections.open("http", self._origin.address, abort=self._socket.abort)
        except Overloaded as error:
            self._slot = error
            if len(self._server.connections) - self._connections.by_protocol["http"] > OVER_LIMIT_CONNECTIONS:
                self._socket.abort()
            else:
                asyncio.get_running_loop().call_later(OVER_LIMIT_S, self._socket.abort)

    def data_received(self, data: bytes) -> None:
        if self._body is None or self._body.is_eof():
            self._waiting_bytes += len(data)
            if self._waiting_bytes > HEAD_BYTES_MAX:
                self._check_input_soon()
        super().data_received(data)

    def eof_received(self) -> bool:  # type: ignore[override]  # as in asyncio.Protocol
        """Stay open if a response is due. TLS cannot close only one side."""
        if self._origin.is_encrypted or self._stream is not None or not (self._is_serving or self._waiting_bytes):
            return False
        self._input_ended.set()
        self._check_input_soon()
        return True

    def connection_lost(self, exc: BaseException | None) -> None:
        super().connection_lost(exc)
        self._input_ended.set()
        for task in (self._input_check, self._stream):
            if task is not None:
                task.cancel()
        self._leave_if_ended()

    def _leave_if_ended(self) -> None:
        """Stop counting the connection, once its socket is closed and its last request has ended."""
        if self.transport is None and not self._is_serving and isinstance(self._slot, Connection):
            self._slot.close()

    def _check_input_soon(self) -> None:
        if self._input_check is None:
            self._input_check = asyncio.create_task(self._check_input())

    async def _check_input(self) -> None:
        """Take no further request if the input has ended, or if too much of it has not become a request."""
        await asyncio.sleep(DISPATCH_S)
        if not self._is_serving or self._stream is not None:
            self._socket.abort()
            return
        self.close()
        if self._body is not None and not self._body.is_eof():
            self._body.set_exception(ConnectionResetError())

    # ── requests ──

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Answer a malformed request. aiohttp would log it and send it back, although it may contain credentials."""
        if not isinstance(exc, HttpProcessingError):
            return super().handle_error(request, status, exc, message)
        problem = error_response(_refusal_of(exc))
        response = web.Response(body=problem.body, status=problem.status, headers=_headers_of(problem))
        response.force_close()
        return response

    def log_exception(self, *args: object, **kw: object) -> None:
        """Do not log an interrupted upload, whose error aiohttp meets again when it discards the rest of the body."""
        if not isinstance(kw.get("exc_info"), ConnectionError | web.RequestPayloadError):
            super().log_exception(*args, **kw)

    async def serve(self, request: web.BaseRequest, respond: Handler) -> web.StreamResponse:
        """Answer a request of this connection."""
        if self._input_check is not None and not self._input_ended.is_set():
            self._input_check.cancel()
            self._input_check = None
        self._body = request.content
        self._waiting_bytes = 0
        self._is_serving = True
        bodies = Bodies(request, self._limits)
        try:
            await asyncio.sleep(0)  # pipelined requests must not block the node
            return await self._send(request, await respond(self._request_for_routes(request, bodies)), bodies)
        finally:
            bodies.release()
            self._is_serving = False
            self._leave_if_ended()

    def _request_for_routes(self, request: web.BaseRequest, bodies: Bodies) -> Request:
        headers: dict[str, list[str]] = {}
        for name, value in request.raw_headers:
            headers.setdefault(name.decode().lower(), []).append(value.decode("latin-1").strip(" \t"))
        path, _, query = _ORIGIN_IN_TARGET.sub("", request.raw_path).partition("?")
        return Request(
            method=request.method,
            path=path,
            query=query,
            headers={name: ", ".join(values) for name, values in headers.items()},
            address=self._origin.address,
            certificate_name=self._origin.certificate_name,
            read_body=bodies.read,
            reserve=bodies.reserve,
            count_for=self._count_for,
            input_ended=self._input_ended,
        )

    def _count_for(self, caller: Caller) -> None:
        if isinstance(self._slot, Overloaded):
            raise self._slot
        self._slot.assign(caller)

    async def _send(self, request: web.BaseRequest, answer: Response, bodies: Bodies) -> web.StreamResponse:
        if isinstance(answer.body, bytes) and len(answer.body) <= CHUNK_BYTES:  # one packet for head and body
            response: web.StreamResponse = web.Response(
                body=answer.body, status=answer.status, headers=_headers_of(answer)
            )
        else:
            response = web.StreamResponse(status=answer.status, headers=_headers_of(answer))

        # The connection ends if it exceeds the node's limit, or if a part of the request's body is unread.
        if isinstance(self._slot, Overloaded) or not request.content.is_eof():
            response.force_close()

        try:
            if isinstance(answer.body, bytes):
                await bodies.send(response, answer.body)
            else:
                self._stream = asyncio.current_task()
                response.force_close()
                await bodies.stream(response, answer.body)
        except OSError:
            self._socket.abort()
        finally:
            self._stream = None
        return response


def _refusal_of(error: HttpProcessingError) -> HttpError:
    if isinstance(error, LineTooLong):
        detail = f"the URL and the headers have more than {HEAD_BYTES_MAX} bytes together"
        return HttpError(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, detail)
    if isinstance(error, InvalidURLError):
        return HttpError(HTTPStatus.BAD_REQUEST, "the URL is not valid: percent-encode characters that are not ASCII")
    return HttpError(
        HTTPStatus.BAD_REQUEST,
        "the request line, a header or a chunk is not valid HTTP/1.1: use a standard method in capitals, end lines "
        "with CRLF, send the header Host, "
        f"percent-encode spaces in the URL, and send at most {HEADERS_MAX} headers, each of them once",
    )


def as_bytes(response: Response) -> bytes:
    """Encode a response to a request that aiohttp does not get."""
    assert isinstance(response.body, bytes), "a stream needs the connection"
    headers = "".join(f"{name}: {value}\r\n" for name, value in _headers_of(response).items())
    head = f"HTTP/1.1 {response.status.value} {response.status.phrase}\r\n{headers}\r\n"
    return head.encode() + response.body


def _headers_of(response: Response) -> dict[str, str]:
    headers = {**DEFAULT_HEADERS, **response.headers}
    if response.status not in _WITHOUT_BODY:
        headers["Content-Type"] = response.content_type
        if isinstance(response.body, bytes):
            headers["Content-Length"] = str(len(response.body))
    return headers
