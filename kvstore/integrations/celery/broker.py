"""Broker: the client that all of Celery's connections in a process share, and the keys that they use.

celery/QUEUE/                           a queue, whose jobs are kombu's messages as JSON
celery-bindings/EXCHANGE/QUEUE/KEY      a binding, for tasks that are sent to an exchange
celery-broadcasts/EXCHANGE              the latest broadcast; its consumers watch this key
celery-results/                         the keys of the result backend
"""

import os
from functools import lru_cache
from typing import Any, Final

from kombu.utils import json

from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.config import configured_target
from kvstore.client.arguments.options import Options
from kvstore.client.arguments.times import Ttl
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.sync.client import Client
from kvstore.client.sync.transaction import TransactionSpace
from kvstore.client.values import codecs
from kvstore.core.errors import InvalidRequest
from kvstore.layers.queues.layout import KEY_END
from kvstore.layers.queues.queue import AsyncQueue

QUEUES: Final = "celery/"
BINDINGS: Final = "celery-bindings/"
BROADCASTS: Final = "celery-broadcasts/"
RESULTS: Final = "celery-results/"
VISIBILITY_S: Final = 30
ATTEMPTS: Final = 10
"""A requeue uses one, and a worker that dies uses one of all that it has prefetched. A retry of Celery is a new job."""
BROKERS_MAX: Final = 8
"""A process has one or two. Its tests have one each, and a client closes when it is no longer in use."""

type RawMessage = dict[str, Any]


def encode(message: RawMessage) -> bytes:
    text: str = json.dumps(message)  # kombu's JSON keeps the dates and UUIDs of headers
    return text.encode()


def decode(data: bytes) -> RawMessage:
    """Raises ValueError for a value that another program has written, or any error of kombu's JSON types."""
    message = json.loads(data)
    match message:
        case {"body": _, "properties": {"delivery_tag": str(), "delivery_info": dict()}}:
            return dict(message)
    raise ValueError("the value is not a message of Celery")


def queue_in(space: AsyncSpace[bytes], name: str, visibility: Ttl = VISIBILITY_S) -> AsyncQueue[bytes]:
    return space.queue(QUEUES + name, visibility=visibility, attempts=ATTEMPTS + 1)  # the last only stores the failure


class Broker:
    """A client. Coroutines of `space` run on its event loop, which also renews the jobs while Celery is busy."""

    def __init__(self, url: str | None) -> None:
        self.db = Client(configured_target(url))
        self.space: AsyncSpace[bytes] = self.db._inner
        self.base = Foundation.of(self.space)
        self.loop = self.db._thread

    def queue_names(self) -> set[str]:
        """Return the queues that have jobs or dead letters. It reads all their keys."""
        keys = self.db.space(QUEUES).scan(keys_only=True)
        return {key[: end.start() - 1].decode() for key in keys if (end := KEY_END.search(key))}

    def put(self, queue: str, message: RawMessage, delay_s: float, tx: object) -> None:
        """Add a task. With `tx`, it uses the client of that transaction, which must be one of the same cluster."""
        if tx is None:
            self.loop.run(queue_in(self.space, queue).put(encode(message), delay=delay_s))
            return

        if not isinstance(tx, TransactionSpace):
            raise InvalidRequest(
                f"tx must be a transaction of a blocking client, because apply_async blocks; got {tx!r}, and the task "
                "was not sent. In a coroutine, run the whole transaction with a kvstore.Client in asyncio.to_thread"
            )
        self.loop.run(self._cluster_of(self.space))
        tx._thread.run(self._put_in(tx._inner, queue, encode(message), delay_s))

    async def _put_in(self, tx: Any, queue: str, data: bytes, delay_s: float) -> None:
        space = AsyncSpace(KeyspaceView(view_of(tx).runtime, self.base.keyspace, b"", codecs.raw, Options()))
        own = view_of(self.space).runtime.cluster_map
        if await self._cluster_of(space) != (own.cluster, own.timeline):
            raise InvalidRequest(
                "the transaction belongs to another cluster than Celery's broker, so no worker would get the task; it "
                "was not sent. Give broker_url the address of that cluster, or send the task without tx"
            )
        await queue_in(space, queue).put(data, delay=delay_s, tx=tx)

    @staticmethod
    async def _cluster_of(space: AsyncSpace[bytes]) -> tuple[object, int]:
        """Connect if necessary, and return what identifies the cluster."""
        view = view_of(space)
        await view.runtime.ready(view.deadline(None))
        return view.runtime.cluster_map.cluster, view.runtime.cluster_map.timeline


def broker_at(url: str | None) -> Broker:
    """Return the broker of a `broker_url`, or the one that `connect` would find."""
    return _cached_broker(url or None, os.environ.get("KVSTORE_URL"))  # the fixtures change it for each test


@lru_cache(maxsize=BROKERS_MAX)
def _cached_broker(url: str | None, variable: str | None) -> Broker:
    return Broker(url)
