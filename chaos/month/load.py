"""The load of the month: an application whose keys, names and clients change, and which leaves no data behind.

Each round removes what the last one has stored. So whatever grows is kept by kvstore, and not for the application.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from chaos.runner.sim_cluster import SimTestbed
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.config import KEYSPACE_DEFAULT
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.node.config import MIB

VALUES: Final[dict[str, dict[str, Any]]] = {
    "leader": {"mode": "leader", "partitions": 2},
    "leaderless": {"mode": "leaderless", "partitions": 1, "transactions": True},
    "sloppy": {"mode": "leaderless", "partitions": 1, "sloppy": True},
    "multileader": {"mode": "multileader", "partitions": 1},
    "lww": {"mode": "multileader", "partitions": 1, "conflicts": "lww"},
}
COUNTERS: Final[dict[str, dict[str, Any]]] = {
    "leaderless-crdt": {"mode": "leaderless", "partitions": 1, "conflicts": "crdt"},
    "multileader-crdt": {"mode": "multileader", "partitions": 1, "conflicts": "crdt"},
}
WATCHED: Final = ("leader", "leaderless", "multileader")
FEED_BYTES_MAX: Final = 4 * MIB
"""Far more than a month writes. A leaderless log is cut in thousandths of this, which must be small here."""
VALUE: Final = bytes(200)
GROUP_ROUNDS: Final = 8
"""A new group holds the whole feed for three passes over all groups, and a round has only one of those."""
TTL_S: Final = 600
TIMEOUT_S: Final = 20.0


class Load:
    """One client that lives for the whole month, and another one for each round."""

    def __init__(self, testbed: SimTestbed) -> None:
        self._testbed = testbed
        self.client = self._new_client()
        self._jobs = self.client.keyspace("leader").queue("jobs")
        self._consumers: list[asyncio.Task[None]] = []
        self.done: Counter[str] = Counter()
        """How often each kind of work has succeeded, and how many events each group has got."""
        self.failed: Counter[str] = Counter()

    def _new_client(self) -> AsyncClient:
        return self._testbed.new_client(NodeId(""), timeout_s=TIMEOUT_S)

    async def set_up(self) -> None:
        await self.client.drop_keyspace(KEYSPACE_DEFAULT)
        for name, settings in (VALUES | COUNTERS).items():
            await self.client.create_keyspace(name, feed_bytes_max=FEED_BYTES_MAX, **settings)
        self._consumers = [self._testbed.loop.spawn(self._consume(name)) for name in WATCHED]

    async def _consume(self, keyspace: str) -> None:
        while True:
            with suppress(KvError):  # its lease ends in each skip of the time
                async with self.client.keyspace(keyspace).watch(prefix="order", group="billing") as events:
                    async for _ in events:
                        self.done[f"event in {keyspace}"] += 1
            await asyncio.sleep(1)

    async def play_round(self, number: int) -> None:
        async with self._new_client() as visitor:
            await asyncio.gather(self._use(self.client, "a", number), self._use(visitor, "b", number))
            await self._attempt("job", self._work_on_job)
            await self._attempt("brief keyspace", partial(_use_brief_keyspace, self.client, number))
            if number % GROUP_ROUNDS == 0:
                await self._attempt("brief group", partial(_use_brief_group, self.client, number))
            await self._attempt("status", visitor.status)

    async def _use(self, client: AsyncClient, user: str, number: int) -> None:
        leader = client.keyspace("leader")
        work: dict[str, Callable[[], Awaitable[object]]] = {
            "lock": partial(_lock, leader, f"{user}-{number}"),
            "transaction in leader": partial(_transact, leader, number),
            "locking transaction": partial(_transact, leader, number, strategy="pessimistic"),
            "transaction in leaderless": partial(_transact, client.keyspace("leaderless"), number),
            "transaction in multileader": partial(_transact, client.keyspace("multileader"), number, level="causal"),
        }
        for name in VALUES:
            work[f"writes in {name}"] = partial(_write, client.keyspace(name), user, number)
        for name in ("leader", *COUNTERS):
            work[f"counters in {name}"] = partial(_count, client.keyspace(name), user, number)
        await asyncio.gather(*(self._attempt(kind, call) for kind, call in work.items()))

    async def _attempt(self, kind: str, call: Callable[[], Awaitable[object]]) -> None:
        try:
            await call()
        except KvError:
            self.failed[kind] += 1
        else:
            self.done[kind] += 1

    async def _work_on_job(self) -> None:
        await self._jobs.put(VALUE)
        while job := await self._jobs.take(timeout=0):
            await job.finish()


async def _write(db: AsyncSpace[bytes], user: str, number: int) -> None:
    await db.put("settings", VALUE, replace=True)  # both clients write it at once, which makes conflicts
    await db.put(f"session:{user}:{number}", VALUE, ttl=TTL_S)

    # The scan also finds the orders whose deletion has failed in an earlier round.
    for key in [key async for key in db.scan(f"order:{user}:", keys_only=True)]:
        await db.delete(key)
    await db.put_many({f"order:{user}:{number}:{nth}": VALUE for nth in range(3)})


async def _count(db: AsyncSpace[bytes], user: str, number: int) -> None:
    await db.counter("visits").add(1)
    await db.increment(f"rate:{user}:{number}", ttl=TTL_S)

    online = db.set(f"online:{user}")
    for element in await online.value():
        await online.remove(element)
    await online.add(f"visitor {number}")


async def _transact(db: AsyncSpace[bytes], number: int, **options: Any) -> None:
    async def transfer(tx: Any) -> None:
        for account in range(3):
            await tx.read(f"account:{account}")
            await tx.put(f"account:{account}", b"%08d" % number)

    await db.run_transaction(transfer, **options)


async def _lock(db: AsyncSpace[bytes], name: str) -> None:
    async with db.lock(name):
        await db.read("settings")


async def _use_brief_keyspace(client: AsyncClient, number: int) -> None:
    for each in await client.list_keyspaces(latest=True):
        if each.name.startswith("import"):
            await client.drop_keyspace(each.name, if_exists=True)

    name = f"import{number}"
    await client.create_keyspace(name, mode=VALUES[WATCHED[number % len(WATCHED)]]["mode"], partitions=1)
    db = client.keyspace(name)
    async with db.watch(timeout=TIMEOUT_S) as events:
        await db.put("row", VALUE)
        await anext(events)
    await db.read("row")


async def _use_brief_group(client: AsyncClient, number: int) -> None:
    async with client.keyspace("leader").watch(prefix="order", group=f"export{number}"):
        pass

    for each in await client.cluster.consumer_groups():
        if each.name.startswith("export"):
            await client.cluster.delete_consumer_group(each.keyspace, each.name)
