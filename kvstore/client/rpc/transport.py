"""Transport: the interface through which the client exchanges messages with one node.

`GrpcTransport` uses a Session stream over a gRPC channel. `FramedTransport`, the default, begins in the same way and
moves to a TCP connection if the node offers one. The transport of an embedded node passes the messages within the
process. All carry SessionRequest in one direction and SessionReply in the other (`kv.proto`); the other methods are the
calls of `admin.proto`. This module is all that another implementation must know.

    client                              transport                         node
      open(hello, listener)  ────────────▶ SessionRequest(hello)  ──────────▶
      listener.on_reply      ◀──────────── SessionReply(welcome, ring) ◀─────
      send(request)          ────────────▶ SessionRequest(calls)  ──────────▶
      listener.on_writable   ◀──────────── the request was written
      listener.on_reply      ◀──────────── SessionReply(replies | ring) ◀────
      listener.on_lost       ◀──────────── the transport is dead (called once, after everything else)

`decode_error` converts a Failure message into the exception that it names.
"""

import logging
from collections.abc import Callable
from enum import StrEnum
from typing import Any, Final, Protocol, runtime_checkable

import msgspec
from google.protobuf.message import Message

from kvstore.core.errors import KvError, NotConnected, error_from_wire
from kvstore.core.ids import PartitionId
from kvstore.data_model.commands import StoredValue
from kvstore.transport.credentials import CallMetadata
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1 import ring_pb2
from kvstore.wire.short_calls import ShortCall, ShortReply

WAIT_S: Final = 0.05
"""Seconds for which a calling thread waits for a reply. That is less than any timeout of `request_timeouts.py`."""

log = logging.getLogger("kvstore.client")


class Listener(Protocol):
    """Receives the events of a transport. Called on the event loop, never from inside `open` or `send`."""

    def on_reply(self, reply: pb.SessionReply) -> None:
        """Handle a message of the node: a welcome, a ring, replies, or a refusal."""
        ...

    def on_writable(self) -> None:
        """The last request was written; `send` may be called again. Not needed if `send` wrote it at once."""
        ...

    def on_lost(self, error: KvError) -> None:
        """The transport is dead. Requests that were sent and not answered may have been executed."""
        ...


class AdminChannel(Protocol):
    """Carries the calls of admin.proto: a transport, or its session (`session_admin_calls.py`)."""

    async def get_ring(self, timeout_s: float, *, latest: bool = False) -> ring_pb2.Ring:
        """Return the node's ring. With `latest` the node first catches up with the leader of the metadata group."""
        ...

    async def call_admin(self, request: Message, timeout_s: float) -> Any:
        """Make the call of admin.proto that takes this request, and return its reply.

        Raises a KvError: the node's own, NotConnected or DeadlineExceeded.
        """
        ...


class Transport(AdminChannel, Protocol):
    """A connection to one node. It belongs to one event loop, is opened once, and is lost or closed once."""

    @property
    def writable(self) -> bool:
        """Whether `send` may be called: the transport is open, and the last request was written."""
        ...

    def open(self, hello: pb.SessionHello, listener: Listener) -> None:
        """Begin to connect, and return at once. Success is reported as a reply with a welcome, failure as `on_lost`."""
        ...

    def send(self, request: pb.SessionRequest) -> None:
        """Send calls. Allowed only while `writable`. The caller must not use the request afterwards."""
        ...

    async def close(self) -> None:
        """Close the transport. The listener is not called any more, not even `on_lost`."""
        ...


@runtime_checkable
class NetworkTransport(Protocol):
    """A transport over the network, which can log in, and may be slow."""

    def send_with_calls(self, metadata: Callable[[], CallMetadata]) -> None:
        """Send this metadata with the session and with every admin call. Called before `open`."""
        ...

    def follow_attempt(self, waited_s: float, ping_refusals: int = 0) -> None:
        """Wait longer for the welcome than the last attempt, and ping less after each refusal. Called before `open`."""
        ...

    def is_transferring(self) -> bool:
        """Return whether a large message is on its way, in either direction, and has advanced recently."""
        ...

    def end_other_calls(self) -> bool:
        """Begin no more admin calls and direct calls. Return whether the earlier ones have ended."""
        ...


