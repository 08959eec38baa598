"""The client's side of an HTTP/2 connection on asyncio: streams, flow control and pings. It uses the library h2."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple, cast

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes
from hpack.hpack import Encoder, encode_integer

from kvstore.system.sockets import set_tcp_options, unacknowledged_bytes

WINDOW_BYTES: Final = 16 << 20
"""What a server may send on a stream that is not being read."""
FRAME_BYTES_MAX: Final = 256 << 10
CLOSED: Final = "the connection was closed before the response"
ENDED: Final = "the server has ended the stream"
_CONNECTION_WINDOW_BYTES: Final = 1 << 30
_NOT_HTTP2: Final = "the answer is not HTTP/2"
_SETTINGS_FRAME: Final = b"\4"


class Keepalive(NamedTuple):
    """Seconds from the answer to a ping until the next one, for that answer, and for TCP's acknowledgement of data."""

    interval_s: float
    ping_timeout_s: float
    tcp_timeout_s: float


class _LiteralEncoder(Encoder):
    """Sends headers without compression (RFC 7541, 6.2.3). The base class logs its result, which has the password."""

    def encode(self, headers: Any, huffman: bool = True) -> bytes:
        block = bytearray(b"\x20")  # a table of size 0, which every server allows
        for name, value in headers:
            block += b"\x10" + encode_integer(len(name), 7) + name + encode_integer(len(value), 7) + value
        return bytes(block)


class _DrainingH2(H2Connection):
    """Lets open streams end after a GOAWAY, as a stopping node or a reloading proxy expects. h2 would refuse them.

    The method is private, so `pyproject.toml` allows only the minor versions of h2 that were tested.
    """

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[events.Event]]:
        event = events.ConnectionTerminated()
        event.last_stream_id = frame.last_stream_id
        return [], [event]


