"""Repeats each kind of call on a client of its own, and times it. Also checks that repeated changes count once."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final

from chaos.liveness.stopwatch import Stopwatch, Wait
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.core.errors import KeyspaceExists, KvError
from kvstore.testing import SimCluster

DATA: Final = "data"
COUNTS: Final = "counts"
TIMEOUT_S: Final = 30.0
"""Long enough that a call which waits out its deadline is a stall."""
POLL_INTERVAL_S: Final = 0.05
LEASE_S: Final = 2.0
"""Of locks, elections and jobs. A holder that a fault has cut off makes the others wait this long."""

Call = Callable[[AsyncClient, int], Awaitable[object]]
"""Gets a client, and the number of the call."""
Reader = Callable[[AsyncClient, Callable[[int], None]], Awaitable[None]]
"""Reads for ever, and reports the number of each write that it receives."""


class Probes:
    """The calls of one run. They go to the keyspace `DATA`, and in the causal modes to `COUNTS`."""

    def __init__(self, cluster: SimCluster, mode: ReplicationMode, rng: Random, stopwatch: Stopwatch) -> None:
        self._cluster = cluster
        self._mode = mode
        self._rng = rng
        self._stopwatch = stopwatch
        self.tasks: list[asyncio.Task[None]] = []
        self.kinds: set[str] = set()

        self._dropped: set[str] = set()
        self._additions_sent = 0

    async def start(self) -> None:
        db = self._cluster.async_client()
        await db.create_keyspace(DATA, mode=self._mode, partitions=4, transactions=self._mode == "leaderless" or "")
        if self._mode != "leader":
            await db.create_keyspace(COUNTS, mode=self._mode, partitions=1, conflicts="crdt")

        self._start_admin_calls()
        self._start_data_calls()
        self.follow("watch", partial(_put, "w/"), partial(_watch, "w/", None))
        self.follow("group", partial(_put, "g/"), partial(_watch, "g/", "readers"))
        self.follow("mirror", partial(_put, "m/"), _mirror)
        self.follow("queue", lambda db, n: db.queue("jobs").put(b"%d" % n), _work)
        for _ in range(2):  # they compete
            self.repeat("lock", _lock, 3)
            self.repeat("election", _elect, 3)

    def _start_admin_calls(self) -> None:
        self.repeat("create and drop", self._create_and_drop, 4)
        self.repeat("create if absent", lambda db, n: db.create_keyspace("default", if_absent=True))
        self.repeat("alter", lambda db, n: db.alter_keyspace("default", history_seconds=60 + n), 3)
        self.repeat("list", lambda db, n: db.list_keyspaces(latest=True))
        self.repeat("status", lambda db, n: db.status(), 5)
        self.repeat("plan", lambda db, n: db.cluster.plan(), 3)
        self.repeat("replicas", lambda db, n: db.keyspace(DATA).replicas("k/1"), 3)

    def _start_data_calls(self) -> None:
        self.repeat("put", lambda db, n: db.keyspace(DATA).put(f"k/{n % 20}", b"1", replace=True))
        self.repeat("read", lambda db, n: db.keyspace(DATA).read(f"k/{n % 20}"))
        self.repeat("put_many", lambda db, n: db.keyspace(DATA).put_many({f"b/{n}/{i}": b"1" for i in range(6)}), 3)
        self.repeat("delete", lambda db, n: db.keyspace(DATA).delete(f"b/{n}/0"), 3)
        self.repeat("scan", _scan, 3)
        self.repeat("session", _read_own_write, 3)
        self.repeat("new watch", _open_watch, 3)

        if self._mode == "multileader":
            self.repeat("transaction", partial(_transact, ["t"], {"level": "causal"}))
        else:
            self.repeat("transaction", partial(_transact, ["t", "u"], {}))
            self.repeat("put if absent", lambda db, n: db.keyspace(DATA).put(f"c/{n}", b"1", if_absent=True), 3)
        if self._mode == "leader":
            self.repeat("locking transaction", partial(_transact, ["p", "q"], {"strategy": "pessimistic"}))
        self.repeat("addition", self._add, 1)

    def repeat(self, kind: str, call: Call, pause_s: float = 2, db: AsyncClient | None = None) -> None:
        """Make a call again and again, with about this pause."""

        async def probe(db: AsyncClient) -> None:
            for number in count():
                await asyncio.sleep(self._rng.uniform(0.2, 1.8) * pause_s)
                wait = self._stopwatch.begin(kind)
                try:
                    await call(db, number)
                except KvError as error:
                    self._stopwatch.end(wait, error)
                else:
                    self._stopwatch.end(wait)

        self.kinds.add(kind)
        self._spawn(probe(db or self._new_client()))

    def follow(self, kind: str, write: Call, read: Reader) -> None:
        """Write again and again, and time how long each acknowledged write takes to its reader."""
        undelivered: dict[int, Wait] = {}
        delivered: set[int] = set()

        async def send(db: AsyncClient, number: int) -> None:
            await write(db, number)
            undelivered[number] = self._stopwatch.begin(kind)
            if number in delivered:  # before the answer to the write
                on_delivered(number)

        def on_delivered(number: int) -> None:
            delivered.add(number)
            if number in undelivered:
                self._stopwatch.end(undelivered.pop(number))

        async def keep_reading(db: AsyncClient) -> None:
            while True:
                with suppress(KvError):  # an application begins again, and must still get the writes
                    await read(db, on_delivered)
                await asyncio.sleep(0.2)

        self.kinds.add(kind)
        self._spawn(keep_reading(self._new_client()))
        self.repeat(f"write for {kind}", send)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self.tasks.append(asyncio.create_task(work))

    def _new_client(self) -> AsyncClient:
        """Return a client that is mostly near a node, so that partitions cut it off, too."""
        near = self._rng.choice([None, *self._cluster.nodes, *self._cluster.nodes])
        return self._cluster.async_client(near=near, timeout=TIMEOUT_S)

    # ── changes that must count once ──

    async def _create_and_drop(self, db: AsyncClient, number: int) -> None:
        name = f"brief{number}"
        try:
            await db.create_keyspace(name, mode=self._mode, partitions=1, if_absent=number % 2 == 0)
        except KeyspaceExists:
            self._stopwatch.report("create and drop", f"was executed twice for {name}")
        await db.drop_keyspace(name, if_exists=True)
        self._dropped.add(name)

    async def _add(self, db: AsyncClient, number: int) -> None:
        self._additions_sent += 1
        await db.keyspace(self._counter_keyspace).counter("count").add(1)

    @property
    def _counter_keyspace(self) -> str:
        return DATA if self._mode == "leader" else COUNTS

    async def check_effects(self) -> None:
        """Report changes that were executed twice. The probes must have ended."""
        db = self._cluster.async_client(timeout=TIMEOUT_S)
        for keyspace in await db.list_keyspaces(latest=True):
            if keyspace.name in self._dropped:
                self._stopwatch.report("create and drop", f"has created {keyspace.name} again after its drop")

        total = await db.keyspace(self._counter_keyspace).counter("count").value()
        if total > self._additions_sent:
            self._stopwatch.report("addition", f"has counted {total} after {self._additions_sent} calls")


async def wait_until(is_done: Callable[[], bool]) -> None:
    while not is_done():  # noqa: ASYNC110 (the state of a simulated node has no event)
        await asyncio.sleep(POLL_INTERVAL_S)


async def _put(prefix: str, db: AsyncClient, number: int) -> None:
    await db.keyspace(DATA).put(f"{prefix}{number}", b"1")


async def _scan(db: AsyncClient, number: int) -> None:
    async for _ in db.keyspace(DATA).scan("k/", keys_only=True):
        pass


async def _read_own_write(db: AsyncClient, number: int) -> None:
    session = db.keyspace(DATA).session()
    await session.put(f"s/{number}", b"1")
    await session.read(f"s/{number}")


async def _transact(prefixes: list[str], options: dict[str, Any], db: AsyncClient, number: int) -> None:
    async def update(tx: Any) -> None:
        for prefix in prefixes:
            await tx.read(f"{prefix}/{number % 3}")
            await tx.put(f"{prefix}/{number % 3}", b"1")

    await db.keyspace(DATA).run_transaction(update, **options)


async def _lock(db: AsyncClient, number: int) -> None:
    async with db.lock("lock", ttl=LEASE_S):
        await asyncio.sleep(0.05)


async def _elect(db: AsyncClient, number: int) -> None:
    async with db.election("chair", ttl=LEASE_S) as election:
        await election.campaign(b"me")
        await asyncio.sleep(0.05)


async def _open_watch(db: AsyncClient, number: int) -> None:
    async with db.keyspace(DATA).watch(prefix="none/"):
        pass


async def _watch(prefix: str, group: str | None, db: AsyncClient, on_delivered: Callable[[int], None]) -> None:
    options: dict[str, Any] = {"group": group} if group else {}
    async with db.keyspace(DATA).watch(prefix=prefix, snapshot=True, **options) as events:
        async for event in events:
            if event.key:
                on_delivered(int(event.key[len(prefix) :]))


async def _mirror(db: AsyncClient, on_delivered: Callable[[int], None]) -> None:
    async with db.keyspace(DATA).mirror("m/") as mirror:
        while True:
            for key in list(mirror):
                on_delivered(int(key[len("m/") :]))
            await asyncio.sleep(0.25)


async def _work(db: AsyncClient, on_delivered: Callable[[int], None]) -> None:
    async for job in db.queue("jobs", visibility=LEASE_S, attempts=99):
        on_delivered(int(job.value))
        await job.finish()
