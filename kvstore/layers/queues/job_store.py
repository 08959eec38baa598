"""The keys of a queue. Each job is one key, whose value is that of the job:

    NAME/due/TIME/ID/ATTEMPTS/STATE    a job that a worker may take from TIME on
    NAME/dead/ID                       a dead letter: a job that was rejected, or has used up its attempts
    NAME/dead-notes/ID                 the attempts and the last error of that letter (`dead_notes.py`)
    NAME/dead-notes/                   how far the workers have searched for the notes of deleted letters

A worker takes a job by renaming its key, in a transaction, to the time at which its visibility timeout ends. So the job
of a dead worker becomes due again without further writes, and a worker has a job for as long as that key exists.
A renewal renames the key again.

Times are timestamps of the cluster's hybrid clock. The clocks of the clients measure only how long they wait.
"""

import logging
import re
from collections.abc import Iterable, Mapping
from datetime import timedelta
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from kvstore.client.aio.transaction import AsyncTransaction, AsyncTransactionSpace, attempt_of
from kvstore.client.arguments.times import Ttl
from kvstore.client.basics.deadlines import seconds_of
from kvstore.client.foundation.foundation import Foundation
from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.core.errors import InvalidRequest, WrongMode, WrongType
from kvstore.core.limits import TTL_MS_MAX
from kvstore.layers.queues.dead_notes import DEAD, NOTES, DeadNotes

DUE: Final = "due/"
ATTEMPTS_MAX: Final = 999_999
TIMESTAMPS_PER_S: Final = 1000 << COUNTER_BITS
_KEY: Final = re.compile(rb"due/([0-9a-f]{16})/([0-9a-f]+)/(\d{6})/(waiting|running)")
WORKER_LOST: Final = "the worker reported no result: it died, lost its connection or exceeded a time limit"
NO_ATTEMPT_LEFT: Final = "the job was waiting for another attempt, but the next worker allows fewer attempts"

log = logging.getLogger("kvstore.client")


class JobEntry(NamedTuple):
    """What the key of a job says. All keys have the same length, and sort by `due`."""

    due: int
    id: str
    attempts: int = 0
    is_running: bool = False

    @property
    def key(self) -> str:
        return f"{DUE}{self.due:016x}/{self.id}/{self.attempts:06}/{'running' if self.is_running else 'waiting'}"

    @classmethod
    def parse(cls, key: bytes) -> "JobEntry":
        """Raises WrongType."""
        parts = _KEY.fullmatch(key)
        if parts is None:
            raise WrongType(f"the key {key!r} below the queue's name is not a job: delete it, or use another name")
        return cls(int(parts[1], 16), parts[2].decode(), int(parts[3]), parts[4] == b"running")


class Claim(NamedTuple):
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
    return timestamps_of(duration, what) if duration else 0


def list_of_values[V](values: Iterable[V]) -> list[V]:
    """Raises InvalidRequest for a single value, whose characters or keys would each become a job."""
    if isinstance(values, str | bytes | Mapping):
        raise InvalidRequest(f"put_many takes a list of values, got {type(values).__name__}: use put for one job")
    return list(values)


def _time_of(tx: AsyncTransaction[bytes]) -> int:
    """Return the time of the snapshot. It is later than `started` if the client has met a node with a faster clock."""
    return attempt_of(tx).as_of


async def _pop(tx: AsyncTransaction[bytes], entry: JobEntry) -> bytes | None:
    """Delete the key of a job, and return its value; None if it is gone."""
    attempt_of(tx).never_waits = True  # the lock may be that of a dead worker, and other jobs are due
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
        self.runtime = base._view.runtime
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
            return _time_of(tx)

    def round_trip_s(self) -> float:
        """Return the shortest round trip to a leader of the queue in seconds; 0 if it is not known."""
        view = self.base._view
        route = view.known_route()
        leader = route and self.runtime.cluster_map.leader_of(route.partition_id_of(view.stored_key(DUE)))
        measured = (each.round_trip_s for each in self.runtime.pool.connections if leader and each.node == leader)
        return min((each for each in measured if each < inf), default=0.0)

    def new_id(self) -> str:
        """Return a unique id. Those of one client increase, which orders the jobs that it adds at the same time."""
        ids = self.runtime.operation_ids
        return f"{ids.client:016x}{ids.allocate(1):012x}"

    async def ttl(self) -> float | None:
        """Return the ttl with which a job outlasts the default of its keyspace."""
        return TTL_MS_MAX / 1000 if (await self.keys.info()).ttl_ms else None

    def transaction(self) -> AsyncTransaction[bytes]:
        """Begin a transaction that takes no locks, because a worker that dies would leave them behind."""
        return self.keys.transaction(strategy="optimistic", level="snapshot")

    def keys_in(self, tx: AsyncTransactionSpace[Any]) -> AsyncTransactionSpace[bytes]:
        """Return the same keys in the application's transaction, which may have begun in any space."""
        if not isinstance(tx, AsyncTransactionSpace):
            raise InvalidRequest(f"tx must be a transaction, got {tx!r}")
        return tx.keyspace(self.base.keyspace).space(self.base.prefix)

    async def first_entries(self, limit: int) -> list[JobEntry]:
        """Return the jobs that are due first, even if that is in the future. Raises WrongMode."""
        await self.check_mode()
        return [JobEntry.parse(key) async for key in self.keys.scan(DUE, limit=limit, keys_only=True)]

    async def due_among(self, entries: list[JobEntry]) -> list[JobEntry]:
        """Return those of the sorted entries that are due. In a full queue that needs no request."""
        now = self.runtime.latest_timestamp
        if entries and entries[-1].due > now:
            now = await self.now()
        return [entry for entry in entries if entry.due <= now]

    async def claim(self, entry: JobEntry) -> Claim | None:
        """Take a due job; None if it is gone or had no attempt left.

        Raises TransactionConflict if another worker takes it at the same time, or has locked it.
        """
        if entry.attempts >= self.attempts:
            error = WORKER_LOST if entry.is_running else NO_ATTEMPT_LEFT
            await self.notes.write(entry.attempts, error, partial(self._set_aside, entry))
            return None

        async with self.transaction() as tx:
            data = await _pop(tx, entry)
            if data is None:
                return None

            now = _time_of(tx)
            taken = JobEntry(now + self.visibility, entry.id, entry.attempts + 1, is_running=True)
            await tx.put(taken.key, data, ttl=await self.ttl())
            return Claim(taken, data, taken_at=now, former_due=entry.due)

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
        await tx.put(DEAD + job_id, data, ttl=ttl)
        if note is not None:
            await tx.put(NOTES + job_id, note, ttl=ttl)

    def log_dead_letter(self, entry: JobEntry) -> None:
        log.warning("job %s of queue %r is a dead letter after attempt %d", entry.id, self.name, entry.attempts)
