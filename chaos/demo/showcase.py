"""The first part of the demo: a transaction, siblings and a read repair, each on a few keys that can be followed."""

import asyncio
from collections.abc import Callable
from typing import Final

from chaos.checkers.verdict import Checked, verdict_of
from chaos.recording import CheckResult
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.api.client import AsyncClient
from kvstore.local.cluster import ProcessCluster

KEYSPACE: Final = "showcase"
CART: Final = "cart:42"


class Showcase:
    """Prints what happens to its keys, and checks it."""

    def __init__(self, cluster: ProcessCluster, db: AsyncClient, say: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._db = db
        self._carts = db.keyspace(KEYSPACE)
        self._say = say

    async def play(self) -> list[CheckResult]:
        """Show each mechanism. Hints and anti-entropy are paused meanwhile, so that only a read repairs."""
        transaction = await self._transaction()
        await self._db.create_keyspace(KEYSPACE, mode="leaderless", partitions=1)
        near, _, far = (replica.id for replica in (await self._carts.where(CART)).replicas)
        await asyncio.to_thread(self._cluster.set_repair_paused, True)
        results = [transaction, await self._siblings(near, far), await self._read_repair(near, far)]
        await asyncio.to_thread(self._cluster.set_repair_paused, False)
        return results

    async def _transaction(self) -> CheckResult:
        async def pay(transaction: AsyncTransaction[bytes]) -> None:
            for account, change in (("ann", -10), ("bob", 10)):
                balance = int(await transaction.get(account) or 0)
                await transaction.put(account, b"%d" % (balance + change))

        await self._db.put_many({"ann": b"100", "bob": b"0"})
        await asyncio.gather(*(self._db.run_transaction(pay) for _ in range(3)))
        ann, bob = [int(await self._db.get(account) or 0) for account in ("ann", "bob")]
        self._say(f"transaction: three at once each move 10 of ann's 100 to bob; ann has {ann}, bob {bob}")
        return _check("transactions are serializable", (ann, bob), expected=(70, 30))

    async def _siblings(self, near: str, far: str) -> CheckResult:
        self._say(f"siblings: {far} is cut off, and both sides write {CART} in a leaderless keyspace")
        await asyncio.to_thread(self._cluster.partition, [far])
        for node, item in ((far, b"tea"), (near, b"milk")):
            await self._db.route_to(node=node)
            await self._carts.put(CART, item, write="one")
        await asyncio.to_thread(self._cluster.heal)
        record = await self._carts.read(CART, read="all")
        siblings = record.siblings
        for sibling in siblings:
            self._say(f"  {sibling.value.decode()} is write {sibling.dot} in the key's vector clock {record.clock}")
        return _check("concurrent writes are kept", {each.value for each in siblings}, expected={b"milk", b"tea"})

    async def _read_repair(self, near: str, far: str) -> CheckResult:
        self._say(f"read repair: {near} replaces both siblings while {far} is cut off again")
        both = await self._carts.read(CART, read="all")
        await asyncio.to_thread(self._cluster.partition, [far])
        await self._carts.put(CART, b"milk, tea", context=both.version)
        await asyncio.to_thread(self._cluster.heal)
        before = (await self._carts.replicas(CART))[far].state
        record = await self._carts.read(CART, read="all")
        after = (await self._carts.replicas(CART))[far].state
        repaired = " ".join(record.receipt.repaired_nodes if record.receipt else ()) or "nothing"
        self._say(f"  {far} is {before}; a read returns {record.clock} and has repaired {repaired}; {far} is {after}")
        return _check("a read repairs a stale replica", after, expected="current")


def _check(name: str, found: object, *, expected: object) -> CheckResult:
    findings = () if found == expected else (f"expected {expected}, found {found}",)
    return CheckResult(check=name, verdict=verdict_of(findings, checked=Checked(1, "result")), keyspace=KEYSPACE)
