"""The clients of `rare_failures.py`: they put, delete, add and write pairs, and then check what the cluster has kept.

The calls on a key never overlap, so the acknowledged ones say what it must hold. The checks have no excuses.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from random import Random
from typing import Any, Final

from chaos.runner.sim_cluster import SimTestbed
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.single_failures import NOTHING_IS_LOST, TIMEOUT_S
from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.node.storage.answers import ROW_SEQUENCES

STAYS_DELETED: Final = "a deleted or expired value stays away"
COUNTS_ONCE: Final = "an addition counts once"
PAIRS_ARE_WHOLE: Final = "an atomic write is whole"
VALUES: Final = "rare"
WRITERS: Final = 6
CALL_TIMEOUT_S: Final = 10.0
"""Long enough for a retry at another node."""
TTL_S: Final = 1_800


class CheckedWrites:
    """Writers in keyspaces of their own, which have default settings and one partition."""

    def __init__(self, testbed: SimTestbed, mode: str, rng: Random) -> None:
        self._testbed = testbed
        self._mode = mode
        self._rng = rng
        self._admin = testbed.new_client(NodeId(""), timeout_s=TIMEOUT_S)
        self._counters = VALUES if mode == "leader" else f"{VALUES}-counters"
        self.keyspaces = sorted({VALUES, self._counters})
        self._writers: list[AsyncClient] = []
        self._numbers = count()

        self._present: dict[str, None] = {}
        """The keys that must have a value, which is the key itself."""
        self._deletable: dict[AsyncClient, list[str]] = {}
        self._absent: list[str] = []
        self._expiring: dict[str, float] = {}
        """When each of these values has expired at the latest."""
        self._pairs: list[tuple[str, str]] = []
        self._additions_sent: Counter[str] = Counter()
        self._additions_done: Counter[str] = Counter()

    async def set_up(self) -> None:
        for name in self.keyspaces:
            settings: dict[str, Any] = {"mode": self._mode, "conflicts": "" if name == VALUES else "crdt"}
            await self._admin.create_keyspace(name, partitions=1, **settings)

    async def connect_to(self, node: NodeId) -> None:
        """Begin with new writers that prefer a node. They reach all nodes, so their retries go to the others."""
        zone = self._testbed.cluster.machines[node].config.node.zone
        self._writers = [self._testbed.new_client(NodeId(""), timeout_s=CALL_TIMEOUT_S) for _ in range(WRITERS)]
        for writer in self._writers:
            await writer.route_to(zone=zone)
            self._deletable[writer] = []

    # --- writes -------------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def running(self, pause_s: float) -> AsyncIterator[None]:
        """Let the writers work inside the context. At its end, wait for their last calls."""
        is_running = True

        async def work(writer: AsyncClient) -> None:
            calls = (self._put, self._put, self._put, self._delete, self._put_expiring, self._put_pair, self._add)
            while is_running:
                with suppress(KvError):
                    await self._rng.choice(calls)(writer)
                await asyncio.sleep(self._rng.uniform(0, 2 * pause_s))

        writers = asyncio.gather(*map(work, self._writers))
        yield
        is_running = False
        await writers

    async def fill(self) -> None:
        """Let each writer put so many keys that its earlier operations can be forgotten, and that a copy takes time."""
        for writer in self._writers:
            keys = [self._new_key() for _ in range(ROW_SEQUENCES)]
            await writer.keyspace(VALUES).put_many({key: key.encode() for key in keys}, timeout=TIMEOUT_S)
            self._present |= dict.fromkeys(keys)

    async def delete_latest(self) -> None:
        """Delete the last single put of each writer, which a failure may have made it retry.

        Another client does that, because a multi-leader keyspace refuses it to the writer.
        """
        for writer in self._writers:
            await self._delete_put_of(writer, self._admin)

    def _new_key(self) -> str:
        return f"key:{next(self._numbers)}"

    async def _put(self, writer: AsyncClient) -> None:
        key = self._new_key()
        await writer.keyspace(VALUES).put(key, key.encode())
        self._present[key] = None
        self._deletable[writer].append(key)

    async def _delete(self, writer: AsyncClient) -> None:
        await self._delete_put_of(writer, writer)

    async def _delete_put_of(self, writer: AsyncClient, deleter: AsyncClient) -> None:
        if not self._deletable[writer]:
            return
        key = self._deletable[writer].pop()
        del self._present[key]
        if await deleter.keyspace(VALUES).delete(key):  # otherwise its replica did not have the value yet
            self._absent.append(key)

    async def _put_expiring(self, writer: AsyncClient) -> None:
        key = self._new_key()
        await writer.keyspace(VALUES).put(key, key.encode(), ttl=TTL_S)
        self._expiring[key] = self._testbed.now() + TTL_S

    async def _put_pair(self, writer: AsyncClient) -> None:
        # The keys are far apart, so a copy has them in different pages.
        middle = self._new_key()
        pair = (f"a-{middle}", f"z-{middle}")
        self._pairs.append(pair)
        async with writer.keyspace(VALUES).batch(atomic=True) as batch:
            for key in pair:
                batch.put(key, key.encode())
        self._present |= dict.fromkeys(pair)

    async def _add(self, writer: AsyncClient) -> None:
        name = f"counter:{list(self._deletable).index(writer)}"
        self._additions_sent[name] += 1
        await writer.keyspace(self._counters).counter(name).add(1)
        self._additions_done[name] += 1

    # --- checks -------------------------------------------------------------------------------------------------------

    async def check(self) -> int:
        """Compare the settled cluster with the calls, and return how many keys were checked. Raises Violation."""
        await self._admin.settle(timeout=TIMEOUT_S)
        expired = [key for key, expires_at in self._expiring.items() if expires_at < self._testbed.now()]
        keys = {*self._present, *self._absent, *expired, *(key for pair in self._pairs for key in pair)}
        records = await self._admin.keyspace(VALUES).read_many(sorted(keys))
        found = {key for key in keys if any(each.value == key.encode() for each in records[key].siblings)}

        if lost := [key for key in self._present if key not in found]:
            raise Violation(NOTHING_IS_LOST, f"{len(lost)} acknowledged keys are gone, first {lost[0]!r}")
        if returned := [key for key in (*self._absent, *expired) if key in found]:
            raise Violation(STAYS_DELETED, f"{len(returned)} keys have a value again, first {returned[0]!r}")
        if halves := [pair for pair in self._pairs if len(found.intersection(pair)) == 1]:
            raise Violation(PAIRS_ARE_WHOLE, f"only one key of {halves[0]} has a value")

        for name, sent in self._additions_sent.items():
            total = await self._admin.keyspace(self._counters).counter(name).value()
            done = self._additions_done[name]
            if not done <= total <= sent:
                raise Violation(COUNTS_ONCE, f"{name!r} is {total} after {sent} additions, {done} acknowledged")
        return len(keys) + len(self._additions_sent)
