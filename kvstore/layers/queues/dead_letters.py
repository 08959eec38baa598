"""Lists the dead letters of a queue, returns them to it, and discards them."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from math import inf
from typing import Final

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.client.values import codecs
from kvstore.client.values.codecs import Codec
from kvstore.core.errors import InvalidRequest, KvError, OutcomeUnknown, reason_of
from kvstore.layers.queues.dead_notes import parse_note
from kvstore.layers.queues.job_store import JobStore
from kvstore.layers.queues.layout import DEAD, JOB_ID, DeadEntry, JobEntry

BATCH_LETTERS: Final = 100
BATCH_BYTES: Final = 256 << 10
"""One transaction returns up to this many letters or bytes, but at least one letter."""


@dataclass(frozen=True)
class DeadLetter[V]:
    """A job that was rejected, or has used up its attempts.

    `attempts` and `error` are None if a worker of kvstore 0.9 has stored it, or if its keyspace was at its quota.
    """

    id: str
    """The id that `put` has returned."""
    attempts: int | None
    """The number of its attempts."""
    error: str | None
    """Why the last attempt failed, in at most 1,000 bytes. It is empty if the worker gave no reason."""
    failed_at: datetime
    """When it became a dead letter."""
    _data: bytes = field(repr=False)
    _codec: Codec[V] = field(repr=False, compare=False)

    @property
    def value(self) -> V:
        """The value that was put. Raises CodecError if the codec cannot read it."""
        return self._codec.decode(self._data)


def check_id(job_id: str) -> str:
    """Raises InvalidRequest."""
    if not isinstance(job_id, str) or not JOB_ID.fullmatch(job_id):
        raise InvalidRequest(f"{job_id!r:.100} is not the id of a job, which is text of hexadecimal digits")
    return job_id


async def list_letters[V](
    store: JobStore, codec: Codec[V], after: str, limit: int, bytes_max: float = inf
) -> list[DeadLetter[V]]:
    """Return the first letters whose ids come after this one. They end with the value that reaches `bytes_max`."""
    await store.check_mode()
    records = []
    size = 0
    async for record in store.keys.scan_records(DEAD, after=DeadEntry(after).key, limit=limit):
        records.append(record)
        size += len(record.value or b"")
        if size >= bytes_max:
            break

    entries = [DeadEntry.parse(each.key) for each in records]
    notes = await store.keys.get_many([each.note_key for each in entries])

    letters = []
    for entry, record in zip(entries, records, strict=True):
        data = record.value
        assert data is not None and record.version is not None, "a scan returns keys that exist"
        attempts, error = parse_note(notes.get(entry.note_key))
        failed_at = datetime.fromtimestamp(record.version.wall / 1000, UTC)
        letters.append(DeadLetter(entry.id, attempts, error, failed_at, data, codec))
    return letters


async def page_of_letters(
    store: JobStore, after: str, limit: int, bytes_max: int
) -> tuple[list[DeadLetter[bytes]], str | None]:
    """Like `list_letters`, but also return the `after` of the next page; None if this one is the last."""
    letters = await list_letters(store, codecs.raw, after and check_id(after), limit, bytes_max)
    is_full = len(letters) == limit or sum(len(each.value) for each in letters) >= bytes_max
    return letters, letters[-1].id if is_full else None


async def discard(store: JobStore, job_id: str) -> bool:
    """Delete a letter and its note in one transaction. Return whether the letter existed."""
    await store.check_mode()
    entry = DeadEntry(job_id)

    async def delete(tx: AsyncTransactionSpace[bytes]) -> bool:
        letter = await tx.get(entry.key)
        await tx.delete(entry.key)
        await tx.delete(entry.note_key)
        return letter is not None

    return await store.keys.run_transaction(delete, strategy="optimistic")


async def requeue(store: JobStore, ids: list[str]) -> int:
    """Turn those of the letters that exist into jobs, in one transaction. Return their number."""
    due = await store.now()

    async def move(tx: AsyncTransactionSpace[bytes]) -> int:
        # The read makes the commit fail if another client returns or deletes a letter meanwhile.
        letters = await tx.space(DEAD).get_many(ids)
        for job_id, data in letters.items():
            await tx.delete(DeadEntry(job_id).key)
            await tx.delete(DeadEntry(job_id).note_key)
            await tx.put(JobEntry(due, job_id).key, data, ttl=await store.ttl())
        return len(letters)

    return await store.keys.run_transaction(move, strategy="optimistic")


async def requeue_all(store: JobStore) -> int:
    """Return the letters in the order of their ids, so that a job that fails again meanwhile is not returned twice."""
    await store.check_mode()
    count = 0
    after = ""
    try:
        while ids := await _next_batch(store, after):
            count += await requeue(store, ids)
            after = ids[-1]
    except KvError as error:
        if not count:
            raise
        # A definite error would mean that nothing has happened.
        message = f"only a part of the dead letters was returned, at least {count:,}: {reason_of(error)}"
        raise OutcomeUnknown(message, requeued=count) from error
    return count


async def _next_batch(store: JobStore, after: str) -> list[str]:
    ids: list[str] = []
    size = 0
    async for key, data in store.keys.scan(DEAD, after=DeadEntry(after).key, limit=BATCH_LETTERS):
        size += len(data)
        if ids and size > BATCH_BYTES:
            break
        ids.append(DeadEntry.parse(key).id)
    return ids
