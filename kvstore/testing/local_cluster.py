"""LocalCluster: a cluster of real processes on this machine, for the tests of applications.

Its clients have a gRPC transport that simulates partitions and distances between client and nodes.
"""

import asyncio
import time
from asyncio import TimerHandle, get_running_loop
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any
from weakref import WeakSet

from google.protobuf.message import Message

from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.config import KEYSPACE_DEFAULT
from kvstore.client.arguments.options import ReplicationMode
from kvstore.client.basics.deadlines import Duration, seconds_of
from kvstore.client.rpc.grpc_transport import WELCOME_TIMEOUT_S, GrpcTransport
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.rpc.transport import Listener, Transport
from kvstore.client.sync.client import Client
from kvstore.core.errors import KvError, NotConnected
from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults import Fault
from kvstore.faults.catalog import ClusterState
from kvstore.faults.conditions import Conditions
from kvstore.faults.distances import Distance
from kvstore.faults.units import SECOND
from kvstore.local import cluster, clusters, injected_faults
from kvstore.local.cluster_files import FAULTS
from kvstore.local.topology import Topology
from kvstore.testing.cluster import RUN_TIMEOUT_S, Cluster, Node, Side, Stuck, number_or_name
from kvstore.v1 import kv_pb2 as pb

_RETRY_INTERVAL_S = 0.02
"""Interval between retries of blocked messages."""
RUNNING_CLUSTERS: "WeakSet[LocalCluster]" = WeakSet()
"""The fixtures let any client reach these."""


