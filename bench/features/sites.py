"""The clients that an operation can use. Each is connected when it is first needed, and closed with its site."""

import http.client
import io
import json
import tempfile
from base64 import b64encode
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import grpc
lazy import redis

from bench.harness.store import BenchError
from bench.stores.worker_clients import CALL_TIMEOUT_S, EtcdClient, GrpcClient
from kvstore.benchmark.worker import StoreClient
from kvstore.cli.entry_point import run_program
from kvstore.cli.terminal import Terminal
from kvstore.client import Client
from kvstore.v1.kv_pb2_grpc import KvStub

REDIS_KEYSPACE = "redis-0"
Command = Sequence[object]


class Ports(NamedTuple):
    """The addresses of a server."""

    client: str
    http: str
    redis: str


class Site:
    """Where one operation runs. This base class has no servers."""

    def __init__(self, scale: float, parent: Path | None = None) -> None:
        """`scale` multiplies the amount of stored data."""
        self.opened = ExitStack()
        self._scale = scale
        self._parent = parent

    def close(self) -> None:
        self.opened.close()

    def size(self, full_size: int) -> int:
        return max(1, round(full_size * self._scale))

    @cached_property
    def folder(self) -> Path:
        return Path(self.opened.enter_context(tempfile.TemporaryDirectory(prefix="bench-features-", dir=self._parent)))

    def _channel(self, address: str) -> Any:
        return self.opened.enter_context(grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]))

    def _http(self, address: str) -> HttpConnection:
        return self.opened.enter_context(closing(HttpConnection(address, timeout=CALL_TIMEOUT_S)))


class HttpConnection(http.client.HTTPConnection):
    def call(self, verb: str, path: str, body: bytes | None = None) -> bytes:
        self.request(verb, path, body)
        response = self.getresponse()
        answer = response.read()
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise BenchError(f"{verb} {path} was answered with {response.status}: {answer!r}")
        return answer


class RedisConnection:
    """A connection of redis-py. It sends a pipeline in one piece, so that the number of commits repeats."""

    def __init__(self, address: str, after_writes: Sequence[Command] = ()) -> None:
        host, _, port = address.rpartition(":")
        connect: Any = redis.Connection
        self._connection = connect(host=host, port=int(port), protocol=2, socket_timeout=CALL_TIMEOUT_S)
        self._after_writes = after_writes

    def close(self) -> None:
        self._connection.disconnect()

    def send(self, *commands: Command) -> list[Any]:
        self._connection.send_packed_command([b"".join(self._connection.pack_commands(commands))])
        return [self._connection.read_response() for _ in commands]

    def write(self, *commands: Command) -> None:
        """Return when two disks have the writes."""
        self.send(*commands, *self._after_writes)


class KvstoreSite(Site):
    """A cluster of kvstore. Its gateways are called at the leader, like the other stores."""

    def __init__(self, db: Client, ports: Mapping[str, Ports], scale: float, parent: Path | None = None) -> None:
        """`ports` has those of each node. A simulated cluster has none."""
        super().__init__(scale, parent)
        self.db = db
        self._ports = ports

    @property
    def url(self) -> str:
        return f"kv://{','.join(ports.client for ports in self._ports.values())}"

    def keyspace(self, name: str, **settings: Any) -> Any:
        self.db.create_keyspace(name, if_absent=True, **settings)
        return self.db.keyspace(name)

    @cached_property
    def grpc(self) -> StoreClient:
        return GrpcClient(KvStub(self._channel(self._leader_of("default").client)), "default")

    @cached_property
    def http(self) -> KvstoreHttp:
        return KvstoreHttp(self._http(self._leader_of("default").http))

    @cached_property
    def redis(self) -> RedisConnection:
        with closing(RedisConnection(self._leader_of("default").redis)) as first:
            first.write(("SET", "created", 1))  # the first write creates the keyspace
        return self.opened.enter_context(closing(RedisConnection(self._leader_of(REDIS_KEYSPACE).redis)))

    def command(self, *words: str, stdin: bytes = b"") -> bytes:
        """Run a command line in this process, so that the start of Python is left out. Return its output."""
        output, errors = io.BytesIO(), io.BytesIO()
        if run_program(["-c", self.url, *words], Terminal(io.BytesIO(stdin), output, errors), environment={}):
            raise BenchError(f"kvstore {' '.join(words)} failed: {errors.getvalue().decode()}")
        return output.getvalue()

    def _leader_of(self, keyspace: str) -> Ports:
        return self._ports[str(self.db.keyspace(keyspace).where("key").leader)]


class KvstoreHttp:
    def __init__(self, connection: HttpConnection) -> None:
        self._connection = connection

    def get(self, key: bytes) -> bytes:
        return self._connection.call("GET", f"/v1/keyspaces/default/keys/{key.decode()}")

    def put(self, key: bytes, value: bytes) -> None:
        self._connection.call("PUT", f"/v1/keyspaces/default/keys/{key.decode()}", value)


class EtcdSite(Site):
    def __init__(self, leader: str, scale: float) -> None:
        super().__init__(scale)
        self._leader = leader

    @cached_property
    def grpc(self) -> EtcdClient:
        return EtcdClient(self._channel(self._leader))

    @cached_property
    def http(self) -> EtcdHttp:
        return EtcdHttp(self._http(self._leader))


class EtcdHttp:
    def __init__(self, connection: HttpConnection) -> None:
        self._connection = connection

    def get(self, key: bytes) -> bytes:
        return self._post("/v3/kv/range", key=key)

    def put(self, key: bytes, value: bytes) -> None:
        self._post("/v3/kv/put", key=key, value=value)

    def _post(self, path: str, **fields: bytes) -> bytes:
        body = json.dumps({name: b64encode(value).decode() for name, value in fields.items()})
        return self._connection.call("POST", path, body.encode())


class ValkeySite(Site):
    def __init__(self, primary: str, scale: float) -> None:
        super().__init__(scale)
        self._primary = primary

    @cached_property
    def redis(self) -> RedisConnection:
        # Without WAIT, a lone WAITAOF takes up to a second.
        two_disks = [("WAIT", 1, 0), ("WAITAOF", 1, 1, 0)]
        return self.opened.enter_context(closing(RedisConnection(self._primary, two_disks)))
