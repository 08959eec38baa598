"""Counts the jobs of a queue in each state, or deletes the waiting ones, by scanning their keys."""

from asyncio import gather
from typing import Final, NamedTuple

from kvstore.layers.queues.job_store import TIMESTAMPS_PER_S, JobStore
from kvstore.layers.queues.layout import DEAD, DUE, JobEntry

STATES: Final = ("ready", "delayed", "running", "dead")
PURGE_KEYS: Final = 256
_AFTER_JOBS: Final = DUE.encode() + b"\xff"


class Backlog(NamedTuple):
    """The jobs of a queue at one time."""

    counts: dict[str, int]
    oldest_ready_s: float
    """How long the first ready job has been due; 0 if there is none."""


async def measure(store: JobStore, keys_max: int | None = None) -> Backlog:
    """Read at most `keys_max` keys each of the jobs that are due, of the later ones, and of the dead letters."""
    now = await store.now()
    first_later = JobEntry(now + 1, "").key
    counts = dict.fromkeys(STATES, 0)
    oldest_due = now

    for start, end in ((DUE, first_later), (first_later, _AFTER_JOBS)):
        async for key in store.keys.scan(start=start, end=end, limit=keys_max, keys_only=True):
            if entry := JobEntry.parse(key):
                counts[_state_of(entry, now)] += 1
                oldest_due = min(oldest_due, entry.due)

    async for _ in store.keys.scan(DEAD, limit=keys_max, keys_only=True):
        counts["dead"] += 1
    return Backlog(counts, (now - oldest_due) / TIMESTAMPS_PER_S)


async def purge(store: JobStore) -> int:
    """Delete the ready and the delayed jobs, and return their number. One that a worker takes meanwhile stays."""
    now = await store.now()
    count = 0
    after = None
    while keys := [key async for key in store.keys.scan(DUE, after=after, limit=PURGE_KEYS, keys_only=True)]:
        waiting = [entry for entry in map(JobEntry.parse, keys) if entry and _state_of(entry, now) != "running"]
        count += sum(await gather(*(store.keys.delete(entry.key) for entry in waiting)))
        after = keys[-1]
    return count


def _state_of(entry: JobEntry, now: int) -> str:
    if entry.due <= now:
        return "ready"
    return "running" if entry.is_running else "delayed"
