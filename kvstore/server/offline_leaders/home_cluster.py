"""Connects an offline leader, an embedded database that synchronizes a multi-leader keyspace, to its home cluster.

`_run_leader` is the task for one keyspace, and `sync_service.py` is the cluster's side. The database offers a new
session, a random number, each time it is opened. By that the cluster detects copies of its folder
(`partitioning/nodes.py`).

The database keeps dialling every node that holds replicas, and local writes never wait for a connection: they are sent
when there is one. A cluster that refuses the database permanently is not dialled again until the database is reopened.

Each node sends the table of replicas with its welcome, and when the table changes. While no replica can be reached, the
database requests the table from the other nodes that it knows, and from the addresses with which it was opened.
"""

import asyncio
import contextlib
import logging
import random
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kvstore.clocks.encoding import encode_context
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core import format_levels
from kvstore.core.errors import (
    ClockTooFarAhead,
    ConfigError,
    Corruption,
    InvalidRequest,
    KvError,
    NotConnected,
    PermissionDenied,
    TlsError,
    Unauthenticated,
    WrongCluster,
    WrongTimeline,
)
from kvstore.core.ids import Millis, NodeId
from kvstore.node.node import Node
from kvstore.node.step.effects import HomeTimeReceived, OfflineLeaderConnected, PeerRefused
from kvstore.node.step.requests import ChangeHomeRequest
from kvstore.partitioning.nodes import JOIN_FROM_EMPTY_FOLDER, HomeCluster
from kvstore.server.metadata_changes import commit_change
from kvstore.server.offline_leaders.sync_barrier import SyncBarrier
from kvstore.server.offline_leaders.sync_progress import (
    DIVERGED_AFTER_S,
    SYNC_POLL_S,
    SyncProgress,
    diverged,
    too_early,
)
from kvstore.server.offline_leaders.sync_status import Obstacles
from kvstore.server.offline_leaders.sync_streams import OPTIONS, SyncStream
from kvstore.server.peers.joining import error_of
from kvstore.tls.certificates import Certificates, TlsFiles
from kvstore.transport.call_status import CallFailed
from kvstore.transport.channels import find_tls_error, open_channel
from kvstore.transport.credentials import Authorization, CallMetadata, ClientCredentials
from kvstore.v1 import sync_pb2 as pb
from kvstore.v1 import sync_pb2_grpc
from kvstore.wire.client_messages import decode_failure
from kvstore.wire.multileader_messages import decode_table

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server.sync")

REDIAL_S_MIN = 0.2
REDIAL_S_MAX = 30.0
WELCOME_S_MAX = 10.0
CHANGE_MS_MAX = 10_000
LOOK_UP_AFTER_S = 1.0
"""Seconds that the known replicas get before the table is requested from other nodes."""
CLOCK_TOLERANCE_MS = 1_000
"""The own clock counts as right if it differs from the cluster's by at most this and the duration of the handshake."""
OF_ANY_CLUSTER: Final = (WrongCluster, WrongTimeline, Unauthenticated, PermissionDenied)
"""Refusals of a hello that may come from another cluster, which has taken the address of a node."""
_OLDER_CLUSTER = (
    f"the keyspace is below format level {format_levels.SERVED_LEVEL} in its cluster; the writes of this folder are "
    "kept. Upgrade the cluster, upgrade its older offline leaders or remove them with `kvstore cluster forget`, run "
    "`kvstore cluster level release`, and open the folder again"
)
REFUSALS: Final = (InvalidRequest, Unauthenticated, PermissionDenied)
"""Errors after which the cluster is not dialled again."""
STREAM_ERRORS: Final = (CallFailed, asyncio.InvalidStateError)
"""Errors that gRPC raises for a stream that has ended; the second if it is written to before the end was reported."""


