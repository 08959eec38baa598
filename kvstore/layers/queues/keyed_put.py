"""Adds a job once, however often a caller of HTTP or gRPC sends it with the same idempotency key.

An operation id cannot do that. A partition remembers it, but the key of a job has the time of its put, so each attempt
would go to another partition. The transaction that adds the job therefore also writes a *receipt*, which expires.
"""

from hashlib import blake2b
from typing import Final

from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.arguments.times import Ttl
from kvstore.core.errors import InvalidRequest, OperationReused
from kvstore.layers.queues.job_store import delay_of
from kvstore.layers.queues.layout import RECEIPTS
from kvstore.layers.queues.queue import AsyncQueue, store_of

RECEIPT_S: Final = 3_600


async def put_once(queue: AsyncQueue[bytes], value: bytes, delay: Ttl, idempotency_key: bytes) -> str:
    """Return the id of the job, also if an earlier call has added it. Raises OperationReused."""
    if not idempotency_key:
        raise InvalidRequest("the idempotency key is empty; nothing was written: draw a unique one, such as a UUID")
    store = store_of(queue)
    name = RECEIPTS + _digest(idempotency_key)
    fingerprint = _digest(b"%d %b" % (delay_of(delay), value))

    async def add(tx: AsyncTransaction[bytes]) -> bytes:
        if (receipt := await tx.get(name)) is None:
            receipt = f"{fingerprint} {await queue.put(value, delay=delay, tx=tx)}".encode()
            await tx.put(name, receipt, ttl=RECEIPT_S)
        return receipt

    await store.check_mode()
    found, _, job_id = (await store.keys.run_transaction(add, strategy="optimistic")).decode().partition(" ")
    if found != fingerprint:
        raise OperationReused(
            "the idempotency key belongs to a job with another value or delay; nothing was written: give each job its "
            "own key"
        )
    return job_id


def _digest(data: bytes) -> str:
    return blake2b(data, digest_size=16).hexdigest()
