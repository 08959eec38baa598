"""The clients of a migration. They run on 0.9 and on today's code, so they use only the public API of both."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from itertools import count
from typing import Any, Final

from chaos.migration.records import Ledger, Tally
from kvstore import AsyncClient, AsyncTransaction
from kvstore.core.errors import KvError

LEADER_KEYSPACES: Final = ("default", "bank")
PLAIN_KEYSPACES: Final = ("default", "leaderless", "multileader")
CRDT_KEYSPACES: Final = ("leaderless-crdt", "multileader-crdt")
ACCOUNTS: Final = ("account:ann", "account:bob")
SETTLED_KEYS: Final = tuple(f"settled:{number}" for number in range(12))
"""All replicas have these keys before the load begins, so no copy of their put can follow their delete."""
SETTLED_VALUE: Final = b"settled"
PUTS_PER_DELETE: Final = 4
PAUSE_S: Final = 0.25


class Load:
    """Writes to every keyspace, and notes in the ledger what may and what must have happened."""

    def __init__(self, db: AsyncClient, ledger: Ledger, prefix: str) -> None:
        self._db = db
        self._ledger = ledger
        self._prefix = prefix
        self._tasks: list[asyncio.Task[None]] = []
        self.pause_s = PAUSE_S

    def start(self, keyspaces: tuple[str, ...] = (*PLAIN_KEYSPACES, *CRDT_KEYSPACES)) -> None:
        """Start the writers of these keyspaces."""
        for name in keyspaces:
            self._spawn(self._add(name) if name in CRDT_KEYSPACES else self._write(name))
        for account in ACCOUNTS if "default" in keyspaces else ():
            self._spawn(self._transfer(account))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        for task in self._tasks:
            with suppress(asyncio.CancelledError):
                await task  # raises what has ended it early

    async def _write(self, keyspace: str) -> None:
        space = self._db.keyspace(keyspace)
        allowed = self._ledger.values[keyspace]
        for number in count(1):
            key = f"{self._prefix}:{number}"
            allowed[key] = [key.encode(), None]
            with suppress(KvError):
                await space.put(key, key.encode())
                allowed[key] = [key.encode()]

                present = [each for each in SETTLED_KEYS if allowed[each] == [SETTLED_VALUE]]
                if number % PUTS_PER_DELETE == 0 and len(present) > 1:
                    allowed[present[0]] = [SETTLED_VALUE, None]
                    if await space.delete(present[0]):
                        allowed[present[0]] = [None]
            await asyncio.sleep(self.pause_s)

    async def _add(self, keyspace: str) -> None:
        tally = self._ledger.counters.setdefault(keyspace, Tally())
        while True:
            tally.begun += 1
            with suppress(KvError):
                await self._db.keyspace(keyspace).counter("count").add(1)
                tally.acknowledged += 1
            await asyncio.sleep(self.pause_s)

    async def _transfer(self, account: str) -> None:
        tally = self._ledger.transfers.setdefault(account, Tally())
        while True:
            tally.begun += 1
            with suppress(KvError):
                await self._db.run_transaction(add_in_both_keyspaces, account)
                tally.acknowledged += 1
            await asyncio.sleep(self.pause_s)


async def add_in_both_keyspaces(tx: AsyncTransaction[bytes], account: str) -> None:
    for name in LEADER_KEYSPACES:
        space = tx.keyspace(name)
        await space.put(account, b"%d" % (int(await space.get(account) or 0) + 1))
