"""Transactions beside the splits of a leaderless or multileader keyspace. Those of mode leader are a workload.

The faults of these runs may lose an acknowledged commit, so isolation is checked elsewhere, by the workloads with the
nemesis `split`. Here every transaction must end, at worst with an error that a split allows, and no read may return
what a refused commit has written. The invariants follow these calls like all others.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from itertools import count
from typing import TYPE_CHECKING, Final

from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import KEYSPACE
from kvstore.client.aio.transaction import AsyncTransaction
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import KvError, TransactionConflict, TransactionExpired
from kvstore.partitioning.keyspaces import Settings

if TYPE_CHECKING:
    from chaos.simulation.traffic import Traffic

REFUSED_COMMITS_STAY_OUT: Final = "a refused commit writes nothing"
LANES: Final = 3
"""Concurrent transactions of the client, so that they share calls."""
KEYS: Final = 6
THINK_S_MAX: Final = 0.03
PAUSE_S: Final = 0.03


def has_split_transactions(settings: Settings) -> bool:
    """Return whether a keyspace has causal transactions, or leaderless ones."""
    return settings.has_intents or (settings.mode == "multileader" and settings.conflicts != "lww")


class SplitTransactions:
    """The transactions of one client."""

    def __init__(self, traffic: "Traffic", is_resting: Callable[[], bool], on_error: Callable[[KvError], None]) -> None:
        self._traffic = traffic
        self._settings = traffic.config.keyspace
        self._rng = traffic.cluster.streams.stream("split transactions")
        self._is_resting = is_resting
        self._on_error = on_error
        self._numbers = count()
        self._refused: set[bytes] = set()
        """The values of the commits that have certainly not happened."""
        self.outcomes: Counter[str] = Counter()

    async def run(self, client: AsyncClient) -> None:
        """Run one transaction after the other, until the run is closed."""
        while not self._traffic.closed:
            if not self._is_resting():
                await self._transact(client)
            await asyncio.sleep(self._rng.expovariate(1 / PAUSE_S))

    async def _transact(self, client: AsyncClient) -> None:
        value = b"%d" % next(self._numbers)
        db = client.keyspace(KEYSPACE)
        try:
            if self._settings.has_intents:
                strategy = self._rng.choice(("optimistic", "pessimistic"))
                await db.run_transaction(self._write, value, strategy=strategy, retries=0)
            else:
                await db.run_transaction(self._write, value, level="causal", retries=0)
        except KvError as error:
            self.outcomes[f"txn beside split {'failed' if error.definite else 'unknown'}"] += 1
            if error.definite and not self._traffic.repeats_requests:  # a copy of the message could be executed
                self._refused.add(value)
            if not isinstance(error, TransactionConflict | TransactionExpired):
                self._on_error(error)
        else:
            self.outcomes["txn beside split ok"] += 1

    async def _write(self, tx: AsyncTransaction[bytes], value: bytes) -> None:
        keys = self._draw_keys()
        if self._rng.random() < 0.8:  # otherwise the commit is the first call
            for key in keys:
                await self._read(tx, key)
            await asyncio.sleep(self._rng.uniform(0, THINK_S_MAX))

        for key in keys:
            await (tx.counter(key).add() if self._settings.merges else tx.put(key, value))

    def _draw_keys(self) -> list[str]:
        """Draw two keys, unless a split could put them out of the reach of one causal transaction."""
        first, second = self._rng.sample(range(KEYS), 2)
        if self._settings.has_intents:
            return [f"tx{first}", f"tx{second}"]
        return [f"tx{{{first}}}a", f"tx{{{first}}}b"] if self._settings.hash_tags else [f"tx{first}"]

    async def _read(self, tx: AsyncTransaction[bytes], key: str) -> None:
        if self._settings.merges:
            await tx.counter(key).value()
            return
        for sibling in (await tx.read(key)).siblings:
            if sibling.value in self._refused:
                raise Violation(REFUSED_COMMITS_STAY_OUT, f"{key} has the value of transaction {sibling.value!r}")
