"""Readers and writers for tests of watches across a split."""

import asyncio
from itertools import count

import pytest

from kvstore.client.values.results import EventKind

both_modes = pytest.mark.parametrize("mode", ["multileader", "leaderless"])


def pairs(prefix, number):
    return {b"%s%03d" % (prefix, nth): b"v" for nth in range(number)}


def drain(watch):
    """Return the events of a blocking watch with `progress`, until it is idle."""
    events = []
    while (event := next(watch)).kind != EventKind.PROGRESS:
        events.append(event)
    return events


def keys_of(events):
    return sorted(event.key for event in events)


class Writer:
    """Puts new keys until it is stopped. `keys` are those that it has begun to write."""

    def __init__(self, db):
        self.keys = []
        self._is_stopped = False
        self._task = asyncio.create_task(self._run(db))

    async def _run(self, db):
        for number in count():
            self.keys.append(b"w%04d" % number)
            await db.put(self.keys[-1], b"v")
            await asyncio.sleep(0.02)
            if self._is_stopped:
                return

    async def stop(self):
        self._is_stopped = True
        await self._task


class Reader:
    """Collects the events of a watch until it is stopped."""

    def __init__(self, watch, on_begun=lambda: None):
        self.events = []
        self._task = asyncio.create_task(self._run(watch, on_begun))

    async def _run(self, watch, on_begun):
        async with watch:
            self.at_beginning = on_begun()
            async for event in watch:
                if event.kind != EventKind.PROGRESS:  # the end of an empty snapshot
                    self.events.append(event)

    async def stop(self):
        """Return the keys of the events. Raises the error that has ended the watch."""
        self._task.cancel()
        await asyncio.wait([self._task])
        if not self._task.cancelled():
            self._task.result()
        return keys_of(self.events)


def overflow_the_log(cluster, db):
    """Write and delete more than readers can hold of a log with 128 KiB."""
    for number in range(30):
        db.put(f"filler{number}", bytes(100_000))
        db.delete(f"filler{number}")
        cluster.sleep(2)
