"""JobStore: the transactions on the keys of a queue (`layout.py`). Each job is one key.

A worker takes a job by renaming its key, in a transaction, to the time at which its visibility timeout ends. So the job
of a dead worker becomes due again without further writes, and a worker has a job for as long as that key exists.
A renewal renames the key again.

Times are timestamps of the cluster's hybrid clock. The clocks of the clients measure only how long they wait.
"""

import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from kvstore.client.aio.transaction import AsyncTransaction, AsyncTransactionSpace
from kvstore.client.arguments.times import Ttl
from kvstore.client.basics.deadlines import seconds_of
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.foundation.transactions import never_wait, snapshot_time
from kvstore.client.values.records import KeyspaceInfo
from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.core.errors import InvalidRequest, WrongMode
from kvstore.core.limits import TTL_MS_MAX
from kvstore.core.text_format import seconds_from
from kvstore.layers.queues.dead_notes import DeadNotes
from kvstore.layers.queues.layout import ATTEMPTS_MAX, DUE, DeadEntry, JobEntry

TIMESTAMPS_PER_S: Final = 1000 << COUNTER_BITS
STRAY_PAGE_KEYS: Final = 1_000
WORKER_LOST: Final = "the worker reported no result: it died, lost its connection or exceeded a time limit"
NO_ATTEMPT_LEFT: Final = "the job was waiting for another attempt, but the next worker allows fewer attempts"

log = logging.getLogger("kvstore.client")


class TakenJob(NamedTuple):
    """A job that a worker has taken."""

    entry: JobEntry
    data: bytes
    taken_at: int
    """The time of the cluster, as a timestamp."""
    former_due: int
    """Its place in the queue before it was taken."""


def timestamps_of(duration: Ttl, what: str) -> int:
    """Convert a positive duration to a difference of timestamps. Raises InvalidRequest."""
    seconds = seconds_of(duration.total_seconds() if isinstance(duration, timedelta) else duration, what)
    return round(seconds * TIMESTAMPS_PER_S)


def delay_of(duration: Ttl, what: str = "delay") -> int:
    """Convert a duration that may be zero."""
    with suppress(ValueError):  # `timestamps_of` explains it
        if isinstance(duration, str) and seconds_from(duration) == 0:
            return 0
    return timestamps_of(duration, what) if duration else 0


def lasting_ttl(keyspace: KeyspaceInfo) -> float | None:
    """Return the ttl with which a key outlasts the default of its keyspace."""
    return TTL_MS_MAX / 1000 if keyspace.ttl_ms else None


def list_of_values[V](values: Iterable[V]) -> list[V]:
    """Raises InvalidRequest for a single value, whose characters or keys would each become a job."""
    if isinstance(values, str | bytes | Mapping):
        raise InvalidRequest(f"put_many takes a list of values, got {type(values).__name__}: use put for one job")
    return list(values)


async def _pop(tx: AsyncTransaction[bytes], entry: JobEntry) -> bytes | None:
    """Delete the key of a job, and return its value; None if it is gone."""
    never_wait(tx)  # the lock may be that of a dead worker, and other jobs are due
    data = await tx.get(entry.key)
    if data is not None:
        await tx.delete(entry.key)
    return data