class DirectChannel(Protocol):
    """Lets an application's thread call a node without the event loop, one call at a time (`direct_calls.py`)."""

    takes_short_calls: bool
    """Whether `exchange` accepts a `ShortCall`. It may answer one in either form."""

    @property
    def is_ready(self) -> bool:
        """Whether `exchange` is worth an attempt."""
        ...

    def exchange(self, request: pb.SessionRequest | ShortCall) -> pb.SessionReply | ShortReply | None:
        """Send a request from the calling thread. Return the reply, or None if it has not arrived within `WAIT_S`.

        Raises NotConnected if the node cannot have received the whole request.
        """
        ...

    def read_late_reply(self) -> None:
        """Let the transport's listener get the reply that `exchange` has not returned. Called on the event loop."""
        ...

    def on_missed(self) -> None:
        """Handle that a call could not use the channel. Called on the event loop."""
        ...


@runtime_checkable
class HasDirectChannel(Protocol):
    """A transport that calling threads can use."""

    direct_channel: DirectChannel


@runtime_checkable
class DirectNode(Protocol):
    """The transport to a node in this process, which also serves linearizable reads without messages."""

    def read_key(self, partition_id: PartitionId, key: bytes) -> bytes | None:
        """Return the value that a linearizable read returns; None if the key does not exist.

        Raises KvError if a request is necessary. May be called on any thread.
        """
        ...

    def read_page(
        self, partition_ids: list[PartitionId], start: bytes, end: bytes, limit: int, keys_only: bool
    ) -> tuple[list[tuple[bytes, StoredValue]], bytes]:
        """Return the first rows of a range like `read_key`, and the start of the next page (b"": none)."""
        ...


# ── errors ────────────────────────────────────────────────────────────────────────────────────────────────────────────


_FACTS = msgspec.msgpack.Decoder(dict[str, Any])


def decode_error(failure: pb.Failure) -> KvError:
    """Return the exception for a failure.

    An unknown code becomes an indefinite UnknownError; unreadable facts are left out.
    """
    try:
        facts = _FACTS.decode(failure.facts) if failure.facts else {}
    except msgspec.DecodeError:
        facts = {}  # the error itself matters more than its details
    facts.pop("message", None)  # would collide with the parameter of that name
    return error_from_wire(failure.code, failure.message, facts)


class Loss(StrEnum):
    """The ends of a transport on which the client acts. The error for `on_lost` has one as its fact `loss`."""

    CLOSED = "closed"
    """The other side has closed the connection without a reason."""
    TOO_MANY_PINGS = "too_many_pings"
    """A proxy has ended the connection, because the client pings too often. This is the text of its GOAWAY."""


def loss_of(error: KvError) -> Loss | None:
    return error.facts.get("loss")


def last_call_of(error: KvError) -> int | None:
    """Return the id of the last call that a stopping node has accepted; None if the error is no such dismissal."""
    last_call = error.facts.get("last_call")
    return last_call if isinstance(last_call, int) else None


def unexpected_error(address: str, error: Exception) -> NotConnected:
    """Log an exception that has ended a task of a connection, and return the error with which that is lost."""
    log.warning("the connection to %s is given up", address, exc_info=error)
    return NotConnected(f"{address}: the connection has failed with {error!r}")


def with_address(address: str, error: KvError) -> str:
    """Prefix an error's message with the address that it concerns, unless it is there already.

    >>> with_address("h:1", KvError("gone")), with_address("h:1", KvError("h:1: gone"))
    ('h:1: gone', 'h:1: gone')
    """
    message = str(error)
    return message if message.startswith(address) else f"{address}: {message}"
