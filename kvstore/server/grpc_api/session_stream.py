"""The call Kv.Session: the gRPC stream that carries the session of a Python client.

A session (`server/sessions/session.py`) has two tasks on its stream: one reads requests, the other writes replies.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import grpc

from kvstore.server.grpc_api.errors import Context
from kvstore.server.grpc_api.handlers import add_methods
from kvstore.server.sessions.session import ServerSession, SessionStream
from kvstore.v1 import kv_pb2 as pb


def add_session_call(server: grpc.aio.Server, open_session: Callable[[SessionStream], ServerSession]) -> None:
    """Register the call. `kvstore.gateway.grpc_services` adds the other calls of its service."""

    async def serve(requests: object, context: Context) -> None:
        stream = GrpcSessionStream(context)
        await stream.run(open_session(stream))

    add_methods(server, pb.DESCRIPTOR.services_by_name["Kv"], {"Session": serve})


class GrpcSessionStream:
    """See `kvstore.server.sessions.session.SessionStream`."""

    def __init__(self, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        self._context = context
        self._message: pb.SessionReply | None = None
        """The message that is being written."""
        self._has_work = asyncio.Event()
        self._may_read = asyncio.Event()
        self._is_closed = False
        self._broken = ""

    async def run(self, session: ServerSession) -> None:
        """Serve until the session or the stream ends."""
        writer = asyncio.ensure_future(self._write(session))
        reader = asyncio.ensure_future(self._read(session))
        try:
            await asyncio.wait([reader, writer], return_when=asyncio.FIRST_COMPLETED)
            if not writer.done():
                reader.result()
            await writer  # gRPC hangs if a message is cancelled while it is being written
        finally:
            session.close()
            reader.cancel()
            writer.cancel()
            await asyncio.wait([reader, writer])
        if self._broken:
            await self._context.abort(grpc.StatusCode.UNAVAILABLE, self._broken)

    async def _read(self, session: ServerSession) -> None:
        while (request := await self._context.read()) is not grpc.aio.EOF:
            session.receive(request)
            while not session.is_reading:
                self._may_read.clear()
                await self._may_read.wait()
        session.end()

    def resume_reading(self) -> None:
        self._may_read.set()

    @property
    def writable(self) -> bool:
        return self._message is None

    def write(self, message: pb.SessionReply) -> None:
        self._message = message
        self._has_work.set()

    async def _write(self, session: ServerSession) -> None:
        while self._message is not None or not self._is_closed:
            if self._message is None:
                self._has_work.clear()
                await self._has_work.wait()
            else:
                await self._context.write(self._message)
                self._message = None
                session.flush()

    def close(self, broken: str = "") -> None:
        self._is_closed = True
        self._broken = broken
        self._has_work.set()
