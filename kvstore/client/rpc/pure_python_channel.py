"""Pure Python gRPC channel, for forked processes and green threads, with which gRPC's core does not work.

It implements the part of `grpc.aio.Channel` that `GrpcTransport` uses, with the same errors. HTTP/2 is done by grpclib.
"""

from asyncio import Future, get_running_loop
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from ssl import SSLContext
from typing import Any, Final

import grpc
import grpc.aio
from grpclib.client import Channel, Stream
from grpclib.config import Configuration
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from grpclib.metadata import decode_grpc_message, decode_metadata
from grpclib.stream import recv_message

from kvstore.tls.credentials import CallMetadata

CODES: Final = {code.value[0]: code for code in grpc.StatusCode}
Encode = Callable[[Any], bytes]
Decode = Callable[[bytes], Any]


class _Encoded:
    """A grpclib codec for messages that are encoded and decoded by the stubs."""

    __content_subtype__ = "proto"

    def encode(self, message: Any, message_type: Any) -> bytes:
        return bytes(message)

    def decode(self, data: bytes, message_type: Any) -> bytes:
        return data


class PlainChannel:
    """One connection to `host:port`, opened by the first call."""

    def __init__(self, address: str, options: Mapping[str, Any], tls: SSLContext | None = None) -> None:
        """`options` are those of a grpc.aio.Channel. Only the ping settings and the message size are used."""
        host, _, port = address.rpartition(":")
        ping_s = options["grpc.keepalive_time_ms"] / 1_000
        config = Configuration(
            _keepalive_time=ping_s,
            _keepalive_timeout=options["grpc.http2.ping_timeout_ms"] / 1_000,
            _keepalive_permit_without_calls=True,
            _http2_max_pings_without_data=0,
            _http2_min_sent_ping_interval_without_data=ping_s / 2,
            http2_connection_window_size=options["grpc.max_send_message_length"],
            http2_stream_window_size=options["grpc.max_send_message_length"],
        )
        self._channel = Channel(host.strip("[]"), int(port), codec=_Encoded(), config=config, ssl=tls)

    def unary_unary(
        self, path: str, request_serializer: Encode, response_deserializer: Decode, **_: Any
    ) -> Callable[..., Coroutine[Any, Any, Any]]:
        async def send(request: Any, timeout: float, metadata: CallMetadata = ()) -> Any:
            stream = self._channel.request(
                path, Cardinality.UNARY_UNARY, bytes, bytes, timeout=timeout, metadata=metadata
            )
            with _as_grpc_errors(stream):
                async with stream:
                    await self._connect()
                    await stream.send_message(request_serializer(request), end=True)
                    reply = await stream.recv_message()
            return response_deserializer(reply or b"")

        return send

    def stream_stream(
        self, path: str, request_serializer: Encode, response_deserializer: Decode, **_: Any
    ) -> Callable[..., "PlainStream"]:
        def begin(metadata: CallMetadata = ()) -> PlainStream:
            stream = self._channel.request(path, Cardinality.STREAM_STREAM, bytes, bytes, metadata=metadata)
            return PlainStream(stream, self._connect, request_serializer, response_deserializer)

        return begin

    def unary_stream(self, path: str, **_: Any) -> None:
        """Return nothing: stubs create all methods, but the client uses none of this kind."""

    async def _connect(self) -> None:
        try:
            await self._channel.__connect__()
        except OSError as error:
            raise _error(grpc.StatusCode.UNAVAILABLE, f"failed to connect to all addresses: {error}") from error

    async def close(self) -> None:
        """Close the connection. Pending calls fail."""
        self._channel.close()


class PlainStream:
    """A bidirectional stream of messages."""

    def __init__(
        self,
        stream: Stream,
        connect: Callable[[], Coroutine[Any, Any, None]],
        encode: Encode,
        decode: Decode,
    ) -> None:
        self._stream, self._connect, self._encode, self._decode = stream, connect, encode, decode
        self._opened: Future[None] = get_running_loop().create_future()

    async def write(self, message: Any) -> None:
        """Send a message and return when it was written. Raises AioRpcError."""
        with _as_grpc_errors(self._stream):
            if not self._opened.done():
                await self._open()
            with suppress(StreamTerminatedError):  # `read` raises the status with which the server ended the stream
                await self._stream.send_message(self._encode(message))

    async def _open(self) -> None:
        try:
            await self._connect()
            await self._stream.__aenter__()
            await self._stream.send_request()
        except Exception as error:
            self._opened.set_exception(error)
            raise
        self._opened.set_result(None)

    async def read(self) -> Any:
        """Return the next message, or EOF. Raises AioRpcError."""
        with _as_grpc_errors(self._stream):
            await self._opened
            try:
                data: bytes | None = await self._stream.recv_message()
                if data is None:
                    await self._stream.end()
                    await self._stream.recv_trailing_metadata()
            except StreamTerminatedError:
                # A server that has sent its status resets the stream if the client has not closed its half. grpclib
                # reports only the reset, though a last message and the status OK may have arrived with it.
                arrived = self._stream._stream
                data = await recv_message(arrived, _Encoded(), bytes) if arrived.buffer._eof else None
                if data is None and dict(arrived.trailers or ()).get("grpc-status") != "0":
                    raise
            return grpc.aio.EOF if data is None else self._decode(data)

    def cancel(self) -> None:
        """Do nothing: closing the channel ends the stream."""


def _error(code: grpc.StatusCode, message: str | None, trailers: Any = None) -> grpc.aio.AioRpcError:
    trailing = grpc.aio.Metadata(*(trailers.items() if trailers else ()))
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailing, details=message or "")


def _refusal_of(stream: Stream) -> grpc.aio.AioRpcError | None:
    """Return the server's status if it arrived before the server reset the stream; grpclib reports only the reset."""
    arrived = getattr(stream, "_stream", None)
    headers = (arrived.trailers or arrived.headers or ()) if arrived is not None else ()
    fields = dict(headers)
    code = int(fields.get("grpc-status", 0))
    if not code:
        return None
    message = decode_grpc_message(fields.get("grpc-message", ""))
    return _error(CODES.get(code, grpc.StatusCode.UNKNOWN), message, decode_metadata(headers))


@contextmanager
def _as_grpc_errors(stream: Stream) -> Iterator[None]:
    try:
        yield
    except GRPCError as error:
        code = CODES.get(error.status.value, grpc.StatusCode.UNKNOWN)
        raise _error(code, error.message, stream.trailing_metadata) from error
    except TimeoutError as error:
        raise _error(grpc.StatusCode.DEADLINE_EXCEEDED, "no answer before the deadline") from error
    except (StreamTerminatedError, ProtocolError, OSError) as error:
        if refusal := _refusal_of(stream):
            raise refusal from error
        raise _error(grpc.StatusCode.UNAVAILABLE, f"the connection was closed before the response: {error}") from error
