"""The ordinary synchronous Python client of each store, as a worker process of an application uses it."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from bench.harness.workload import LoadPlan
from bench.stores import etcd_messages

CALL_TIMEOUT_S: Final = 30.0


class SyncClient(NamedTuple):
    """A durable put, and a get. Both raise if they fail."""

    put: Callable[[bytes, bytes], object]
    get: Callable[[bytes], bytes | None]


def kvstore_client(plan: LoadPlan) -> SyncClient:
    from bench.stores.kvstore_load import KEYSPACE
    from kvstore.client import Client

    db = Client(f"kv://{','.join(plan.endpoints)}/{KEYSPACE}", timeout=CALL_TIMEOUT_S)
    return SyncClient(db.put, db.get)


def etcd_client(plan: LoadPlan) -> SyncClient:
    """Send unary calls of grpcio to the leader."""
    import grpc

    channel = grpc.insecure_channel(plan.endpoints[0], [("grpc.enable_http_proxy", 0)])
    call_put: Any = channel.unary_unary(etcd_messages.PUT_PATH)
    call_range: Any = channel.unary_unary(etcd_messages.RANGE_PATH)
    return SyncClient(
        put=lambda key, value: call_put(etcd_messages.put_request(key, value)),
        get=lambda key: etcd_messages.value_in_range_response(call_range(etcd_messages.range_request(key))),
    )


def valkey_client(plan: LoadPlan) -> SyncClient:
    """Use redis-py. SET travels in one packet with WAITAOF, which waits for two disks."""
    from redis import Redis

    from bench.stores.valkey_load import FEW_CONNECTIONS

    primary = Redis.from_url(f"redis://{plan.endpoints[0]}", socket_timeout=CALL_TIMEOUT_S)

    def put(key: bytes, value: bytes) -> None:
        commands = primary.pipeline(transaction=False)
        commands.set(key, value)
        if plan.outstanding <= FEW_CONNECTIONS:
            commands.wait(1, 0)
        commands.waitaof(1, 1, 0)
        commands.execute()

    def get(key: bytes) -> bytes | None:
        value = primary.get(key)
        return value if isinstance(value, bytes) else None

    return SyncClient(put, get)


CLIENTS: Final = {
    "bench.stores.kvstore_load": kvstore_client,
    "bench.stores.etcd_load": etcd_client,
    "bench.stores.valkey_load": valkey_client,
}
"""By the load generator of the store."""
