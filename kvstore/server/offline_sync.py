"""Streams between a cluster and offline leaders, over the gRPC service Sync (proto/kvstore/v1/sync.proto).

`SyncService` is the cluster's side, which admits offline leaders to a keyspace. After the handshake both sides use a
`SyncStream`. The queue of a stream is bounded: messages that find it full are dropped, and the leaders send them
again.

`HomeClusterClient` is the side of the embedded database. It keeps dialling every node that holds replicas, and local
writes never wait for a connection: they are sent when there is one. A cluster that refuses the database permanently is
not dialled again until the database is reopened.
"""

import asyncio
import contextlib
import logging
import random
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

import grpc
import msgspec

from kvstore.core.causality import Context, descends
from kvstore.core.errors import (
    ClonedLeader,
    InvalidRequest,
    KvError,
    MalformedFrame,
    NotConnected,
    NotReady,
    WrongCluster,
    WrongTimeline,
)
from kvstore.core.hybrid_clock import Stamp
from kvstore.core.ids import NodeId
from kvstore.core.limits import RECORD_BYTES_MAX, REQUEST_BYTES_MAX
from kvstore.node.effects import (
    Addressed,
    OfflineLeaderConnected,
    OfflineLeaderDisconnected,
    OfflineLeaderMessages,
    PeerRefused,
)
from kvstore.node.requests import AdmitRequest, ChangeHomeRequest, Failure
from kvstore.placement.keyspaces import Keyspace
from kvstore.placement.nodes import JOIN_FROM_EMPTY_FOLDER, HomeCluster, OfflineLeader
from kvstore.placement.ring import Ring
from kvstore.replication.multileader.replica import MultileaderReplica
from kvstore.server.grpc_api.admin import AdminApi
from kvstore.server.grpc_api.retry import commit_change
from kvstore.v1 import sync_pb2 as pb
from kvstore.v1 import sync_pb2_grpc
from kvstore.wire.client_messages import decode_failure, encode_failure
from kvstore.wire.multileader_messages import decode_sync, encode_sync

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server.sync")

_ADMIT_MS_MAX = 5_000
"""Milliseconds for the cluster to commit a session."""


