"""Client: a connection to a cluster, each call returning when it is done."""

from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Never, Self

from kvstore.client.api.client import AsyncClient, create_transport
from kvstore.client.arguments.config import ParsedUrl, TransportName, configured_target
from kvstore.client.arguments.options import AcksLevel, ConflictResolution, ConsistencyLevel, ReplicaCount
from kvstore.client.basics.deadlines import Duration
from kvstore.client.basics.method_hints import unknown_argument
from kvstore.client.rpc.transport import Transport
from kvstore.client.sync.base_client import BaseClient
from kvstore.client.sync.loop_thread import LoopThread, Runner, without_internals
from kvstore.core.errors import KvError
from kvstore.tls.certificates import FilePath


class Client(BaseClient):
    """A cluster of kvstore nodes: bytes in, bytes out.

        db = kvstore.Client("kv://127.0.0.1:7401,127.0.0.1:7402")
        version = db.put("user:1", b"Ada")
        print(db.get("user:1"))
        db.close()

    One endpoint is enough, the cluster names the others. Nothing is connected until the first call; `kvstore.connect`
    connects at once and finds the cluster by itself. Use it as a context manager, or call `close`. May be used from
    many threads at once; it runs an event loop on a thread of its own. In asyncio code use `AsyncClient`.

    Without a URL the cluster is found as `kvstore.connect` does it. Options may be given in the URL
    (`?consistency=leader&timeout=2s`) or here; see `with_options`. `transport` and `link` are as in `AsyncClient`.

    Codecs and resolvers may run on any thread, so make them thread-safe. Join daemon threads before the program exits,
    or their calls raise SystemExit.

    A node that owes an answer and sends nothing is avoided after about a second, or a tenth of that if any replica can
    serve the call. This holds for any timeout. While a watch waits, the client pings its nodes about once a second.

    Outside leader mode, a write tries another node after half its timeout, so raise the timeout on slow links. A slow
    name server can hold up `connect` for 30 seconds, unless you pass a timeout.

    `KVSTORE_GRPC=grpcio` makes the client use grpcio's channel, which saves up to a third of its CPU time in a backup.
    A program that forks then needs `GRPC_ENABLE_FORK_SUPPORT=0`, and its children cannot use grpcio. Do not set it in
    tests that freeze the date.
    """

    def __init__(
        self,
        url: str | ParsedUrl | None = None,
        *,
        keyspace: str | None = None,
        consistency: ConsistencyLevel | None = None,
        acks: AcksLevel | None = None,
        timeout: Duration | None = None,
        max_staleness: Duration | None = None,
        read: ReplicaCount | None = None,
        write: ReplicaCount | None = None,
        sloppy: bool | None = None,
        resolver: ConflictResolution | None = None,
        user: str = "",
        password: str = "",
        password_file: FilePath = "",
        token: str = "",
        tls_ca: FilePath | None = None,
        tls_cert: FilePath | None = None,
        tls_key: FilePath | None = None,
        transport: TransportName | str | None = None,
        link: Callable[[str], Transport] = create_transport,
    ) -> None:
        try:
            inner = AsyncClient(
                url,
                keyspace=keyspace,
                consistency=consistency,
                acks=acks,
                timeout=timeout,
                max_staleness=max_staleness,
                read=read,
                write=write,
                sloppy=sloppy,
                resolver=resolver,
                user=user,
                password=password,
                password_file=password_file,
                token=token,
                tls_ca=tls_ca,
                tls_cert=tls_cert,
                tls_key=tls_key,
                transport=transport,
                link=link,
            )
        except KvError as error:
            raise without_internals(error) from error.__cause__
        self._begin(inner, LoopThread(inner.close, inner._runtime))

    def _begin(self, inner: AsyncClient, thread: Runner) -> None:
        """A method, so that tests can hand in another client, and a loop without a thread."""
        super().__init__(inner, thread)

    def _run[T](self, work: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
        """Run a function of `backup/copies.py`, for `kvstore keyspace copy`."""
        return self._thread.run(work(self._inner._runtime, *arguments))

    def close(self) -> None:
        """Close all connections and stop the thread. Calls that still wait elsewhere raise ClientClosed.

        A client closes itself once neither it nor any of its views is in use. At the latest, it does so when the
        interpreter exits, after the `atexit` functions that were registered after `import kvstore`.
        """
        self._thread.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()


def connect(
    cluster: str | None = None,
    *,
    keyspace: str | None = None,
    consistency: ConsistencyLevel | None = None,
    acks: AcksLevel | None = None,
    timeout: Duration | None = None,
    max_staleness: Duration | None = None,
    read: ReplicaCount | None = None,
    write: ReplicaCount | None = None,
    sloppy: bool | None = None,
    resolver: ConflictResolution | None = None,
    user: str = "",
    password: str = "",
    password_file: FilePath = "",
    token: str = "",
    tls_ca: FilePath | None = None,
    tls_cert: FilePath | None = None,
    tls_key: FilePath | None = None,
    transport: TransportName | str | None = None,
    **unknown: Never,
) -> Client:
    """Connect now, to the cluster that is named or found, and fail fast if there is none.

        with kvstore.connect() as db:
            print(db.get("user:1"))

    `cluster` is a kv:// or kvs:// URL, or the name of a cluster running on this machine. Without it: KVSTORE_URL, then
    the profile in ~/.config/kvstore/config.toml, then the only cluster running on this machine, then
    kv://127.0.0.1:7401. The `tls_` arguments are PEM files for a kvs:// URL, and `transport="grpc"` keeps the client on
    the gRPC ports, as in `AsyncClient`.
    Raises NotConnected if no node can be reached, WrongCluster if another cluster has the addresses of the local one,
    ConfigError if the configuration makes no sense or names none of several running clusters, Unauthenticated if the
    cluster refuses the credentials (see `AsyncClient`).
    """
    if unknown:
        raise unknown_argument("connect", unknown)

    client = Client(
        configured_target(cluster),
        keyspace=keyspace,
        consistency=consistency,
        acks=acks,
        timeout=timeout,
        max_staleness=max_staleness,
        read=read,
        write=write,
        sloppy=sloppy,
        resolver=resolver,
        user=user,
        password=password,
        password_file=password_file,
        token=token,
        tls_ca=tls_ca,
        tls_cert=tls_cert,
        tls_key=tls_key,
        transport=transport,
    )
    try:
        return client.connect()
    except BaseException:
        client.close()
        raise
