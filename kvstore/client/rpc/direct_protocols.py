"""The two forms of a direct connection (`direct_channel.py`): frames, and a gRPC stream.

kv.proto describes them at `FramedOffer` and `SessionWelcome`.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Protocol, cast

from kvstore.core.errors import MalformedFrame
from kvstore.transport.http2 import Http2Connection
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.session_frames import RESPONSE_BYTES_MAX, SessionFrameReader, encode_session_frame
from kvstore.wire.short_calls import ShortCall, ShortReply


class DirectProtocol(Protocol):
    """Writes to a connected socket, and decodes what was read from it. All methods may raise OSError."""

    @property
    def has_input(self) -> bool:
        """Whether the node has sent a message, or a part of one, that was not taken."""
        ...

    def add(self, data: bytes, /) -> None:
        """Handle received bytes."""
        ...

    def take_greeting(self) -> bool:
        """Complete the handshake if the node's first message has arrived. Return whether it has."""
        ...

    def write(self, request: pb.SessionRequest | ShortCall) -> bool:
        """Send a request. Return False, and send nothing, if flow control has no room for all of it.

        After an OSError the node has not received all of it.
        """
        ...

    def take_message(self) -> pb.SessionReply | ShortReply | None:
        """See `SessionFrameReader.take_message`. Raises ConnectionError if no message will arrive."""
        ...


class FramedProtocol:
    """See `DirectProtocol`."""

    def __init__(self, offer: pb.FramedOffer, connected: socket.socket) -> None:
        self._offer = offer
        self._socket = connected
        self._reader: SessionFrameReader[pb.SessionReply, ShortReply] = SessionFrameReader(
            pb.SessionReply, RESPONSE_BYTES_MAX
        )
        self._reader.accept_short(ShortReply)
        self.add = self._reader.buffer.extend
        self.take_message = self._reader.take_message

    @property
    def has_input(self) -> bool:
        return bool(self._reader.buffer)

    def take_greeting(self) -> bool:
        greeting = self._reader.take_token()
        if greeting is None:
            return False
        if greeting != self._offer.greeting:
            raise ConnectionError("it belongs to another process")
        self._socket.sendall(self._offer.direct_ticket)
        return True

    def write(self, request: pb.SessionRequest | ShortCall) -> bool:
        self._socket.sendall(encode_session_frame(request))
        return True


class GrpcProtocol:
    """See `DirectProtocol`. It sends no pings: those of the session's own connection detect a dead node."""

    def __init__(self, headers: Callable[[], Sequence[tuple[str, str]]], connected: socket.socket) -> None:
        self._connection = Http2Connection(None)
        self._connection.connection_made(cast(asyncio.Transport, _SocketTransport(connected)))
        self._stream = self._connection.begin(headers())

        # A message of gRPC is a frame after one byte, which is 0 unless the message is compressed.
        self._reader = SessionFrameReader(pb.SessionReply, RESPONSE_BYTES_MAX)
        self._is_in_frame = False
        self._stream.data = self._reader.buffer

    @property
    def has_input(self) -> bool:
        return bool(self._stream.data or self._is_in_frame or self._stream.end)

    def add(self, data: bytes) -> None:
        self._connection.data_received(data)
        self._connection.acknowledge(self._stream)

    def take_greeting(self) -> bool:
        return self.take_message() is not None

    def write(self, request: pb.SessionRequest | ShortCall) -> bool:
        stream = self._stream
        if stream.end:
            raise ConnectionError(stream.end)

        message = b"\0" + encode_session_frame(request)
        if len(message) > self._connection.room(stream):
            return False
        self._connection.send(stream, message, is_last=False)
        return True

    def take_message(self) -> pb.SessionReply | None:
        buffer = self._reader.buffer
        if buffer and not self._is_in_frame:
            if buffer[0]:
                raise MalformedFrame("the response is compressed, or is not gRPC")
            del buffer[0]
            self._is_in_frame = True

        message = self._reader.take_message()
        if message is not None:
            self._is_in_frame = False
        elif self._stream.end:
            raise ConnectionError(self._stream.end)
        return message


class _SocketTransport:
    """The part of asyncio's transport that `Http2Connection` uses."""

    def __init__(self, connected: socket.socket) -> None:
        self.write = connected.sendall

    def is_closing(self) -> bool:
        return False

    def abort(self) -> None:
        """Do nothing: the stream has ended, so the thread that owns the socket will close it."""