class SyncService(sync_pb2_grpc.SyncServicer):
    """Implements proto/kvstore/v1/sync.proto."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        self._runtime = runtime

    async def Lead(self, request_iterator: Any, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        try:
            first = await context.read()
            if first is grpc.aio.EOF or not first.HasField("hello"):
                raise MalformedFrame("the first message of an offline leader must be a hello")
            await self._admit(first.hello)
            await context.write(pb.SyncMessage(welcome=True))
            await self._exchange(first.hello, context)
        except KvError as error:
            log.warning("an offline leader is refused: %s", error)
            await context.write(pb.SyncMessage(refused=encode_failure(Failure.of(error))))

    async def _admit(self, hello: pb.SyncHello) -> None:
        """Commit the session to the cluster metadata and wait until this node has applied it. Raises KvError."""
        runtime, ring = self._runtime, self._ring()
        if hello.cluster != ring.cluster:
            raise WrongCluster(f"this is cluster {ring.cluster!r}; {hello.name} leads a keyspace of {hello.cluster!r}")
        if hello.timeline != ring.timeline:
            raise WrongTimeline(
                f"the cluster is on timeline {ring.timeline:08x}, {hello.name} comes from {hello.timeline:08x}: it was "
                "recreated or restored since. Join it from an empty folder, and write the missing data again"
            )
        now = runtime.now().wall
        runtime.node.clock.check(now, Stamp(hello.stamp))
        if self._is_current(ring, hello):
            return
        leader = OfflineLeader(NodeId(hello.name), hello.session, hello.prefix, joined_ms=now, seen_ms=now)
        await commit_change(runtime, AdmitRequest(hello.keyspace, leader, tuple(hello.before)), _ADMIT_MS_MAX)
        await AdminApi(runtime).wait_for_ring(lambda ring: self._is_current(ring, hello), _ADMIT_MS_MAX)

    async def _exchange(self, hello: pb.SyncHello, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        """Exchange messages until the leader disconnects or its session is no longer the current one."""
        stream = SyncStream(self._runtime, NodeId(hello.name), hello.keyspace)

        def check_session() -> None:
            if not self._is_current(self._ring(), hello):
                stream.end()  # it reconnects, and is then refused with a reason

        self._runtime.watch_ring(check_session)
        check_session()  # the ring may have changed since `_admit`
        try:
            await stream.run(context.read, context.write)
        finally:
            self._runtime.unwatch_ring(check_session)

    def _ring(self) -> Ring:
        ring = self._runtime.node.ring
        if ring is None:
            raise NotReady("the node does not know the ring yet")
        return ring

    @staticmethod
    def _is_current(ring: Ring, hello: pb.SyncHello) -> bool:
        """Return whether the session is the last one that the cluster accepted for this leader."""
        leaders = [
            leader
            for keyspace in ring.keyspaces
            if keyspace.name == hello.keyspace
            for leader in keyspace.offline_leaders
        ]
        return any((leader.name, leader.session) == (hello.name, hello.session) for leader in leaders)


# ── message streams ───────────────────────────────────────────────────────────────────────────────────────────────────

_LAST_WRITE_S_MAX = 1.0
"""Seconds for the message that is being written to leave when a stream ends."""


class SyncStream:
    """A stream with one leader."""

    def __init__(self, runtime: "NodeRuntime", peer: NodeId, keyspace: str) -> None:
        self.peer, self._keyspace, self._runtime = peer, keyspace, runtime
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
        for message in encode_sync(ring.keyspace(self._keyspace), messages):
            self._waiting.append(message)
            self._waiting_bytes += message.ByteSize()
        self._has_output.set()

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
            await asyncio.wait([writing], timeout=_LAST_WRITE_S_MAX)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _read(self, read: Callable[[], Awaitable[Any]]) -> None:
        while (message := await read()) is not grpc.aio.EOF:
            ring = self._runtime.node.ring
            assert ring is not None, "the handshake requires a ring"
            self._runtime.submit(OfflineLeaderMessages(self.peer, decode_sync(ring.keyspace(self._keyspace), message)))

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


if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime


REDIAL_S_MIN, REDIAL_S_MAX = 0.2, 30.0
WELCOME_S_MAX = 10.0
CHANGE_MS_MAX = 10_000
SYNC_POLL_S = 0.02
OPTIONS: Final[list[tuple[str, Any]]] = [
    ("grpc.max_send_message_length", REQUEST_BYTES_MAX + (2 << 20)),
    ("grpc.max_receive_message_length", RECORD_BYTES_MAX + REQUEST_BYTES_MAX),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.use_local_subchannel_pool", 1),  # each attempt opens a new connection, without the backoff of an old one
    ("grpc.enable_http_proxy", 0),
]
STREAM_ERRORS: Final = (grpc.aio.AioRpcError, asyncio.InvalidStateError)
"""Errors that gRPC raises for a stream that has ended; the second if it is written to before the end was reported."""


class HomeClusterClient:
    """The connections of one embedded node to its home clusters."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        self._runtime = runtime
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self.refused: dict[str, KvError] = {}
        """By keyspace, the error with which its cluster refused this leader."""
        self._is_offline = False
        """Whether the application has switched synchronization off."""
        self._change_lock = asyncio.Lock()
        self._sync_waiting = asyncio.Event()
        """Set while `sync` waits: the cluster is dialled more often."""
        runtime.watch_ring(self._update_tasks)
        self._update_tasks()

    def _update_tasks(self) -> None:
        """Start connecting for keyspaces that have a home cluster, and stop for those that were removed."""
        ring = self._runtime.node.ring
        joined = (
            {each.name for each in ring.keyspaces.with_own_replicas if each.home is not None}
            if ring is not None
            else set()
        )
        if self._is_offline:
            joined = set()
        for name in joined - self._tasks.keys():
            self._tasks[name] = self._runtime.loop.create_task(self._run_leader(name))
        for name in self._tasks.keys() - joined:
            self._tasks.pop(name).cancel()

    def _keyspace(self, name: str) -> tuple[Keyspace, HomeCluster]:
        ring = self._runtime.node.ring
        assert ring is not None, "only called for a keyspace of the ring"
        keyspace = ring.keyspace(name)
        assert keyspace.home is not None, "a keyspace keeps its home cluster"
        return keyspace, keyspace.home

    async def _run_leader(self, name: str) -> None:
        """Begin a session and keep a stream to every node, until the cluster refuses this leader."""
        try:
            home = await self._begin_session(name)
            nodes = sorted({node for replicas in home.replicas for node in replicas})
            async with asyncio.TaskGroup() as group:
                for node in nodes:
                    group.create_task(self._keep_dialling(name, node))
        except* InvalidRequest as errors:
            error = errors.exceptions[0]
            assert isinstance(error, InvalidRequest), "a task group keeps what its tasks raised"
            self.refused[name] = error
            why = f"{name} is no longer synchronized: {error}"
            log.warning("%s", why)
            _, home = self._keyspace(name)
            self._runtime.submit(PeerRefused(home.peer(home.replicas[0][0]), why))

    async def _begin_session(self, name: str) -> HomeCluster:
        """Begin a new session. Keep the current one if the cluster has never accepted it and the folder was not
        copied or moved.
        """
        place = self._runtime.directory.place
        keyspace, home = self._keyspace(name)
        if home.place != place and keyspace.settings.conflicts == "lww":
            raise ClonedLeader(
                f"the folder of {home.name} was copied or moved: {JOIN_FROM_EMPTY_FOLDER}", node=home.name
            )

        def with_session(home: HomeCluster) -> HomeCluster:
            if home.session not in home.before and home.place == place:
                return home
            before = home.before if home.session in home.before or not home.before else (*home.before, home.session)
            return msgspec.structs.replace(home, session=secrets.randbits(63) | 1, before=before, place=place)

        while True:
            try:
                return await self._change_home(name, with_session)
            except InvalidRequest:
                raise
            # the disk may be slow or full; this task must retry, as no other one begins the session
            except KvError as error:
                log.debug("%s: no new session yet: %s", name, error)
                await asyncio.sleep(REDIAL_S_MIN)

    async def _change_home(self, name: str, change: Callable[[HomeCluster], HomeCluster]) -> HomeCluster:
        """Change the stored data of a home cluster; it is durable on return. Changes run one after the other."""
        async with self._change_lock:
            _, home = self._keyspace(name)
            changed = change(home)
            if changed != home:
                await commit_change(self._runtime, ChangeHomeRequest(name, changed), CHANGE_MS_MAX)
            return changed

    async def _keep_dialling(self, name: str, node: NodeId) -> None:
        """Keep a stream to a node. Raises InvalidRequest or a subclass if the cluster refuses this leader."""
        wait_s = REDIAL_S_MIN
        while True:
            began = self._runtime.loop.time()
            try:
                await self._exchange(name, node)
            except InvalidRequest:
                raise
            except (KvError, *STREAM_ERRORS, TimeoutError) as error:
                log.debug("%s: %s", node, error)
            was_stable = self._runtime.loop.time() - began > WELCOME_S_MAX
            wait_s = REDIAL_S_MIN if was_stable else min(2 * wait_s, REDIAL_S_MAX)
            await asyncio.sleep(REDIAL_S_MIN)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(random.uniform(0, wait_s)):
                    await self._sync_waiting.wait()

    async def _exchange(self, name: str, node: NodeId) -> None:
        keyspace, home = self._keyspace(name)
        address = next(each.client_address for each in home.nodes if each.id == node)
        async with grpc.aio.insecure_channel(address, options=OPTIONS) as channel:
            stream = sync_pb2_grpc.SyncStub(channel).Lead()
            await stream.write(pb.SyncMessage(hello=self._hello(home)))
            async with asyncio.timeout(WELCOME_S_MAX):
                first = await stream.read()
            if first is grpc.aio.EOF:
                raise NotConnected(f"{address} closed the stream")
            _raise_refusal(first)
            await self._change_home(name, _as_accepted)
            await SyncStream(self._runtime, home.peer(node), keyspace.name).run(
                _with_refusals(stream.read), stream.write
            )

    def _hello(self, home: HomeCluster) -> pb.SyncHello:
        return pb.SyncHello(
            cluster=home.cluster,
            timeline=home.timeline,
            keyspace=home.keyspace,
            name=home.name,
            prefix=home.prefix,
            session=home.session,
            before=home.before,
            stamp=self._runtime.node.clock.latest,
        )

    async def rejoin(self, name: str, new_name: NodeId) -> None:
        """Join the cluster again as a new leader. Raises InvalidRequest if that cannot help."""
        keyspace, home = self._keyspace(name)
        if keyspace.settings.conflicts == "lww":
            raise InvalidRequest(f"{home.name} cannot rejoin: {JOIN_FROM_EMPTY_FOLDER}")
        task = self._tasks[name]
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        self.refused.pop(name, None)
        await self._change_home(
            name, lambda home: msgspec.structs.replace(home, name=new_name, session=secrets.randbits(63) | 1, before=())
        )
        self._tasks[name] = self._runtime.loop.create_task(self._run_leader(name))

    async def sync(self, name: str) -> None:
        """Wait until the cluster has all local writes and this database has all writes that the cluster had at the
        call.

        For each partition, at least one of its nodes must be connected, and all connected ones must be in sync. Raises
        KvError if the cluster refuses this leader. Waits forever if the cluster cannot be reached.
        """
        if self._is_offline:
            raise NotConnected("the database is set offline; local writes are kept and sent later")
        if name not in self._tasks:
            raise InvalidRequest(f"{name!r} has not joined a cluster: there is nothing to synchronize with")
        keyspace, _ = self._keyspace(name)
        hosts = [self._runtime.node.groups.multileader_partition(partition.group) for partition in keyspace.partitions]
        barriers = [SyncBarrier(host.replica) for host in hosts if host is not None]
        self._sync_waiting.set()
        try:
            await self._wait_in_sync(name, barriers)
        finally:
            self._sync_waiting.clear()

    async def _wait_in_sync(self, name: str, barriers: "list[SyncBarrier]") -> None:
        queried: set[NodeId] = set()
        while True:
            if name in self.refused:
                raise self.refused[name]
            up = {peer for barrier in barriers for peer in barrier.replica.sources}
            if up - queried:
                self._runtime.submit(
                    *(OfflineLeaderConnected(peer) for peer in up - queried)
                )  # requests its current version vector
                queried |= up
            elif all(barrier.is_in_sync() for barrier in barriers):
                return
            await asyncio.sleep(SYNC_POLL_S)

    async def go_offline(self) -> None:
        """End all streams, and do not dial until `go_online`."""
        self._is_offline = True
        tasks, self._tasks = list(self._tasks.values()), {}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def go_online(self) -> None:
        """Resume dialling."""
        self._is_offline = False
        self._update_tasks()

    async def close(self) -> None:
        """End all streams permanently."""
        self._runtime.unwatch_ring(self._update_tasks)
        await self.go_offline()


