"""HeldJob: the key of a job that a worker has taken, and the writes that move or delete it.

The key contains the time at which the job is due again (`layout.py`), so a renewal renames it. Durations are
differences of hybrid timestamps. Each write succeeds only if the key still exists. So a worker never changes a job that
another one has taken from it.
"""

import asyncio
from typing import Any, Final

from kvstore.client.aio.transaction import AsyncTransactionSpace
from kvstore.clocks.hybrid_clock import TIMESTAMP_MAX
from kvstore.core.errors import LockLost, TransactionConflict
from kvstore.layers.queues.job_store import TIMESTAMPS_PER_S, JobStore, TakenJob
from kvstore.layers.queues.layout import JobEntry
from kvstore.transactions.messages import DURATION_MS_MAX

TRANSACTION_MAX: Final = DURATION_MS_MAX * TIMESTAMPS_PER_S // 1000
"""The longest duration of a transaction, in timestamps."""


class HeldJob:
    """A taken job. Its writes take turns, because the application and the renewal both write. They raise LockLost."""

    def __init__(self, store: JobStore, taken: TakenJob) -> None:
        self._store = store
        self._taken = taken
        self._client = store.base.client_id
        self._mutex = asyncio.Lock()
        self._keys = [taken.entry.key]
        """The keys that the job may have, oldest first. There are several if the outcome of a renewal is unknown."""
        self._due = taken.entry.due
        """When other workers may take the job, by the latest confirmed write."""
        self._limit = None if store.time_limit is None else taken.taken_at + store.time_limit
        """When the time limit of this attempt ends."""
        self._finishing: AsyncTransactionSpace[Any] | None = None
        """The application's latest transaction that deletes the job."""

    @property
    def taken_entry(self) -> JobEntry:
        """The key of the job before any renewal."""
        return self._taken.entry

    def _exclusive(self) -> asyncio.Lock:
        client = self._store.base.client_id
        if client != self._client:
            # This process was forked, perhaps while its parent was holding the mutex.
            self._client = client
            self._mutex = asyncio.Lock()
        return self._mutex

    # --- keeping the job ----------------------------------------------------------------------------------------------

    async def extend(self, duration: int) -> None:
        """Hide the job for this duration from now on, even beyond the time limit."""
        async with self._exclusive():
            await self._hide_until(await self._store.now() + duration)

    async def hide_until(self, due: int) -> None:
        """Hide the job until this time of the cluster."""
        async with self._exclusive():
            await self._hide_until(due)

    async def renew(self) -> None:
        """Start the visibility timeout again, within the time limit.

        Raises TransactionConflict while a transaction finishes the job, because a renewal would abort that.
        """
        async with self._exclusive():
            if self._finishing is not None and self._finishing.may_commit():
                raise TransactionConflict("a transaction is finishing the job")
            await self._hide_for_at_least(self._store.visibility)

    async def _hide_for_at_least(self, duration: int) -> None:
        now = await self._store.now()
        due = now + duration
        if self._limit is not None:
            due = min(due, self._limit)

        if due > self._due:
            await self._hide_until(due)
        elif now >= self._due:
            raise LockLost("it has exceeded the queue's time_limit")

    async def _hide_until(self, due: int) -> None:
        key = self._taken.entry._replace(due=due).key
        if key not in self._keys:
            self._keys.append(key)  # the write may take effect although it raises an error

        await self._rename(key)
        self._keys = [key]
        self._due = due

    # --- ending the attempt -------------------------------------------------------------------------------------------

    async def delete(self) -> None:
        async with self._exclusive():
            for key in self._keys:
                if await self._store.keys.delete(key):
                    return
        raise self._lost()

    async def delete_in(self, tx: AsyncTransactionSpace[Any]) -> None:
        """Delete the job when the application's transaction commits."""
        keys = self._store.base.keys_in(tx)
        async with self._exclusive():
            if not await self._remove(keys):
                await self._remove_renewed(keys)
            self._finishing = keys

    async def retry(self, delay: int) -> None:
        """Return the job to the queue, due after this delay."""
        entry = self._taken.entry
        async with self._exclusive():
            due = min(await self._store.now() + delay, TIMESTAMP_MAX)  # a doubled backoff may not fit into the key
            await self._rename(JobEntry(due, entry.id, entry.attempts).key)

    async def release(self, *, keeps_place: bool) -> None:
        """Return the job to the queue without counting this attempt."""
        entry = self._taken.entry
        async with self._exclusive():
            due = self._taken.former_due if keeps_place else await self._store.now()
            await self._rename(JobEntry(due, entry.id, entry.attempts - 1).key)

    async def reject(self, error: str) -> None:
        """Make the job a dead letter with this error."""
        async with self._exclusive():
            await self._store.notes.write(self._taken.entry.attempts, error, self._set_aside)
        self._store.log_dead_letter(self._taken.entry)

    # --- transactions -------------------------------------------------------------------------------------------------

    async def _rename(self, key: str) -> None:
        async def rename(tx: AsyncTransactionSpace[bytes]) -> None:
            if not await self._remove(tx):
                raise self._lost()
            await tx.put(key, self._taken.data, ttl=await self._store.ttl())

        await self._store.keys.run_transaction(rename, strategy="optimistic")

    async def _set_aside(self, note: bytes | None) -> None:
        async def set_aside(tx: AsyncTransactionSpace[bytes]) -> None:
            if not await self._remove(tx):
                raise self._lost()
            await self._store.put_dead_letter(tx, self._taken.entry.id, self._taken.data, note)

        await self._store.keys.run_transaction(set_aside, strategy="optimistic")

    async def _remove(self, tx: AsyncTransactionSpace[bytes]) -> bool:
        """Delete the key of the job, and return whether the transaction has found it."""
        for key in self._keys:
            # The read makes the commit fail if another worker takes the job meanwhile.
            if await tx.get_for_update(key) is not None:
                await tx.delete(key)
                return True
        return False

    async def _remove_renewed(self, tx: AsyncTransactionSpace[bytes]) -> None:
        """Delete the key that a renewal has written after the snapshot of the transaction."""
        records = await self._store.keys.read_many(self._keys)
        found = next((record for record in records.values() if record.exists), None)
        if found is None or found.version is None:
            raise self._lost()

        if not await tx.delete_newer(found.key, found.version):
            # Without a pause of the renewals, each repetition of a long transaction would fail in the same way.
            await self._hide_for_at_least(self._store.visibility + TRANSACTION_MAX)
            raise TransactionConflict(
                f"job {self._taken.entry.id} was renewed after the snapshot of the transaction; nothing was written: "
                'run it again, or use level="serializable"'
            )

    def _lost(self) -> LockLost:
        return LockLost(
            f"job {self._taken.entry.id} has already ended, or another worker has taken it; nothing was written: "
            "do long work inside `with job:`, which renews the job until the queue's time_limit"
        )
