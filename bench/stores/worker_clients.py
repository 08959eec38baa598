"""The ordinary synchronous Python client of each store, as a worker process of an application uses it."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

lazy import grpc
lazy from redis import Redis

from bench.stores import etcd_messages
from kvstore.benchmark.worker import StoreClient
from kvstore.core.ranges import range_after
from kvstore.v1 import kv_pb2 as pb
lazy from bench.stores.kvstore_load import KEYSPACE
lazy from bench.stores.valkey_load import FEW_CONNECTIONS
lazy from kvstore.client import Client
lazy from kvstore.v1.kv_pb2_grpc import KvStub

CALL_TIMEOUT_S: Final = 30.0


class EtcdClient:
    """Sends unary calls on a channel of grpcio."""

    def __init__(self, channel: Any) -> None:
        self._put = channel.unary_unary(etcd_messages.PUT_PATH)
        self._range = channel.unary_unary(etcd_messages.RANGE_PATH)
        self._txn = channel.unary_unary(etcd_messages.TXN_PATH)
        self._delete_range = channel.unary_unary(etcd_messages.DELETE_RANGE_PATH)

    def get(self, key: bytes) -> bytes | None:
        return etcd_messages.value_in_range_response(self._range(etcd_messages.range_request(key)))

    def put(self, key: bytes, value: bytes) -> None:
        self._put(etcd_messages.put_request(key, value))

    def put_many(self, items: Mapping[bytes, bytes]) -> None:
        self._txn(etcd_messages.txn_of_puts(items))

    def put_if_unchanged(self, key: bytes, value: bytes) -> bool:
        """Read a key, and write it unless it has changed since."""
        revision = etcd_messages.mod_revision_in_range_response(self._range(etcd_messages.range_request(key)))
        return etcd_messages.has_succeeded(self._txn(etcd_messages.txn_if_unchanged(key, revision, value)))

    def delete_range(self, prefix: bytes) -> None:
        self._delete_range(etcd_messages.delete_range_request(prefix, range_after(prefix)))

    def scan(self, *, start: bytes, limit: int) -> Sequence[object]:
        return etcd_messages.records_in_range_response(self._range(etcd_messages.scan_request(start, limit)))


class GrpcClient:
    """Calls kvstore through generated stubs, as a program in another language does."""

    def __init__(self, stub: Any, keyspace: str) -> None:
        self._stub = stub
        self._keyspace = keyspace

    def get(self, key: bytes) -> bytes | None:
        record = self._stub.Get(pb.GetRequest(keyspace=self._keyspace, key=key)).record
        return record.value if record.exists else None

    def put(self, key: bytes, value: bytes) -> None:
        self._stub.Put(pb.PutRequest(keyspace=self._keyspace, key=key, value=value))

    def put_many(self, items: Mapping[bytes, bytes]) -> None:
        pairs = [pb.Pair(key=key, value=value) for key, value in items.items()]
        reply = self._stub.PutMany(pb.PutManyRequest(keyspace=self._keyspace, pairs=pairs))
        if reply.failures:
            raise RuntimeError(reply.failures[0].message)

    def scan(self, *, start: bytes, limit: int) -> Sequence[object]:
        replies = self._stub.Scan(pb.ScanRequest(keyspace=self._keyspace, start=start, limit=limit))
        return [record for reply in replies for record in reply.records]


class ValkeyClient:
    """Uses redis-py. SET travels in one packet with WAITAOF, which waits for two disks."""

    def __init__(self, primary: Any, *, sends_wait: bool) -> None:
        self._primary = primary
        self._sends_wait = sends_wait
        self.get = primary.get

    def put(self, key: bytes, value: bytes) -> None:
        self.put_many({key: value})

    def put_many(self, items: Mapping[bytes, bytes]) -> None:
        commands = self._primary.pipeline(transaction=False)
        for key, value in items.items():
            commands.set(key, value)
        if self._sends_wait:
            commands.wait(1, 0)
        commands.waitaof(1, 1, 0)
        commands.execute()

    def scan(self, *, start: bytes, limit: int) -> Sequence[object]:
        raise TypeError("Valkey does not keep its keys in order")


def open_kvstore(
    endpoints: Sequence[str], _workers: int, transport: str = "auto"
) -> AbstractContextManager[StoreClient]:
    return Client(f"kv://{','.join(endpoints)}/{KEYSPACE}", timeout=CALL_TIMEOUT_S, transport=transport)


@contextmanager
def open_grpc(endpoints: Sequence[str], _workers: int) -> Iterator[StoreClient]:
    """Connect to the leader, as with etcd. The endpoints are those of n1, n2 and so on."""
    with Client(f"kv://{','.join(endpoints)}/{KEYSPACE}", timeout=CALL_TIMEOUT_S) as db:
        leader = str(db.where("key").leader)
    addresses = {f"n{number}": address for number, address in enumerate(endpoints, 1)}
    with grpc.insecure_channel(addresses[leader], [("grpc.enable_http_proxy", 0)]) as channel:
        yield GrpcClient(KvStub(channel), KEYSPACE)


@contextmanager
def open_etcd(endpoints: Sequence[str], _workers: int) -> Iterator[StoreClient]:
    with grpc.insecure_channel(endpoints[0], [("grpc.enable_http_proxy", 0)]) as leader:
        yield EtcdClient(leader)


@contextmanager
def open_valkey(endpoints: Sequence[str], workers: int) -> Iterator[StoreClient]:
    with Redis.from_url(f"redis://{endpoints[0]}", socket_timeout=CALL_TIMEOUT_S) as primary:
        yield ValkeyClient(primary, sends_wait=workers <= FEW_CONNECTIONS)


CLIENTS: Final[dict[str, Callable[[Sequence[str], int], AbstractContextManager[StoreClient]]]] = {
    "bench.stores.kvstore_load": open_kvstore,
    "bench.stores.etcd_load": open_etcd,
    "bench.stores.valkey_load": open_valkey,
}
"""By the load generator of the store."""