class Http2Stream:
    """What has arrived for one request."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.headers: dict[str, str] = {}
        """Includes the trailers."""
        self.data = bytearray()
        self.unacknowledged = 0
        self.end = ""
        """Why nothing more will arrive; empty while the stream is open."""
        self.reset_code: ErrorCodes | int | None = None
        """Set if the server has reset the stream. A stream beyond its GOAWAY counts as refused."""
        self.changed = asyncio.Event()


class Http2Connection(asyncio.Protocol):
    """One connection. Each stream may have one reader and one writer at a time."""

    transport: asyncio.Transport

    def __init__(self, keepalive: Keepalive) -> None:
        self._keepalive = keepalive
        self._h2 = _DrainingH2(H2Configuration(header_encoding="latin-1"))
        self._h2.encoder = _LiteralEncoder()
        self._streams: dict[int, Http2Stream] = {}
        self._is_blocked = False
        self._received_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self.end = ""
        """Why it accepts no new streams; empty while it does."""
        self.settled = asyncio.Event()
        """Set when the server's settings have arrived, or the connection has ended."""
        self.lost = asyncio.Event()

    # --- streams ------------------------------------------------------------------------------------------------------

    def begin(self, headers: Iterable[tuple[str, str]]) -> Http2Stream:
        """Send the headers of a request. Raises ConnectionError if nothing was sent."""
        if self.end:
            raise ConnectionError(self.end)
        try:
            stream = Http2Stream(self._h2.get_next_available_stream_id())
            self._h2.send_headers(stream.number, list(headers))
        except H2Error as error:
            raise ConnectionError(str(error)) from None
        self._streams[stream.number] = stream
        self._flush()
        return stream

    async def send(self, stream: Http2Stream, data: bytes, *, is_last: bool) -> None:
        """Return when the data was written, or the stream has ended."""
        sent = 0
        while sent < len(data) and not stream.end:
            window = self._h2.local_flow_control_window(stream.number)
            size = min(window, self._h2.max_outbound_frame_size, FRAME_BYTES_MAX)
            if size <= 0 or self._is_blocked:
                stream.changed.clear()
                await stream.changed.wait()
                continue
            self._h2.send_data(stream.number, data[sent : sent + size], is_last and sent + size >= len(data))
            self._flush()
            sent += size

    async def receive(self, stream: Http2Stream, size: int) -> bool:
        """Wait until `stream.data` has this size. Return False if the stream ends before."""
        while len(stream.data) < size and not stream.end:
            self._acknowledge(stream)
            stream.changed.clear()
            await stream.changed.wait()
        return len(stream.data) >= size

    def finish(self, stream: Http2Stream, reason: str) -> None:
        """End a stream, if it is open. What has arrived can still be read."""
        if self._streams.pop(stream.number, None) is None:
            return
        stream.end = reason
        stream.changed.set()
        with suppress(H2Error):  # both sides have closed it
            self._h2.reset_stream(stream.number, ErrorCodes.CANCEL)
        self._acknowledge(stream)
        if self.end and not self._streams:
            self.transport.abort()

    def close(self, reason: str = CLOSED) -> None:
        self.end = self.end or reason
        self.settled.set()
        if self._timer is not None:
            self._timer.cancel()
        for stream in list(self._streams.values()):  # with a reset, because a forked child may keep the socket open
            self.finish(stream, reason)
        self.transport.abort()

    def _acknowledge(self, stream: Http2Stream) -> None:
        self._h2.acknowledge_received_data(stream.unacknowledged, stream.number)
        stream.unacknowledged = 0
        self._flush()

    def _flush(self) -> None:
        if (data := self._h2.data_to_send()) and not self.transport.is_closing():
            self.transport.write(data)

    def _wake_writers(self) -> None:
        for stream in self._streams.values():
            stream.changed.set()

    # --- events -------------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        options = {"TCP_NODELAY": 1, "TCP_USER_TIMEOUT": int(1_000 * self._keepalive.tcp_timeout_s)}
        set_tcp_options(transport.get_extra_info("socket"), options)
        self._h2.initiate_connection()
        self._h2.update_settings(
            {SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES, SettingCodes.MAX_FRAME_SIZE: FRAME_BYTES_MAX}
        )
        self._h2.max_inbound_frame_size = FRAME_BYTES_MAX  # such a frame may arrive with the acknowledgement
        self._h2.increment_flow_control_window(_CONNECTION_WINDOW_BYTES)
        self._flush()
        self._ping_later()

    def data_received(self, data: bytes) -> None:
        # A server's first frame must be SETTINGS. The fourth byte of a frame is its type.
        if not self._received_bytes and data[3:4] not in (b"", _SETTINGS_FRAME):
            self.close(_NOT_HTTP2)
            return
        self._received_bytes += len(data)
        try:
            arrived = self._h2.receive_data(data)
        except H2Error as error:
            self.close(f"the connection broke: {error}")
            return
        for event in arrived:
            if stream := self._streams.get(getattr(event, "stream_id", 0)):
                self._on_stream_event(stream, event)
            else:
                self._on_connection_event(event)
        self._flush()

    def _on_stream_event(self, stream: Http2Stream, event: events.Event) -> None:
        stream.changed.set()
        match event:
            case events.DataReceived():
                stream.data += event.data
                stream.unacknowledged += event.flow_controlled_length
            case events.ResponseReceived() | events.TrailersReceived():
                stream.headers.update(cast(list[tuple[str, str]], event.headers))
            case events.StreamEnded():
                self.finish(stream, ENDED)
            case events.StreamReset():
                stream.reset_code = event.error_code
                self.finish(stream, ENDED)

    def _on_connection_event(self, event: events.Event) -> None:
        match event:
            case events.RemoteSettingsChanged() | events.WindowUpdated():
                self.settled.set()
                self._wake_writers()
            case events.PingAckReceived():
                self._ping_later()
            case events.ConnectionTerminated():
                self._on_goaway(event.last_stream_id or 0)

    def _on_goaway(self, last_stream: int) -> None:
        self.end = CLOSED
        unprocessed = [stream for stream in self._streams.values() if stream.number > last_stream]
        for stream in unprocessed:
            stream.reset_code = ErrorCodes.REFUSED_STREAM
            self.finish(stream, CLOSED)
        if not self._streams:
            self.close()

    def pause_writing(self) -> None:
        self._is_blocked = True

    def resume_writing(self) -> None:
        self._is_blocked = False
        self._wake_writers()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()
        self.close("timed out" if isinstance(exc, TimeoutError) else CLOSED)

    # --- pings --------------------------------------------------------------------------------------------------------

    def _ping_later(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(self._keepalive.interval_s, self._ping)

    def _ping(self) -> None:
        self._check_later(was_silent=False)
        self._h2.ping(bytes(8))
        self._flush()

    def _check_later(self, *, was_silent: bool) -> None:
        self._timer = asyncio.get_running_loop().call_later(
            self._keepalive.ping_timeout_s / 2, self._check, self._received_bytes, self._unsent_bytes(), was_silent
        )

    def _check(self, received_bytes: int, unsent_bytes: int, was_silent: bool) -> None:
        """Close the connection after two checks without progress; one may be due to a blocked event loop. On a slow
        link, the ping and its answer wait behind data.
        """
        is_silent = self._received_bytes == received_bytes and self._unsent_bytes() >= unsent_bytes
        if is_silent and was_silent:
            self.close("timed out")
        else:
            self._check_later(was_silent=is_silent)

    def _unsent_bytes(self) -> int:
        if self.transport.is_closing():
            return 0
        return self.transport.get_write_buffer_size() + unacknowledged_bytes(self.transport.get_extra_info("socket"))
