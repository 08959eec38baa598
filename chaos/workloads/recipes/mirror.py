"""Mirrors of keys that are written, deleted and left to expire: each ends equal to the keyspace.

A *mirror* (`db.mirror`) is a copy of a range of keys in the client's memory, which a watch keeps current. The clients
write, and each background client has a mirror. These operations are recorded:

    put, delete
    scan        at the end: all keys with their newest values
    mirrored    at the end: the content of a mirror
    replayed    at the end: its first content with all changes that it has reported

The clients move on to new keys, so that later writes do not hide a missed one. One mirror lasts for the whole run, and
the others are replaced at random times.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import count
from typing import ClassVar, Final, cast

from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import Mix, Workload, WorkloadConfig, check_readable, final_reads, read_back

Content = tuple[tuple[str, str], ...]
EQUAL: Final = "every mirror ends equal to its keyspace"
PREFIX: Final = "m"
KEYS_IN_USE: Final = 4
"""A write chooses among this many adjacent keys."""
WRITES_PER_KEY: Final = 3
"""After this many writes of all clients, the keys in use advance by one."""
TTLS_S: Final = (None, None, 0.3, 1.0)
LIFE_S_MEAN: Final = 10.0
"""The mean time after which a mirror is replaced."""
CATCH_UP_S: Final = 30.0
"""How long the end of a run waits for expiries and for the mirrors."""
POLL_S: Final = 0.25


class Mirrors(Workload):
    """The clients write, and each background client has a mirror."""

    name = "mirror"
    about = "local mirrors follow writes, deletes and expiry"
    clients = 3
    background_clients = 2
    pause_s = 0.25
    mix: ClassVar[Mix] = (("put", 3), ("delete", 1))

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._numbers = count()
        self._copies: dict[tuple[str, str], Mapping[bytes, bytes]] = {}
        """The latest "mirrored" and "replayed" copy of each background client, by that word and the client's name."""
        self._is_finishing = False

    async def turn(self, me: RecordingClient) -> None:
        number = next(self._numbers)
        first_in_use = number // WRITES_PER_KEY
        key = f"{PREFIX}{first_in_use + me.rng.randrange(KEYS_IN_USE)}"
        kind = self.draw_kind(me)

        async def write() -> CallResult:
            if kind == "delete":
                written = await me.db.erase(key)
            else:
                written = await me.db.write(key, b"%d" % number, ttl=me.rng.choice(TTLS_S))
            return CallResult(None, written.receipt)

        await me.call(kind, key, str(number) if kind == "put" else None, write())

    async def run_in_background(self, me: RecordingClient, ready: Callable[[], None]) -> None:
        # The first client keeps its mirror. Its entry is made before any await, so that no other client is first, too.
        is_lasting = not self._copies
        self._copies["mirrored", me.name] = {}

        async with asyncio.TaskGroup() as tasks:
            while True:
                following = tasks.create_task(self._keep_mirror(me, ready))
                await asyncio.sleep(me.rng.expovariate(1 / LIFE_S_MEAN))
                if is_lasting or self._is_finishing:
                    await following  # it never returns, so the mirror stays until this task is cancelled
                following.cancel()

    async def _keep_mirror(self, me: RecordingClient, ready: Callable[[], None]) -> None:
        """Follow the keyspace, and begin with a new mirror after each error."""
        while True:
            await me.try_unrecorded("mirror", self._follow(me, ready))
            await asyncio.sleep(POLL_S)

    async def _follow(self, me: RecordingClient, ready: Callable[[], None]) -> None:
        # The final scan takes the newest sibling, too. The resolver "lww" would let a concurrent delete hide it.
        newest = me.db.space(resolver=lambda values: values[-1])
        async with newest.mirror(PREFIX) as mirror:
            replayed = mirror.copy()
            self._copies["mirrored", me.name] = mirror
            self._copies["replayed", me.name] = replayed
            ready()

            async for change in mirror.changes():
                if change.value is None:
                    replayed.pop(change.key, None)
                else:
                    replayed[change.key] = change.value

    async def finish(self, me: RecordingClient) -> None:
        if self._is_finishing:
            return
        self._is_finishing = True

        # If the mirrors do not settle in time, the check reports what differs.
        until = me.calls.now() + CATCH_UP_S
        while me.calls.now() < until:
            if await me.try_unrecorded("scan", self._has_settled(me)):
                break
            await asyncio.sleep(POLL_S)

        await read_back(me, [PREFIX], lambda me, key: me.call("scan", key, None, _scan(me)))
        for (kind, client), copy in self._copies.items():
            me.record_event(kind, client, _content_of(copy))

    async def _has_settled(self, me: RecordingClient) -> bool:
        """Return whether no value is left to expire, and all mirrors have caught up."""
        records = [record async for record in me.db.scan_records(PREFIX)]
        stored = {record.key: record.content for record in records}
        will_expire = any(sibling.expires for record in records for sibling in record.siblings)
        return not will_expire and all(copy == stored for copy in self._copies.values())

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        return list(check_readable(history)) or [CheckResult(check=EQUAL, verdict=check(history))]


async def _scan(me: RecordingClient) -> CallResult:
    newest = {record.key: record.siblings[-1].value async for record in me.db.scan_records(PREFIX)}
    return CallResult(_content_of(newest))


def _content_of(values: Mapping[bytes, bytes]) -> Content:
    return tuple(sorted((key.decode(), value.decode()) for key, value in values.items()))


def check(history: Sequence[Operation]) -> Verdict:
    """Compare each copy with the final scan."""
    stored = dict(cast(Content, final_reads(history)[PREFIX].output))

    findings: list[str] = []
    keys = 0
    for each in history:
        if each.kind in ("mirrored", "replayed"):
            copy = dict(cast(Content, each.output))
            keys += len(copy | stored)
            findings += (
                f"{each.key} has {each.kind} {key} as {copy.get(key)}, but it is {stored.get(key)}"
                for key in sorted(copy | stored)
                if copy.get(key) != stored.get(key)
            )
    return verdict_of(tuple(findings), checked=Checked(keys, "key"))
