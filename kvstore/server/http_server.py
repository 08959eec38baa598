"""The HTTP port: `/healthz`, `/readyz`, `/metrics` and `/api/v1/status`. All routes are read-only.

The event loop reads the head of each request, and `http.server` parses it and formats the response. A web framework
would take a seventh of an idle node's memory.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from io import BytesIO
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs, urlsplit

import msgspec

from kvstore.core.errors import UnknownKeyspace
from kvstore.node.config_schema import split_address
from kvstore.node.status import node_status, problems_of, recovers_from_older_disk
from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server.http")

HEAD_BYTES_MAX: Final = 16 << 10
REQUEST_S_MAX: Final = 120.0
"""A connection is closed if waiting for a request and answering it take longer."""


class Response(NamedTuple):
    """What a route returns."""

    body: bytes
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = "text/plain; charset=utf-8"


class _Exchange(BaseHTTPRequestHandler):
    """One request and its response, both in memory."""

    protocol_version = default_request_version = "HTTP/1.1"

    def __init__(self, head: bytes, respond: Callable[[str, str], Response]) -> None:
        """`respond` gets the method and the target."""
        self.rfile = BytesIO(head)
        self.wfile = self.output = BytesIO()
        self.raw_requestline = self.rfile.readline()
        if not self.parse_request():
            return
        if "Transfer-Encoding" in self.headers or self.headers.get("Content-Length", "0") != "0":
            self.close_connection = True  # no route reads a body, so the next request would not be found
        response = respond(self.command, self.path)
        self.send_response(response.status)
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(response.body)))
        self.send_header("Connection", "close" if self.close_connection else "keep-alive")
        if response.status == HTTPStatus.METHOD_NOT_ALLOWED:
            self.send_header("Allow", "GET,HEAD")
        self.end_headers()
        if self.command != "HEAD":
            self.output.write(response.body)

    def version_string(self) -> str:
        return "kvstore"

    def log_message(self, format: str, *args: Any) -> None:
        log.debug(format, *args)


class HttpServer:
    """The HTTP server of one node."""

    def __init__(self, runtime: NodeRuntime, address: str) -> None:
        self._runtime = runtime
        self._host, self._port = split_address(address)
        self._server: asyncio.Server | None = None
        self._connections: dict[asyncio.StreamWriter, asyncio.Task[None]] = {}
        self._routes: dict[str, Callable[[dict[str, list[str]]], Response]] = {
            "/": self._index,
            "/healthz": lambda _: Response(b"ok\n"),  # the process runs, and its event loop is not blocked
            "/readyz": self._readyz,
            "/metrics": lambda _: Response(runtime.metrics.text(), content_type="text/plain; version=0.0.4"),
            "/api/v1/status": self._status,
        }

    async def open(self) -> None:
        """Open the port. Raises OSError if it is taken."""
        self._server = await asyncio.start_server(self._accept, self._host, self._port, limit=HEAD_BYTES_MAX)

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for writer in self._connections:
            writer.transport.abort()
        await asyncio.gather(*self._connections.values())

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections[writer] = asyncio.create_task(self._serve(reader, writer))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError, ValueError):  # lost, too slow, or a line that is too long
                while await self._serve_request(reader, writer):
                    pass
        finally:
            del self._connections[writer]
            writer.transport.abort()

    async def _serve_request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        """Answer the next request. Return whether the connection stays open."""
        async with asyncio.timeout(REQUEST_S_MAX):
            head, bytes_left = b"", HEAD_BYTES_MAX
            while not head.endswith((b"\n\r\n", b"\n\n")):
                line = await reader.readline()
                head += line if head or line.strip() else b""
                bytes_left -= len(line)  # also the empty lines before a request
                if not line or bytes_left < 0 or writer.is_closing():
                    return False
            exchange = _Exchange(head, self._respond)
            writer.transport.set_write_buffer_limits(0)  # so that `drain` waits for the last byte
            writer.write(exchange.output.getvalue())
            await writer.drain()
            await asyncio.sleep(0)  # pipelined requests must not block the node
            if exchange.close_connection and not writer.is_closing():
                writer.write_eof()
                while await reader.read(HEAD_BYTES_MAX):  # closing with unread bytes could discard the response
                    pass
            return not exchange.close_connection

    def _respond(self, method: str, target: str) -> Response:
        url = urlsplit(target)
        route = self._routes.get(url.path)
        if route is None:
            return _error(HTTPStatus.NOT_FOUND)
        if method not in ("GET", "HEAD"):
            return _error(HTTPStatus.METHOD_NOT_ALLOWED)
        try:
            return route(parse_qs(url.query))
        except Exception:
            log.exception("%s failed", url.path)
            return _error(HTTPStatus.INTERNAL_SERVER_ERROR)

    def _index(self, _: object) -> Response:
        name = self._runtime.config.node.id
        return Response(f"kvstore node {name}: /healthz /readyz /metrics /api/v1/status\n".encode())

    def _readyz(self, query: dict[str, list[str]]) -> Response:
        """Answer 503 until the node can serve, and while it stops. With `?keyspace=NAME`, check that keyspace only."""
        try:
            if self._runtime.is_ready(query.get("keyspace", [""])[0]):
                older = recovers_from_older_disk(self._runtime.node)
                return Response(b"ready\n" + b"this node recovers from an older copy of its disk\n" * older)
        except UnknownKeyspace as error:
            return Response(f"{error}\n".encode(), HTTPStatus.NOT_FOUND)
        problems = "; ".join(problems_of(self._runtime.node)) or "starting"
        return Response(f"not ready: {problems}\n".encode(), HTTPStatus.SERVICE_UNAVAILABLE)

    def _status(self, _: object) -> Response:
        body = msgspec.json.encode(node_status(self._runtime.node, self._runtime.now()))
        return Response(body, content_type="application/json")


def _error(status: HTTPStatus) -> Response:
    return Response(f"{status.value}: {status.phrase}".encode(), status)
