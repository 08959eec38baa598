"""The asyncio client of each store, for watches, locks, queues and pages. Each has a connection of its own."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import grpc
lazy from redis import ResponseError
lazy from redis.asyncio import Redis

from bench.stores import etcd_messages
from bench.stores.worker_clients import CALL_TIMEOUT_S, EtcdClient
from kvstore.client import Client
from kvstore.client.api.client import AsyncClient
from kvstore.core.ranges import range_after
from kvstore.layers.queues.queue import AsyncQueue

OWN_CONNECTION: Final = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
"""The channels of a process would share one connection by default."""
LEASE_S: Final = 3_600
GROUP: Final = "workers"


class KvstoreTasks:
    def __init__(self, endpoints: Sequence[str]) -> None:
        self._url = f"kv://{','.join(endpoints)}"
        self._db = AsyncClient(self._url, timeout=CALL_TIMEOUT_S)
        self._queue: AsyncQueue[bytes]

    async def close(self) -> None:
        await self._db.close()

    def get_with_new_client(self, key: bytes) -> None:
        with Client(self._url, timeout=CALL_TIMEOUT_S) as db:
            db.get(key)

    async def put(self, key: bytes, value: bytes) -> None:
        await self._db.put(key, value)

    async def page(self, start: bytes, limit: int) -> Sequence[object]:
        return [row async for row in self._db.scan(start=start, limit=limit)]

    async def lock_and_release(self, name: bytes) -> None:
        async with self._db.lock(name):
            pass

    async def watch(self, prefix: bytes) -> AsyncIterator[None]:
        """Yield when the watch has begun, and then for each event."""
        async with self._db.watch(prefix=prefix) as events:
            yield
            async for _ in events:
                yield

    async def open_queue(self, name: str) -> None:
        self._queue = self._db.queue(name)

    async def add_jobs(self, values: Sequence[bytes]) -> None:
        await (self._queue.put(values[0]) if len(values) == 1 else self._queue.put_many(values))

    async def take_and_finish_job(self) -> None:
        job = await anext(self._queue)
        await job.finish()


class EtcdTasks:
    """Calls etcd's leader through grpcio."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._leader = endpoints[0]
        self._lease = 0

    @cached_property
    def _channel(self) -> Any:
        return grpc.aio.insecure_channel(self._leader, OWN_CONNECTION)

    async def _call(self, path: str, request: bytes) -> bytes:
        response: bytes = await self._channel.unary_unary(path)(request)
        return response

    async def close(self) -> None:
        await self._channel.close()

    def get_with_new_client(self, key: bytes) -> None:
        with grpc.insecure_channel(self._leader, OWN_CONNECTION) as channel:
            EtcdClient(channel).get(key)

    async def put(self, key: bytes, value: bytes) -> None:
        await self._call(etcd_messages.PUT_PATH, etcd_messages.put_request(key, value))

    async def page(self, start: bytes, limit: int) -> Sequence[object]:
        response = await self._call(etcd_messages.RANGE_PATH, etcd_messages.scan_request(start, limit))
        return etcd_messages.records_in_range_response(response)

    async def lock_and_release(self, name: bytes) -> None:
        """All locks of a client share one lease, as in a session of etcd's own client."""
        if not self._lease:
            granted = await self._call(etcd_messages.LEASE_GRANT_PATH, etcd_messages.lease_request(LEASE_S))
            self._lease = etcd_messages.id_in_lease_response(granted)

        locked = await self._call(etcd_messages.LOCK_PATH, etcd_messages.lock_request(name, self._lease))
        await self._call(etcd_messages.UNLOCK_PATH, etcd_messages.unlock_request(locked))

    async def watch(self, prefix: bytes) -> AsyncIterator[None]:
        """Yield when the watch has begun, and then for each event."""
        stream = self._channel.stream_stream(etcd_messages.WATCH_PATH)()
        try:
            await stream.write(etcd_messages.watch_request(prefix, range_after(prefix)))
            await stream.read()  # confirms the watch
            yield
            while True:
                for _ in etcd_messages.events_in_watch_response(await stream.read()):
                    yield
        finally:
            stream.cancel()


class ValkeyTasks:
    """Uses redis-py. A queue is a stream with a consumer group, and each of its changes waits for two disks."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._primary: Any = Redis.from_url(f"redis://{endpoints[0]}", protocol=2, socket_timeout=None)
        self._queue = ""

    async def close(self) -> None:
        await self._primary.aclose()

    async def _durably(self, *commands: Sequence[object]) -> Any:
        """Return the reply to the first command."""
        pipeline = self._primary.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        replies = await pipeline.wait(1, 0).waitaof(1, 1, 0).execute()
        return replies[0]

    async def open_queue(self, name: str) -> None:
        self._queue = name
        with suppress(ResponseError):  # another client has created it
            await self._primary.xgroup_create(name, GROUP, mkstream=True)

    async def add_jobs(self, values: Sequence[bytes]) -> None:
        await self._durably(*[("XADD", self._queue, "*", "value", value) for value in values])

    async def take_and_finish_job(self) -> None:
        take = ("XREADGROUP", "GROUP", GROUP, id(self), "COUNT", 1, "BLOCK", 0, "STREAMS", self._queue, ">")
        [(_, [(job_id, _)])] = await self._durably(take)
        await self._durably(("XACK", self._queue, GROUP, job_id))


TASK_CLIENTS: Final[dict[str, Callable[[Sequence[str]], Any]]] = {
    "bench.stores.kvstore_load": KvstoreTasks,
    "bench.stores.etcd_load": EtcdTasks,
    "bench.stores.valkey_load": ValkeyTasks,
}
"""By the load generator of the store."""