class JobStore:
    """The keys below the name of a queue, and the settings that the queue shares with its jobs.

    Its durations are differences of timestamps.
    """

    def __init__(
        self, base: Foundation[Any], visibility: Ttl, attempts: int, backoff: Ttl, time_limit: Ttl | None
    ) -> None:
        if not isinstance(attempts, int) or not 1 <= attempts <= ATTEMPTS_MAX:
            raise InvalidRequest(f"attempts must be a whole number from 1 to {ATTEMPTS_MAX}, got {attempts!r}")

        self.base = base
        self.keys = base.keys
        self.notes = DeadNotes(base.keys)
        self.name = base.prefix[:-1].decode(errors="replace")

        self.attempts = attempts
        self.backoff = delay_of(backoff, "backoff")
        self.time_limit = None if time_limit is None or time_limit == inf else timestamps_of(time_limit, "time_limit")
        self.visibility = timestamps_of(visibility, "visibility")
        if self.time_limit is not None:
            self.visibility = min(self.visibility, self.time_limit)

    async def check_mode(self) -> None:
        """Raises WrongMode."""
        info = await self.base.info()
        if info.mode != "leader":
            raise WrongMode(
                f"keyspace {info.name!r} is {info.mode}: replicas accept writes independently, so two workers could "
                "take the same job; use a keyspace with a leader"
            )

    async def now(self) -> int:
        """Return the time of the cluster, which is that of a new snapshot. Raises WrongMode."""
        await self.check_mode()
        async with self.transaction() as tx:
            await tx.get(DUE)  # any read begins the snapshot
            return snapshot_time(tx)

    async def ttl(self) -> float | None:
        """Return the ttl with which a job outlasts the default of its keyspace."""
        return lasting_ttl(await self.keys.info())

    def transaction(self) -> AsyncTransaction[bytes]:
        """Begin a transaction that takes no locks, because a worker that dies would leave them behind."""
        return self.keys.transaction(strategy="optimistic", level="snapshot")

    async def first_entries(self, limit: int) -> list[JobEntry]:
        """Return the jobs that are due first, even if that is in the future. Raises WrongMode."""
        await self.check_mode()
        entries: list[JobEntry] = []
        after = None
        page = limit
        while True:
            keys = [key async for key in self.keys.scan(DUE, after=after, limit=page, keys_only=True)]
            entries += filter(None, map(JobEntry.parse, keys))
            if len(keys) < page or len(entries) >= limit:
                return entries[:limit]

            # Stray keys have taken the places of jobs, and there may be many of them.
            after = keys[-1]
            page = max(limit, STRAY_PAGE_KEYS)

    async def due_among(self, entries: list[JobEntry]) -> list[JobEntry]:
        """Return the first of the sorted entries that are due. If any is known to be, that needs no request."""
        now = self.base.latest_timestamp
        if entries and entries[0].due > now:
            now = await self.now()
        return [entry for entry in entries if entry.due <= now]

    async def take(self, entry: JobEntry) -> TakenJob | None:
        """Take a due job; None if it is gone or had no attempt left.

        Raises TransactionConflict if another worker takes it at the same time, or has locked it.
        """
        if entry.attempts >= self.attempts:
            error = WORKER_LOST if entry.is_running else NO_ATTEMPT_LEFT
            await self.notes.write(entry.attempts, error, partial(self._set_aside, entry))
            return None

        await self.base.claim_later("queue")  # its producers may all run 1.0
        async with self.transaction() as tx:
            data = await _pop(tx, entry)
            if data is None:
                return None

            now = snapshot_time(tx)
            running = JobEntry(now + self.visibility, entry.id, entry.attempts + 1, is_running=True)
            await tx.put(running.key, data, ttl=await self.ttl())
            return TakenJob(running, data, taken_at=now, former_due=entry.due)

    async def _set_aside(self, entry: JobEntry, note: bytes | None) -> None:
        async with self.transaction() as tx:
            data = await _pop(tx, entry)
            if data is None:
                return
            await self.put_dead_letter(tx, entry.id, data, note)
        self.log_dead_letter(entry)

    async def put_dead_letter(
        self, tx: AsyncTransactionSpace[bytes], job_id: str, data: bytes, note: bytes | None
    ) -> None:
        ttl = await self.ttl()
        await tx.put(DeadEntry(job_id).key, data, ttl=ttl)
        if note is not None:
            await tx.put(DeadEntry(job_id).note_key, note, ttl=ttl)

    def log_dead_letter(self, entry: JobEntry) -> None:
        log.warning("job %s of queue %r is a dead letter after attempt %d", entry.id, self.name, entry.attempts)