class SyncBarrier:
    """Detects when one partition and its replicas in the home cluster have each other's writes, as of the call of
    `sync`.
    """

    def __init__(self, replica: MultileaderReplica) -> None:
        self.replica = replica
        self._local_vector = {replica.actor: replica.counter}
        self._peer_vectors: dict[NodeId, Context] = {}

    def is_in_sync(self) -> bool:
        """Return whether at least one replica is connected, all connected ones have the local writes, and theirs are
        here.
        """
        links = [self.replica.links[peer] for peer in self.replica.sources]
        for link in links:
            if link.has_sent_vector:
                self._peer_vectors.setdefault(link.peer, link.vector)
        return bool(links) and all(
            link.peer in self._peer_vectors
            and descends(link.vector, self._local_vector)
            and descends(self.replica.vector, self._peer_vectors[link.peer])
            for link in links
        )


def _as_accepted(home: HomeCluster) -> HomeCluster:
    """Record that the cluster has accepted the session: only this one has to be named next time."""
    return home if home.session in home.before else msgspec.structs.replace(home, before=(home.session,))


def _raise_refusal(message: pb.SyncMessage) -> None:
    """Raise the error that ends the stream, if the message contains one."""
    if message.HasField("refused"):
        raise decode_failure(message.refused).error()


def _with_refusals(read: Callable[[], Any]) -> Callable[[], Any]:
    """Wrap `read` so that every message is checked."""

    async def read_checked() -> Any:
        message = await read()
        if message is not grpc.aio.EOF:
            _raise_refusal(message)
        return message

    return read_checked