class HomeClusterClient(SyncProgress):
    """The connections of one embedded node to its home clusters."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        super().__init__()
        self._runtime = runtime
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self.addresses: dict[str, tuple[str, ...]] = {}
        """By keyspace, the addresses of the cluster with which the database was opened."""
        self._authorizations: dict[str, Authorization] = {}
        """By keyspace, the credentials with which the database was opened. They are never stored."""
        self._table_changed: dict[str, asyncio.Event] = {}
        self._change_lock = asyncio.Lock()
        self._sync_waiting = asyncio.Event()
        """Set while `sync` waits: the cluster is dialled more often."""
        runtime.watch_ring(self._update_tasks)
        self._update_tasks()

    @property
    def _node(self) -> Node:
        return self._runtime.node

    def _update_tasks(self) -> None:
        """Keep a task for each keyspace that has a home cluster, and let each task check its table of replicas."""
        if not self._tasks and not self._runtime.node.readiness.is_serving:
            return  # until the node has applied its log, the ring may have an outdated session

        ring = self._runtime.node.ring
        joined: set[str] = set()
        if ring is not None and not self._is_offline:
            joined = {each.name for each in ring.keyspaces.with_own_replicas if each.home is not None}

        for name in joined - self._tasks.keys():
            self._start(name)
        for name in self._tasks.keys() - joined:
            self._tasks.pop(name).cancel()
        for changed in self._table_changed.values():
            changed.set()

    def _start(self, name: str) -> None:
        self._obstacles[name] = Obstacles(name)
        self._tasks[name] = self._runtime.loop.create_task(self._run_leader(name))

    async def _run_leader(self, name: str) -> None:
        """Begin a session and keep a stream to every node with a replica, until the cluster refuses this leader."""
        try:
            await self._begin_session(name)
            changed = self._table_changed[name] = asyncio.Event()
            dialling: dict[NodeId, asyncio.Task[None]] = {}

            async with asyncio.TaskGroup() as group:
                group.create_task(self._keep_trying(partial(self._request_table, name), first_wait_s=LOOK_UP_AFTER_S))
                group.create_task(self._watch_for_divergence(name))

                # Each change of the table of replicas ends the streams to former nodes, and begins those to new ones.
                while True:
                    _, home = self._keyspace(name)
                    for node in dialling.keys() - home.replica_nodes:
                        dialling.pop(node).cancel()
                    for node in sorted(home.replica_nodes):
                        self._runtime.sync_streams.announce(home.peer(node))
                        if node not in dialling:
                            dialling[node] = group.create_task(self._keep_trying(partial(self._exchange, name, node)))
                    await changed.wait()
                    changed.clear()
        except* REFUSALS as errors:
            error = errors.exceptions[0]
            assert isinstance(error, KvError), "a task group keeps what its tasks raised"
            self._obstacles[name].refusal = error
            log.warning("%s is no longer synchronized: %s", name, error)
            self._report_refusal(name, error)

    def _report_refusal(self, name: str, error: KvError) -> None:
        _, home = self._keyspace(name)
        why = f"{name} is no longer synchronized: {error}"
        self._runtime.submit(PeerRefused(home.peer(home.replicas[0][0]), why, name))

    async def _watch_for_divergence(self, name: str) -> None:
        """Record whether the cluster lacks writes that cannot be sent from here."""
        obstacles = self._obstacles[name]
        while True:
            barriers = [SyncBarrier(each.replica) for each in self._partitions(name)]
            await asyncio.sleep(DIVERGED_AFTER_S)
            with contextlib.suppress(Corruption):  # the replica reports its damaged log
                lost = sum(barrier.count_unsendable_writes() for barrier in barriers)
                obstacles.divergence = diverged(self._keyspace(name)[1], lost) if lost else None

    async def _begin_session(self, name: str) -> HomeCluster:
        """Begin a new session, unless the cluster never accepted this one and the folder is certainly no copy."""
        place = self._runtime.directory.place
        timestamps = [each.replica.state.clock.latest for each in self._partitions(name)]
        timestamps.append(timestamp_at(max(self._runtime.wall(), self._keyspace(name)[1].admitted_ms)))

        def with_session(home: HomeCluster) -> HomeCluster:
            if home.place != place:  # the folder may be a copy
                home = msgspec.structs.replace(
                    home, place=place, maybe_copied_at=home.maybe_copied_at or max(timestamps)
                )
            elif home.session not in home.before:
                return home
            # `before` lists the sessions that the cluster may have accepted.
            before = home.before if home.session in home.before or not home.before else (*home.before, home.session)
            return msgspec.structs.replace(home, session=secrets.randbits(63) | 1, before=before)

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

    async def _keep_trying(self, connect: Callable[[], Awaitable[None]], first_wait_s: float = 0) -> None:
        """Connect again whenever a connection ends. Raises InvalidRequest if the cluster refuses this leader."""
        wait_s = REDIAL_S_MIN
        await asyncio.sleep(first_wait_s)
        while True:
            began = self._runtime.loop.time()
            try:
                await connect()
            except REFUSALS:
                raise
            except (KvError, *STREAM_ERRORS, TimeoutError) as error:
                log.debug("no connection to the cluster: %s", error)
            was_stable = self._runtime.loop.time() - began > WELCOME_S_MAX
            wait_s = REDIAL_S_MIN if was_stable else min(2 * wait_s, REDIAL_S_MAX)
            await asyncio.sleep(REDIAL_S_MIN)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(random.uniform(0, wait_s)):
                    await self._sync_waiting.wait()

    async def _exchange(self, name: str, node: NodeId) -> None:
        """Exchange messages with a node until the stream ends. A dead node has no address."""
        _, home = self._keyspace(name)
        for address in [each.client_address for each in home.nodes if each.id == node]:
            async with self._connect(name, address, node) as stream:
                exchange = SyncStream(self._runtime, home.peer(node), name)
                try:
                    await exchange.run(partial(self._read, name, stream), stream.write)
                except ClockTooFarAhead as error:  # a node asks for a pause of change sets, but refuses early records
                    self._on_failed(name, address, too_early(error.facts["ahead_ms"] / 1000))

    async def _request_table(self, name: str) -> None:
        """If no replica is connected, try the other known addresses until one answers with its table."""
        _, home = self._keyspace(name)
        dialled = home.replica_addresses
        for address in (*self.addresses.get(name, ()), *(each.client_address for each in home.nodes)):
            if any(home.peer(node) in self._runtime.sync_streams for node in home.replica_nodes):
                return
            if address not in dialled:
                dialled.add(address)
                with contextlib.suppress(NotConnected, ConfigError):
                    async with self._connect(name, address):
                        return

    @contextlib.asynccontextmanager
    async def _connect(self, name: str, address: str, node: str = "") -> AsyncIterator[Any]:
        """Open a stream to that node, or to any, and store what the welcome contains.

        Raises NotConnected, ConfigError, or the refusal of the cluster.
        """
        certificates = self._certificates_of(name, address)
        metadata = self._metadata_of(name)
        async with open_channel(address, certificates, OPTIONS) as channel:
            stream = sync_pb2_grpc.SyncStub(channel).Lead(metadata=metadata)
            began = self._runtime.now().monotonic
            try:
                welcome = await self._greet(name, stream, address, certificates)
                if node and welcome.node not in ("", node):
                    raise NotConnected(f"{welcome.node} answers in place of {node}")
            except KvError as error:
                if isinstance(error, REFUSALS) and not isinstance(error, OF_ANY_CLUSTER):
                    raise
                self._on_failed(name, address, error)
                raise NotConnected(f"{address}: {error}") from error

            self._obstacles[name].by_address.pop(address, None)
            if welcome.wall_ms:
                # The cluster has read its clock at some time during the greeting, so the offset is that uncertain.
                now = self._runtime.now().monotonic
                offset_ms = welcome.wall_ms - now
                tolerance_ms = CLOCK_TOLERANCE_MS + now - began
                self._runtime.submit(HomeTimeReceived(name, offset_ms, tolerance_ms))
            await self._wait_for_other_replicas(name, address)
            await self._change_home(name, partial(_as_accepted, wall=Millis(welcome.wall_ms)))
            yield stream

    async def _wait_for_other_replicas(self, name: str, address: str) -> None:
        """After a welcome for a folder that may be a copy, wait until all other replicas have sent one, or have failed.

        Only the nodes that the original has reached know that the copy lacks deletes, and refuse it. Any other node
        would pass its writes on to them. A failure counts only from now on, because the device may have been offline.
        """
        obstacles = self._obstacles[name]
        obstacles.welcomed.add(address)
        outdated = list(obstacles.by_address.values())
        while self._may_lack_deletes(name):
            failed = {each for each, error in obstacles.by_address.items() if error not in outdated}
            if self._keyspace(name)[1].replica_addresses <= obstacles.welcomed | failed:
                return
            await asyncio.sleep(SYNC_POLL_S)

    def _may_lack_deletes(self, name: str) -> bool:
        """Return whether the folder may be an older copy, whose writes could undo deletes."""
        keyspace, home = self._keyspace(name)
        return bool(home.maybe_copied_at) and keyspace.settings.conflicts == "lww"

    async def _greet(self, name: str, stream: Any, address: str, certificates: Certificates | None) -> Any:
        """Send the hello and return the welcome. Raises KvError."""
        try:
            with contextlib.suppress(*STREAM_ERRORS):  # reading reports the reason
                await stream.write(pb.SyncMessage(hello=self._hello(name)))
            async with asyncio.timeout(WELCOME_S_MAX):
                first = await self._read(name, stream)
        except CallFailed as error:
            cause = await find_tls_error(error, address, certificates) or error_of(error)
            raise (cause if isinstance(cause, Unauthenticated | TlsError) else NotConnected(str(cause))) from None
        except TimeoutError:
            raise NotConnected(f"no answer within {WELCOME_S_MAX:g} s") from None
        if first is None:
            raise NotConnected("the stream was closed")
        return first

    def _on_failed(self, name: str, address: str, error: KvError) -> None:
        """Record why a connection has failed. Raise the error if the cluster refuses the login.

        An address at which another cluster answers is dialled again, even if all do: the device may be in another
        network for a while.
        """
        obstacles = self._obstacles[name]
        obstacles.on_failed(address, error)
        common = obstacles.common_error(self._keyspace(name)[1].replica_addresses)
        if isinstance(common, Unauthenticated | PermissionDenied):
            raise common
        if isinstance(common, WrongCluster | WrongTimeline):
            self._report_refusal(name, common)

    def _metadata_of(self, name: str) -> CallMetadata:
        """Return the credentials for a connection; by default those of the environment. Raises Unauthenticated."""
        try:
            return (self._authorizations.get(name) or ClientCredentials.from_environment()).metadata()
        except ConfigError as error:
            raise Unauthenticated(str(error)) from None

    async def log_in(self, name: str, authorization: Authorization) -> None:
        """Use these credentials. Attempts that have begun without them are cancelled."""
        self._authorizations[name] = authorization
        if name in self._tasks and authorization.metadata():
            await self._restart(name)

    async def _restart(self, name: str) -> None:
        task = self._tasks[name]
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        if self._tasks.get(name) is task:
            self._start(name)

    def _certificates_of(self, name: str, address: str) -> Certificates | None:
        """Read the files for a connection, if it uses TLS. Raises ConfigError."""
        paths = self._keyspace(name)[1].tls
        try:
            return None if paths is None else TlsFiles(*paths).load()
        except ConfigError as error:
            self._on_failed(name, address, error)
            raise

    async def use_tls(self, name: str, paths: tuple[str, str, str] | None) -> None:
        """Store other files, and connect again with them. With None the connections are plain."""
        if paths != self._keyspace(name)[1].tls:
            await self._change_home(name, lambda home: msgspec.structs.replace(home, tls=paths))
            if name in self._tasks:
                await self._restart(name)

    async def _read(self, name: str, stream: Any) -> Any:
        """Return the next message, after storing its table. Raises the error that ends the stream, if it has one."""
        message = await stream.read()
        if message is None:
            return message
        if message.HasField("refused"):
            raise decode_failure(message.refused).error()
        if message.HasField("table"):
            table = decode_table(self._keyspace(name)[0], message.table)
            if table.level < format_levels.SERVED_LEVEL:
                raise InvalidRequest(_OLDER_CLUSTER)
            await self._change_home(name, lambda home: home.with_table(table))
        return message

    def _hello(self, name: str) -> pb.SyncHello:
        keyspace, home = self._keyspace(name)
        partitions = self._partitions(name)
        hello = pb.SyncHello(
            cluster=home.cluster,
            timeline=home.timeline,
            keyspace=home.keyspace,
            keyspace_id=home.keyspace_id,
            hash_tags=keyspace.settings.hash_tags,
            name=home.name,
            prefix=home.prefix,
            session=home.session,
            before=home.before,
            can_pause=True,
            level=format_levels.NEWEST_LEVEL,
            waiting_writes=sum(each.count_waiting_writes() for each in partitions),
        )

        # If this folder may be a copy, the cluster checks by version vectors that it lacks no confirmed deletes.
        if self._may_lack_deletes(name):
            hello.maybe_copied_at = home.maybe_copied_at
            hello.vectors.extend(encode_context(each.replica.state.vector) for each in partitions)
        return hello

    async def rejoin(self, name: str, new_name: NodeId) -> None:
        """Join the cluster again as a new leader. Raises InvalidRequest if that cannot help."""
        keyspace, home = self._keyspace(name)
        if keyspace.settings.conflicts == "lww" and home.before:  # otherwise it has never exchanged a write
            raise InvalidRequest(f"{home.name} cannot rejoin: {JOIN_FROM_EMPTY_FOLDER}")
        task = self._tasks[name]
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await self._change_home(
            name, lambda home: msgspec.structs.replace(home, name=new_name, session=secrets.randbits(63) | 1, before=())
        )
        self._start(name)

    async def wait_for_admission(self, name: str) -> None:
        """In a last-writer-wins keyspace, wait until the cluster has accepted this leader once.

        The cluster keeps no tombstones for an unknown leader, whose writes would undo later deletes. Raises
        NotConnected, or the cluster's refusal.

        A folder that has writes already does not wait: release 0.1 did not, and its folders must open offline.
        """
        keyspace, _ = self._keyspace(name)
        has_writes = any(any(each.replica.state.vector.values()) for each in self._partitions(name))
        if keyspace.settings.conflicts != "lww" or has_writes:
            return
        ends_at = self._runtime.loop.time() + WELCOME_S_MAX
        while not (home := self._keyspace(name)[1]).before:
            if name in self._tasks and (error := self._lasting_error(name)) is not None:
                raise error
            if self._runtime.loop.time() >= ends_at:
                raise NotConnected(f"the cluster has not admitted {home.name} yet: open it again with `join=`")
            await asyncio.sleep(SYNC_POLL_S)

    def _early_s(self, name: str) -> float:
        _, home = self._keyspace(name)
        return self._runtime.sync_streams.early_s(map(home.peer, home.replica_nodes))

    def _is_dialling(self, name: str) -> bool:
        return name in self._tasks

    def _ask_for_vectors(self, peers: Collection[NodeId]) -> None:
        self._runtime.submit(*map(OfflineLeaderConnected, peers))

    async def sync(self, name: str, timeout_s: float) -> None:
        """Meanwhile the cluster is dialled more often."""
        self._check_can_sync(name)
        if isinstance(self._obstacles[name].refusal, Unauthenticated | PermissionDenied):  # the user may have changed
            await self._restart(name)
        self._sync_waiting.set()
        try:
            await super().sync(name, timeout_s)
        finally:
            self._sync_waiting.clear()

    async def go_offline(self) -> None:
        """End all streams, and do not dial until `go_online`."""
        self._is_offline = True
        tasks = list(self._tasks.values())
        self._tasks = {}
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


def _as_accepted(home: HomeCluster, wall: Millis) -> HomeCluster:
    """Record that the cluster has accepted the session: only this one has to be named next time."""
    if home.session in home.before:
        return home
    return msgspec.structs.replace(home, before=(home.session,), maybe_copied_at=0, admitted_ms=wall)
