"""The end of a run with default settings: single failures under load, each as soon as the cluster reports its health.

During the run, `chaos/nemesis/limits.py` looks into the disks, and spares one that has the only copy of a write. An
operator cannot do that, so here only the status decides. A write that was never acknowledged may then be lost after a
client has read it, which the invariants would not accept. So this part is judged only by what clients see.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from random import Random
from typing import Final, NamedTuple

from chaos.checkers.excuses import Excused, Reason
from chaos.runner.sim_cluster import SimTestbed
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import KEYSPACE
from kvstore.client.api.client import AsyncClient
from kvstore.client.api.space import AsyncSpace
from kvstore.client.values.records import Receipt
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.faults import Crash, Mend, Restart, WipeDisk, isolated
from kvstore.sim.machine import NullObserver

NOTHING_IS_LOST: Final = "one failure loses no write"
TWO_COPIES: Final = "a healthy cluster keeps two copies"
RECOVERS: Final = "the cluster recovers from one failure"
REBUILDS: Final = "the replicas of an absent node are rebuilt"
WRITERS: Final = 12
"""So many clients that a leader defers the shipping of their writes."""
LOAD_S: Final = (0.02, 0.05)
"""For how long they write before a failure."""
TIMEOUT_S: Final = 120.0
POLL_INTERVAL_S: Final = 0.1


class _Acknowledged(NamedTuple):
    receipt: Receipt
    wipes: int
    """How many disks the node of the receipt had lost by then."""


class SingleFailures:
    """Failures of one node, and the writes that were acknowledged beside them."""

    def __init__(self, testbed: SimTestbed, *, has_long_absence: bool = False) -> None:
        self._has_long_absence = has_long_absence
        self._testbed = testbed
        self._cluster = testbed.cluster
        self._rng: Random = testbed.cluster.streams.stream("single failures")
        self._admin = testbed.client()
        self._keys = 0
        self._acknowledged: dict[str, _Acknowledged] = {}
        self.excused: set[Excused] = set()

    def run(self) -> int:
        """Inject the failures, and return the number of writes that were checked. Raises Violation."""
        self._cluster.observer = NullObserver()  # of machines that are added later
        for machine in self._cluster.machines.values():
            machine.observer = self._cluster.observer
        self._testbed.run(self._run(), 20 * TIMEOUT_S)
        return len(self._acknowledged)

    async def _run(self) -> None:
        if self._has_long_absence:
            await self._stay_away(self._rng.choice(self._replica_nodes()))
        first, second = self._rng.sample(self._replica_nodes(), 2)
        await self._lose_disk(first)
        if self._rng.random() < 0.3:
            await self._cut_off(second)
        await self._lose_disk(second)
        await self._check_writes()

    def _replica_nodes(self) -> list[NodeId]:
        assert self._cluster.ring is not None, "the cluster is healed"
        return sorted({node for each in self._cluster.ring.keyspace(KEYSPACE).partitions for node in each.replicas})

    # --- failures -----------------------------------------------------------------------------------------------------

    async def _lose_disk(self, node: NodeId) -> None:
        await await_health(self._testbed, self._admin)
        earlier = set(self._acknowledged)
        async with self._writers_near(node, WRITERS):
            await asyncio.sleep(self._rng.uniform(*LOAD_S))
            for key, (receipt, _) in self._acknowledged.items():
                if key not in earlier and receipt.has_one_copy:
                    raise Violation(TWO_COPIES, f"{key!r} was acknowledged on one disk: {receipt}")
            self._cluster.inject(Crash((node,)))
            self._cluster.inject(WipeDisk(node))
        self._cluster.inject(Restart((node,)))

    async def _cut_off(self, node: NodeId) -> None:
        """Let a node be alone for some seconds. In multi-leader mode it acknowledges writes with one copy."""
        await await_health(self._testbed, self._admin)
        partition = isolated(node, self._cluster.names)
        self._cluster.inject(partition)
        async with self._writers_near(node, 1, pause_s=0.1):
            await asyncio.sleep(self._rng.uniform(1, 4))
        self._cluster.inject(Mend(partition))

    async def _stay_away(self, node: NodeId) -> None:
        """Cut a node off until its replicas are rebuilt, so that the keyspace survives the failure of a second one.

        In multi-leader mode it has writes that no other node has, and must deliver them when it returns.
        """
        cluster = self._cluster
        await await_health(self._testbed, self._admin)
        partition = isolated(node, cluster.names)
        cluster.inject(partition)
        async with self._writers_near(node, 1, pause_s=0.1):
            await asyncio.sleep(2)
        if self._rng.random() < 0.5:
            cluster.inject(Crash((node,)))

        await asyncio.sleep(cluster.settings.replacement.after_s)
        deadline = self._testbed.now() + TIMEOUT_S
        while node in self._replica_nodes() or (cluster.ring is not None and cluster.ring.changes):
            if self._testbed.now() > deadline:
                raise Violation(REBUILDS, f"{node} still has replicas {TIMEOUT_S:g} s after their rebuild was due")
            await asyncio.sleep(1)

        second, survivor = self._rng.sample(self._replica_nodes(), 2)
        cluster.inject(Crash((second,)))
        db = self._testbed.new_client(survivor, timeout_s=TIMEOUT_S).keyspace(KEYSPACE)
        for _ in range(WRITERS):
            try:
                await self._write_new_key(db)
            except KvError as error:
                raise Violation(REBUILDS, f"a write fails without {node} and {second}: {error}") from error
        cluster.inject(Restart((second, node)))
        cluster.inject(Mend(partition))

    # --- writes -------------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def _writers_near(self, node: NodeId, count: int, pause_s: float = 0.0) -> AsyncIterator[None]:
        """Let clients beside a node put new keys inside the context. At its end, wait for their last calls."""
        is_running = True
        zone = self._cluster.machines[node].config.node.zone
        async with AsyncExitStack() as closing:
            clients = [
                await closing.enter_async_context(self._testbed.new_client(node, zone=zone)) for _ in range(count)
            ]
            spaces = [client.keyspace(KEYSPACE) for client in clients]
            await asyncio.gather(*(db.info() for db in spaces))
            writers = asyncio.gather(*(self._write(db, pause_s, lambda: is_running) for db in spaces))
            yield
            is_running = False
            await writers

    async def _write(self, db: AsyncSpace[bytes], pause_s: float, is_running: Callable[[], bool]) -> None:
        while is_running():
            with suppress(KvError):
                await self._write_new_key(db)
            await asyncio.sleep(pause_s)

    async def _write_new_key(self, db: AsyncSpace[bytes]) -> None:
        self._keys += 1
        key = f"single:{self._keys}"
        # A response may arrive after its node has lost the disk, so the count is that from before the request.
        wipes = {name: machine.wipes for name, machine in self._cluster.machines.items()}
        receipt = (await db.write(key, key.encode())).receipt
        self._acknowledged[key] = _Acknowledged(receipt, wipes[NodeId(receipt.node)])

    async def _check_writes(self) -> None:
        """Check that each acknowledged write is there, unless its receipt has named a single disk that was lost."""
        await await_health(self._testbed, self._admin)
        try:
            await self._admin.settle(timeout=TIMEOUT_S)
            found = await self._admin.keyspace(KEYSPACE).read_many(list(self._acknowledged), timeout=TIMEOUT_S)
        except KvError as error:
            raise Violation(RECOVERS, f"{type(error).__name__}: {error}") from error

        for key, (receipt, wipes) in self._acknowledged.items():
            if any(sibling.value == key.encode() for sibling in found[key].siblings):
                continue
            if not receipt.has_one_copy or self._cluster.machines[NodeId(receipt.node)].wipes == wipes:
                raise Violation(NOTHING_IS_LOST, f"{key!r} is gone, although it was acknowledged: {receipt}")
            self.excused.add(Excused(Reason.ONLY_COPY, key))


async def await_health(testbed: SimTestbed, admin: AsyncClient) -> None:
    """Wait until the status is healthy. Raises Violation."""
    problems: list[str] = []

    async def is_healthy() -> bool:
        status = await admin.status()
        problems[:] = (f"{node['node']}: {each}" for node in status.nodes for each in node.get("problems", ()))
        return status.healthy

    deadline = testbed.now() + TIMEOUT_S
    while testbed.now() < deadline:
        with suppress(KvError):
            if await is_healthy():
                return
        await asyncio.sleep(POLL_INTERVAL_S)
    raise Violation(RECOVERS, f"it is not healthy after {TIMEOUT_S:g} s: {'; '.join(problems)}")