class LocalCluster(Cluster):
    """Real nodes on 127.0.0.1, with real data in a temporary folder. They stop after the `with` block, or when this
    process exits.

        with LocalCluster(nodes=3, mode="leaderless") as cluster:
            db = cluster.client()
            cluster.kill("n3")
            db.put("cart", b"milk")

    It has the methods of a `SimCluster`, so the same test can use either. It starts in about two seconds. `mode` and
    the other arguments of `create_keyspace` apply to the default keyspace. `settings` are tables of the nodes'
    configuration, such as `{"raft": {"heartbeat_ms": 50}}`. Other programs connect to its `url`.
    With `auth.root_password_file` among them the cluster is locked, and clients log in as `root` by default.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        mode: ReplicationMode = "leader",
        settings: Mapping[str, Mapping[str, Any]] | None = None,
        **keyspace: Any,
    ) -> None:
        self.processes = cluster.ProcessCluster.create(Topology.plain(nodes, "test", settings))
        """The cluster of processes, with its logs, data and addresses."""
        self._root_password_file = (settings or {}).get("auth", {}).get("root_password_file")
        self._runner: asyncio.Runner | None = None
        self._clients: list[Client | AsyncClient] = []
        self._keyspace = ""
        """The keyspace of new clients, if it is not the default one."""
        self._sides: dict[str, int] = {}
        """The side of the partition on which each node is; empty without a partition."""
        RUNNING_CLUSTERS.add(self)
        try:
            self.run(self._configure_default_keyspace(mode, keyspace))
        except BaseException:
            self.down()
            raise

    def down(self) -> None:
        try:
            self._close_clients(0)
            if self._runner is not None:
                self._runner.close()
        finally:
            RUNNING_CLUSTERS.discard(self)
            self.processes.down()

    @contextmanager
    def _test_scope(self, keyspace: str) -> Iterator[None]:
        """Give the clients that the block creates this keyspace, and close them at its end."""
        first = len(self._clients)
        self._keyspace = keyspace
        try:
            yield
        finally:
            self._keyspace = ""
            self._close_clients(first)

    def _close_clients(self, first: int) -> None:
        while len(self._clients) > first:
            client = self._clients.pop()
            if isinstance(client, Client):
                client.close()
            elif not client._runtime._running:
                self.run(client.close())
            elif not (client._runtime.loop.is_closed() or client._runtime.loop.is_running()):
                client._runtime.loop.run_until_complete(client.close())

    # ── clients and time ─────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def url(self) -> str:
        """The address for `kvstore.Client` and other programs."""
        return self.processes.url

    @property
    def redis_url(self) -> str:
        """The address of the first node for Redis clients."""
        return self.processes.record.redis_url

    def client(self, *, near: Node | None = None, zone: str | None = "", **options: Any) -> Client:
        client = Client(self._url_at(near, zone), **self._transport_option(near), **self._with_login(options))
        self._clients.append(client)
        return client

    def async_client(self, *, near: Node | None = None, zone: str | None = "", **options: Any) -> AsyncClient:
        client = _SelfClosingClient(
            self._url_at(near, zone), **self._transport_option(near), **self._with_login(options)
        )
        self._clients.append(client)
        return client

    def _with_login(self, options: dict[str, Any]) -> dict[str, Any]:
        if not self._root_password_file or options.keys() & {"user", "password", "password_file", "token"}:
            return options
        return {"user": "root", "password_file": self._root_password_file, **options}

    def _url_at(self, near: Node | None, zone: str | None) -> str:
        if zone == "" and near is not None:
            zone = self.zone_of(near)
        url = f"{self.url}/{self._keyspace}"
        return f"{url}?zone={zone}" if zone else url

    def _transport_option(self, near: Node | None) -> dict[str, Any]:
        """Return the client option that sets its transport."""
        if near is None:
            return {}
        home = self.name_of(near)
        self._load_layout()

        def is_cut(address: str) -> bool:
            return self._sides.get(home) != self._sides.get(self._names.get(address, home))

        def round_trip_s(address: str) -> float:
            return 2 * self._distances.one_way_us(home, self._names.get(address, home)) / SECOND

        return {"link": partial(_PartitionedTransport, is_cut, round_trip_s)}

    def run[T](self, work: Coroutine[Any, Any, T], *, patience: Duration = RUN_TIMEOUT_S) -> T:
        patience_s = seconds_of(patience, "patience")

        async def within() -> T:
            task = asyncio.ensure_future(work)
            done, _ = await asyncio.wait([task], timeout=patience_s)
            if not done:
                task.cancel()
                await asyncio.wait([task])
                raise Stuck(f"still waiting after {patience_s:g} s")
            return task.result()

        if self._runner is None:
            self._runner = asyncio.Runner()
        return self._runner.run(within())

    def sleep(self, seconds: Duration) -> None:
        time.sleep(seconds_of(seconds, "a time to sleep"))

    @property
    def now(self) -> float:
        return time.monotonic()

    # ── state ────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def nodes(self) -> list[str]:
        return self.processes.nodes

    def name_of(self, n: Node) -> str:
        return self.processes.node(number_or_name(n)).id

    def zone_of(self, n: Node) -> str:
        return self.processes.node(number_or_name(n)).zone

    def state(self, n: Node) -> str:
        return self.processes.state(number_or_name(n))

    def wait_ready(self, nodes: Iterable[Node] | None = None) -> None:
        self.processes.wait_ready(None if nodes is None else [*map(number_or_name, nodes)])

    # ── faults ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _observe(self) -> ClusterState:
        members = clusters.status(self.processes).members
        names = [NodeId(node.id) for node in members]
        leaders = {
            ReplicaSetId(replica["group"]): NodeId(node.id)
            for node in members
            for replica in (node.document or {}).get("groups", ())
            if replica["keyspace"] == KEYSPACE_DEFAULT and replica["role"] == "leader"
        }
        faults = injected_faults.load(self.processes.folder / FAULTS, names)
        return ClusterState(names, leaders, Random(), Conditions(faults.weather, faults.nodes[names[0]].clients))

    def _inject(self, fault: Fault) -> None:
        self.processes.inject(fault)

    def _add_distance(self, distance: Distance) -> None:
        self.processes.add_distance(distance)
        self._load_layout()

    def _load_layout(self) -> None:
        """Read the addresses and distances of the nodes, which the transports of clients need for each message."""
        self._names = {node.client: node.id for node in self.processes.record.nodes}
        self._distances = injected_faults.load(self.processes.folder / FAULTS, ()).distances

    def partition(self, *sides: Side) -> None:
        parts = self._names_by_side(sides)
        self.processes.partition(*parts)
        self._sides = {name: number for number, part in enumerate(parts, 1) for name in part}

    def heal(self) -> None:
        self.processes.heal()
        self._sides = {}

    def _set_repair_paused(self, is_paused: bool) -> None:
        self.processes.set_repair_paused(is_paused)

    def kill(self, *nodes: Node) -> None:
        self.processes.kill(*map(number_or_name, nodes))

    def stop(self, n: Node) -> None:
        self.processes.stop(number_or_name(n))

    def start(self, n: Node, *, wait: bool = True) -> None:
        self.processes.start(number_or_name(n), wait=wait)

    def add_node(self, *, zone: str | None = None, wait: bool = True) -> str:
        name = self.processes.add_node(zone=zone, wait=wait)
        self._load_layout()
        return name

    def pause(self, n: Node) -> None:
        self.processes.pause(number_or_name(n))

    def resume(self, n: Node) -> None:
        self.processes.resume(number_or_name(n))

    def wipe(self, n: Node) -> None:
        self.processes.wipe(number_or_name(n))
        self._damaged -= {self.name_of(n)}

    def bootstrap(self) -> None:
        self.processes.bootstrap()


class _SelfClosingClient(AsyncClient):
    """Closes when its event loop ends, which under pytest-asyncio is before the end of the cluster."""

    def _create_runtime(self, endpoints: Sequence[str], link: Callable[[str], Transport]) -> ClientRuntime:
        return _SelfClosingRuntime(endpoints, link)


class _SelfClosingRuntime(ClientRuntime):
    def _start(self) -> None:
        super()._start()
        closing = asyncio.Event()
        self.tasks.add_release(closing.set)
        self._closer = self.loop.create_task(self._close_when_cancelled(closing))

    async def _close_when_cancelled(self, closing: asyncio.Event) -> None:
        try:
            await closing.wait()
        finally:
            await self.close()


class _PartitionedTransport(GrpcTransport):
    """Delays messages during a partition until it ends, as TCP does. `is_cut(address)` is called for each message.

    The replies of a distant node are delayed by the whole round trip.
    """

    def __init__(self, is_cut: Callable[[str], bool], round_trip_s: Callable[[str], float], address: str) -> None:
        super().__init__(address)
        self._is_cut = partial(is_cut, address)
        self._round_trip_s = partial(round_trip_s, address)
        self._travelling: deque[pb.SessionReply] = deque()
        self._client_listener: Listener | None = None
        self._blocked: deque[Callable[[], None]] = deque()
        self._is_sending = False
        self._timer: TimerHandle | None = None

    @property
    def writable(self) -> bool:
        return super().writable and not self._is_sending

    def open(self, hello: pb.SessionHello, listener: Listener) -> None:
        self._client_listener = listener
        if self._is_cut():
            self._timer = get_running_loop().call_later(WELCOME_TIMEOUT_S, self._on_welcome_timeout)
        else:
            super().open(hello, self)

    def _on_welcome(self, welcome: pb.SessionWelcome) -> None:
        """Offer no direct channel, which would bypass the partition."""

    def _on_welcome_timeout(self) -> None:
        self.on_lost(NotConnected(f"{self.address} did not respond within {WELCOME_TIMEOUT_S:g} s", timed_out=1))

    def send(self, request: pb.SessionRequest) -> None:
        self._is_sending = True
        self._run_when_connected(partial(self._send_now, request))

    def _send_now(self, request: pb.SessionRequest) -> None:
        self._is_sending = False
        if super().writable:
            super().send(request)
        if super().writable:  # it was written at once, but further requests may have waited behind it
            get_running_loop().call_soon(self.on_writable)

    def _run_when_connected(self, act: Callable[[], None]) -> None:
        """Run the action now, or after the partition ends and all earlier messages have passed."""
        self._blocked.append(act)
        if self._timer is None:
            self._run_blocked()

    def _run_blocked(self) -> None:
        self._timer = None
        while self._blocked and not self._is_cut():
            self._blocked.popleft()()
        if self._blocked:
            self._timer = get_running_loop().call_later(_RETRY_INTERVAL_S, self._run_blocked)

    async def close(self) -> None:
        self._client_listener = None
        self._blocked.clear()
        if self._timer is not None:
            self._timer.cancel()
        await super().close()

    async def call_admin(self, request: Message, timeout_s: float) -> Any:
        if self._is_cut():
            raise NotConnected(f"{self.address} cannot be reached: the network is cut")
        return await super().call_admin(request, timeout_s)

    # Callbacks of the gRPC transport (kvstore.client.rpc.transport.Listener).

    def on_reply(self, reply: pb.SessionReply) -> None:
        self._travelling.append(reply)
        if delay_s := self._round_trip_s():
            get_running_loop().call_later(delay_s, self._on_arrival)
        else:
            self._on_arrival()

    def _on_arrival(self) -> None:
        self._run_when_connected(partial(self._deliver_reply, self._travelling.popleft()))

    def _deliver_reply(self, reply: pb.SessionReply) -> None:
        if self._client_listener is not None:
            self._client_listener.on_reply(reply)

    def on_writable(self) -> None:
        if self._client_listener is not None and not self._is_sending:
            self._client_listener.on_writable()

    def on_lost(self, error: KvError) -> None:
        client_listener = self._client_listener
        self._client_listener = None
        if client_listener is not None:
            client_listener.on_lost(error)
