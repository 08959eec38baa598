"""Streams between a cluster and offline leaders, over the gRPC service Sync (proto/kvstore/v1/sync.proto).

`SyncService` is the cluster's side, which admits offline leaders to a keyspace. After the handshake both sides use a
`SyncStream`. The queue of a stream is bounded: messages that find it full are dropped, and the leaders send them
again.

The side of the embedded database is in `home_cluster.py`.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import grpc

from kvstore.core.errors import (
    InvalidRequest,
    KvError,
    MalformedFrame,
    NotReady,
    UnknownKeyspace,
    WrongCluster,
    WrongTimeline,
)
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import NodeId
from kvstore.core.limits import RECORD_BYTES_MAX, REQUEST_BYTES_MAX
from kvstore.core.rights import Right
from kvstore.node.effects import Addressed, OfflineLeaderConnected, OfflineLeaderDisconnected, OfflineLeaderMessages
from kvstore.node.requests.messages import AdmitRequest, Failure
from kvstore.placement.nodes import HomeTable, OfflineLeader
from kvstore.placement.ring import Ring
from kvstore.server.access.caller import Caller
from kvstore.server.access.sync_rules import Messages, admit_sync_messages, check_offline_leader
from kvstore.server.access.views import unknown_keyspace_for
from kvstore.server.admin.api import AdminApi
from kvstore.server.metadata_changes import commit_change
from kvstore.v1 import sync_pb2 as pb
from kvstore.v1 import sync_pb2_grpc
from kvstore.wire.client_messages import encode_failure
from kvstore.wire.multileader_messages import decode_sync, encode_sync, encode_table

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server.sync")

_ADMIT_MS_MAX = 5_000
"""Milliseconds for the cluster to commit a session."""
OPTIONS: Final[list[tuple[str, Any]]] = [
    ("grpc.max_send_message_length", REQUEST_BYTES_MAX + (2 << 20)),
    ("grpc.max_receive_message_length", RECORD_BYTES_MAX + REQUEST_BYTES_MAX),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 5_000),  # until the kernel acknowledges the data
    ("grpc.http2.ping_timeout_ms", 60_000),  # on a slow link a ping waits behind the data
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.use_local_subchannel_pool", 1),  # each attempt opens a new connection, without the backoff of an old one
    ("grpc.enable_http_proxy", 0),
]


class SyncService(sync_pb2_grpc.SyncServicer):
    """Implements proto/kvstore/v1/sync.proto."""

    def __init__(self, runtime: "NodeRuntime", caller_of_call: Callable[[], Caller]) -> None:
        self._runtime, self._caller_of_call = runtime, caller_of_call

    async def Lead(self, request_iterator: Any, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        try:
            first = await context.read()
            if first is grpc.aio.EOF or not first.HasField("hello"):
                raise MalformedFrame("the first message of an offline leader must be a hello")
            await self._admit(first.hello)
            table = self._table(first.hello)
            await context.write(pb.SyncMessage(welcome=True, table=encode_table(table)))
            await self._exchange(first.hello, table, context)
        except KvError as error:
            log.warning("an offline leader is refused: %s", error)
            await context.write(pb.SyncMessage(refused=encode_failure(Failure.of(error))))

    async def _admit(self, hello: pb.SyncHello) -> None:
        """Commit the session to the cluster metadata and wait until this node has applied it. Raises KvError."""
        runtime, ring = self._runtime, self._ring()
        check_offline_leader(self._caller_of_call(), hello.keyspace, hello.prefix)
        if hello.cluster != ring.cluster:
            raise WrongCluster(f"this is cluster {ring.cluster!r}; {hello.name} leads a keyspace of {hello.cluster!r}")
        if hello.timeline != ring.timeline:
            raise WrongTimeline(
                f"the cluster is on timeline {ring.timeline:08x}, {hello.name} comes from {hello.timeline:08x}: it was "
                "recreated or restored since. Join it from an empty folder, and write the missing data again"
            )
        _check_keyspace(ring, hello)
        now = runtime.wall()
        runtime.node.clock.check(now, Stamp(hello.stamp))
        known = _known_leader(ring, hello)
        if known is not None and known.prefix != hello.prefix:  # the rights were checked for that of the hello
            raise InvalidRequest(f"the offline leader {hello.name} has joined with another prefix: choose another name")
        if self._is_current(ring, hello):
            return
        leader = OfflineLeader(NodeId(hello.name), hello.session, hello.prefix, joined_ms=now, seen_ms=now)
        try:
            await commit_change(runtime, AdmitRequest(hello.keyspace, leader, tuple(hello.before)), _ADMIT_MS_MAX)
        except UnknownKeyspace as error:
            raise unknown_keyspace_for(self._caller_of_call(), error) from None
        await AdminApi(runtime).wait_for_ring(lambda ring: self._is_current(ring, hello), _ADMIT_MS_MAX)

    async def _exchange(
        self, hello: pb.SyncHello, sent: HomeTable, context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        """Exchange messages until the leader disconnects or its session is no longer the current one."""
        caller = self._caller_of_call()
        admit = partial(admit_sync_messages, caller, self._runtime)
        stream = SyncStream(self._runtime, NodeId(hello.name), hello.keyspace, admit)

        def check_session() -> None:
            nonlocal sent
            is_allowed = all(caller.allows(right, hello.keyspace, hello.prefix) for right in (Right.READ, Right.WRITE))
            if not (is_allowed and self._is_current(self._ring(), hello)):
                stream.end()  # it reconnects, and is then refused with a reason
            elif not (table := self._table(hello)).has_same_content(sent):
                sent = table
                stream.send_table(table)

        self._runtime.watch_ring(check_session)
        self._runtime.gate.watch(check_session)
        check_session()  # the ring may have changed since `_admit`
        try:
            await stream.run(context.read, context.write)
        finally:
            self._runtime.unwatch_ring(check_session)
            self._runtime.gate.unwatch(check_session)

    def _table(self, hello: pb.SyncHello) -> HomeTable:
        ring = self._ring()
        _check_keyspace(ring, hello)
        keyspace = ring.keyspace(hello.keyspace)
        return HomeTable.of(ring.epoch, ring.nodes.values(), keyspace.rows(), keyspace.id)

    def _ring(self) -> Ring:
        ring = self._runtime.client_ring
        if ring is None:
            raise NotReady("the node does not know the ring yet")
        return ring

    @staticmethod
    def _is_current(ring: Ring, hello: pb.SyncHello) -> bool:
        """Return whether the session is the last one that the cluster accepted for this leader, with this prefix."""
        known = _known_leader(ring, hello)
        return known is not None and (known.session, known.prefix) == (hello.session, hello.prefix)


def _check_keyspace(ring: Ring, hello: pb.SyncHello) -> None:
    """Refuse a leader of an earlier keyspace of the same name: its counters would count twice, and deleted keys would
    return. Raises WrongTimeline, or NotReady if this node has the earlier one.
    """
    keyspace = ring.keyspaces.get(hello.keyspace)
    if keyspace is None or hello.keyspace_id in (0, keyspace.id):
        return
    if hello.keyspace_id > keyspace.id:
        raise NotReady(f"the node does not know the present keyspace {hello.keyspace!r} yet")
    raise WrongTimeline(
        f"the keyspace {hello.keyspace!r} was created anew or restored since this database joined it. Join it from an "
        "empty folder, and write the missing data again"
    )


def _known_leader(ring: Ring, hello: pb.SyncHello) -> OfflineLeader | None:
    keyspace = ring.keyspaces.get(hello.keyspace)
    return next((each for each in keyspace.offline_leaders if each.name == hello.name), None) if keyspace else None


# ── message streams ───────────────────────────────────────────────────────────────────────────────────────────────────

_LAST_WRITE_S_MAX = 1.0
"""Seconds for the message that is being written to leave when a stream ends."""


class SyncStream:
    """A stream with one leader."""

    def __init__(
        self,
        runtime: "NodeRuntime",
        peer: NodeId,
        keyspace: str,
        admit: Callable[[Messages], Awaitable[Messages]] | None = None,
    ) -> None:
        """`admit` returns received messages as the replicas get them, or raises KvError if they are not allowed."""
        self.peer, self._keyspace, self._runtime, self._admit = peer, keyspace, runtime, admit
        self._waiting: deque[pb.SyncMessage] = deque()
        self._waiting_bytes = 0
        self._has_output = asyncio.Event()
        self._has_ended = asyncio.Event()

    def end(self) -> None:
        """End the stream."""
        self._has_ended.set()
        self._has_output.set()

    def send(self, messages: list[Addressed]) -> None:
        """Queue the messages of a step, or drop them if the queue is full."""
        if self._waiting_bytes > self._runtime.config.limits.peer_queue_bytes_max:
            self._runtime.metrics.frames_dropped.inc()
            return
        ring = self._runtime.node.ring
        assert ring is not None, "a replica sent messages, so there is a ring"
        keyspace = ring.keyspaces.get(self._keyspace)
        if keyspace is None:
            return  # dropped while the messages waited for the disk, or later in their step
        groups = {partition.group for partition in keyspace.partitions}  # the name may have been used again
        for message in encode_sync(keyspace, [each for each in messages if each[0] in groups]):
            self._waiting.append(message)
            self._waiting_bytes += message.ByteSize()
        self._has_output.set()

    def send_table(self, table: HomeTable) -> None:
        """Queue a new table, even if the queue is full. New replicas on this node learn of the connection."""
        message = pb.SyncMessage(table=encode_table(table))
        self._waiting.append(message)
        self._waiting_bytes += message.ByteSize()
        self._has_output.set()
        self._runtime.sync_streams.announce(self.peer)

    async def run(self, read: Callable[[], Awaitable[Any]], write: Callable[[pb.SyncMessage], Awaitable[Any]]) -> None:
        """Exchange messages until one side ends the stream. Raises what `read` and `write` raise, and
        MalformedFrame.
        """
        self._runtime.sync_streams.begin(self)
        tasks = [asyncio.ensure_future(task) for task in (self._read(read), self._write(write), self._has_ended.wait())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            self._runtime.sync_streams.remove(self)
            self.end()
            _, writing, _ = tasks  # a stream that is being written to cannot send the reason of its end
            try:
                await asyncio.wait([writing], timeout=_LAST_WRITE_S_MAX)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)

    async def _read(self, read: Callable[[], Awaitable[Any]]) -> None:
        while (message := await read()) is not grpc.aio.EOF:
            ring = self._runtime.node.ring
            assert ring is not None, "the handshake requires a ring"
            messages = decode_sync(ring.keyspace(self._keyspace), message)
            if self._admit is not None:
                messages = await self._admit(messages)
            self._runtime.submit(OfflineLeaderMessages(self.peer, messages))

    async def _write(self, write: Callable[[pb.SyncMessage], Awaitable[Any]]) -> None:
        while not self._has_ended.is_set():
            await self._has_output.wait()
            self._has_output.clear()
            while self._waiting and not self._has_ended.is_set():
                message = self._waiting.popleft()
                self._waiting_bytes -= message.ByteSize()
                await write(message)


class SyncStreams:
    """All streams of one node, by the node's name for the other leader."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        self._runtime = runtime
        self._streams: dict[NodeId, SyncStream] = {}

    def __contains__(self, peer: NodeId) -> bool:
        return peer in self._streams

    def send(self, peer: NodeId, messages: list[Addressed]) -> None:
        """Send messages to a connected leader."""
        self._streams[peer].send(messages)

    def announce(self, peer: NodeId) -> None:
        """Notify the replicas again that a leader is connected, if it is: some of their links to it may be new."""
        if peer in self._streams:
            self._runtime.submit(OfflineLeaderConnected(peer))

    def begin(self, stream: SyncStream) -> None:
        """Use this stream for its leader from now on. An earlier stream is ended, even if its connection still seems
        alive.
        """
        earlier = self._streams.get(stream.peer)
        if earlier is not None:
            earlier.end()
            self._runtime.submit(OfflineLeaderDisconnected(stream.peer))
        self._streams[stream.peer] = stream
        log.info("%s is connected", stream.peer)
        self._runtime.submit(OfflineLeaderConnected(stream.peer))

    def remove(self, stream: SyncStream) -> None:
        """Remove a stream that has ended."""
        if self._streams.get(stream.peer) is stream:
            del self._streams[stream.peer]
            log.info("%s is disconnected", stream.peer)
            self._runtime.submit(OfflineLeaderDisconnected(stream.peer))
