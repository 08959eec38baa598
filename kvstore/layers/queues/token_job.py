"""TokenJob: extends or ends the job of a worker that has only a token (`job_token.py`).

It keeps no state, so any client can serve any call, and each call may be repeated.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from typing import Final

from kvstore.client.arguments.times import Ttl
from kvstore.client.foundation.transactions import snapshot_time
from kvstore.client.values import codecs
from kvstore.core.errors import LockLost, TransactionConflict
from kvstore.layers.queues.held_job import HeldJob
from kvstore.layers.queues.job import AsyncJob
from kvstore.layers.queues.job_store import JobStore, TakenJob, delay_of
from kvstore.layers.queues.job_token import JobToken
from kvstore.layers.queues.queue import AsyncQueue, store_of

SEARCHES_MAX: Final = 3
"""A call searches for its job again if another call with its token has renamed the key meanwhile."""


def token_of(job: AsyncJob[bytes]) -> str:
    """Return the token of a job that was just taken."""
    store, entry = job._store, job._held.taken_entry  # noqa: SLF001
    return JobToken(entry, store.visibility, store.attempts, store.backoff).text(_full_name(store))


def _full_name(store: JobStore) -> bytes:
    return store.base.keyspace.encode() + b"/" + store.base.prefix


class TokenJob:
    """The job of one token. Raises InvalidRequest if that is no token of this queue.

    `finish`, `retry` and `reject` return False if an earlier call has ended the attempt. That is certain only until the
    visibility timeout of the token ends. Afterwards another worker may have taken the job, so they raise LockLost.
    """

    def __init__(self, queue: AsyncQueue[bytes], token: str) -> None:
        self._store = copy(store_of(queue))
        self._name = _full_name(self._store)
        self._token = JobToken.parse(token, self._name)

        # A retry follows the settings of the worker that has taken the job.
        self._store.attempts = self._token.attempts
        self._store.backoff = self._token.backoff

    async def extend(self) -> str:
        """Start the visibility timeout again, and return a token that says so. Raises LockLost."""
        entry = self._token.entry

        async def hide(taken: TakenJob) -> None:
            nonlocal entry
            entry = max(taken.entry, self._token.extended_at(taken.taken_at))
            if entry != taken.entry:
                await HeldJob(self._store, taken).hide_until(entry.due)

        if not await self._change(hide):
            raise LockLost(f"an earlier call has ended this attempt of job {entry.id}; nothing was written")
        return self._token._replace(entry=entry).text(self._name)

    async def finish(self) -> bool:
        return await self._change(lambda taken: self._job(taken).finish())

    async def retry(self, delay: Ttl | None, error: str) -> bool:
        delay_of(delay or 0)  # it is refused whether or not the job is found
        return await self._change(lambda taken: self._job(taken).retry(delay, error=error))

    async def reject(self, error: str) -> bool:
        return await self._change(lambda taken: self._job(taken).reject(error))

    def _job(self, taken: TakenJob) -> AsyncJob[bytes]:
        return AsyncJob(self._store, codecs.raw, taken)

    async def _change(self, write: Callable[[TakenJob], Awaitable[None]]) -> bool:
        """Find the job, and pass it to `write`. Return False if an earlier call has ended the attempt."""
        await self._store.check_mode()
        for _ in range(SEARCHES_MAX):
            taken = await self._find()
            if taken is None:
                return False
            with suppress(LockLost):
                await write(taken)
                return True
        raise TransactionConflict("other calls with this token keep extending the job; nothing was written: try again")

    async def _find(self) -> TakenJob | None:
        """Return the job as it is now; None if an earlier call has ended the attempt. Raises LockLost."""
        known = self._token.entry
        async with self._store.transaction() as tx:
            data = await tx.get(known.key)
            now = snapshot_time(tx)
            if data is not None:
                return TakenJob(known, data, taken_at=now, former_due=now)

            entries = self._token.later_entries(now)
            found = await tx.get_many([entry.key for entry in entries])
            for entry in entries:
                if entry.key in found:
                    return TakenJob(entry, found[entry.key], taken_at=now, former_due=now)

        if now < known.due:  # no other worker can have taken it yet
            return None
        raise LockLost(
            f"the token of job {known.id} has expired; nothing was written. Unless an earlier call has ended the "
            "attempt, the job is left to another worker: extend a job before its visibility timeout ends"
        )
