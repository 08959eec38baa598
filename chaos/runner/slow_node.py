"""`--nemesis slow-node`: a slow node must cost its clients no more than a dead one.

The node that serves a keyspace gets a slow disk, slow links or, if it is simulated, a slow CPU. The calls of the tenth
second are compared with those of a second after the node was killed. Before that, all disks are slow, and no leader may
move.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import astuple
from random import Random
from typing import TYPE_CHECKING, Final, cast

from chaos.checkers.progress import Progress, check_progress
from chaos.recording import CheckResult
from chaos.runner.cluster_state import elections_since, terms
from chaos.runner.overload import SETTLE_S, SETUP_TIMEOUT_S
from chaos.runner.sim_cluster import SimTestbed
from chaos.workloads.workload import LEADER
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.options import ReplicationMode
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.faults import ClientWeather, Crash, Heal, NetworkFaults, SlowDisk, Weather, between
from kvstore.faults.units import MILLI
from kvstore.sim.cpu import Cpu

if TYPE_CHECKING:
    from chaos.runner.run import Run

COSTS_NO_MORE: Final = "a slow node costs no more than a dead one"
KEYSPACE: Final = "beside-slow-node"

REACTION_S: Final = 9.0
FAILOVER_S: Final = 2.5
MEASURED_S: Final = 1.0
CALLERS: Final = 2
THINK_S: Final = 0.04
"""After a put and a get. So few calls keep a run cheap, and still show a delay of 12 ms for both."""

FSYNCS_MS: Final = (20, 80, 200, 500, 1_200)
DELAYS_MS: Final = (10, 25, 50, 150)
CPU_FACTORS: Final = (10, 20, 40)
HEALTHY_CPU: Final = Cpu(step_us=100, request_us=300, logged_byte_us=0.1)


class SlowNode:
    """The faults of one run, and its verdict."""

    def __init__(self, run: "Run") -> None:
        self._run = run
        self._rng = Random(f"{run.seed} slow node")
        self._results: list[Progress] = []
        self.done = Counter[str]()
        self.notes: list[str] = []

    async def run(self, seconds: float) -> None:
        """Make rounds of all faults until this time is over."""
        testbed = self._run.cluster
        config = self._run.workload.config
        await self._run.observer.create_keyspace(
            KEYSPACE,
            mode=cast(ReplicationMode, config.mode),
            replicas=config.replicas,
            partitions=1,
            conflicts="" if config.mode == LEADER else "lww",
            if_absent=True,
            timeout=SETUP_TIMEOUT_S,
        )
        await asyncio.sleep(SETTLE_S)

        faults: dict[str, Callable[[NodeId], Awaitable[str]]] = {
            "slow-disk": self._slow_disk,
            "slow-links": self._slow_links,
        }
        if isinstance(testbed, SimTestbed):
            faults["slow-cpu"] = self._slow_cpu

        async with testbed.client() as client:
            await self._slow_all_disks(client)
            end = testbed.now() + seconds
            while testbed.now() < end:
                for name in self._rng.sample(list(faults), len(faults)):
                    written = await client.keyspace(KEYSPACE).write("key", b"", timeout=SETUP_TIMEOUT_S)
                    node = NodeId(written.receipt.node)
                    await self._compare_with_death(client, node, await faults[name](node))
                    self.done[name] += 1

    def check(self) -> CheckResult:
        return CheckResult(check=COSTS_NO_MORE, verdict=check_progress(*self._results))

    async def _slow_all_disks(self, client: AsyncClient) -> None:
        before = await terms(self._run.observer)
        fault = await self._slow_disk(*self._run.cluster.nodes)
        await self._count_calls(client, REACTION_S)
        await self._run.injector.undo(Heal())
        await asyncio.sleep(FAILOVER_S)

        self._results.append(Progress(load=fault, elections=await elections_since(self._run.observer, before)))
        self.done["all-disks-slow"] += 1

    async def _compare_with_death(self, client: AsyncClient, node: NodeId, fault: str) -> None:
        beside_slow = await self._count_calls(client, REACTION_S)
        await self._run.injector.inject(Crash((node,), torn=False))
        beside_dead = await self._count_calls(client, FAILOVER_S)

        self._results.append(Progress(load=fault, share_of_dead=beside_slow / max(1, beside_dead)))
        self.notes.append(f"{fault}: {beside_slow} calls, without the node {beside_dead}")

        self._set_cpus({})
        await self._run.injector.undo(Heal())
        await self._run.cluster.wait_ready()
        # A leader that returns to its preferred node would leave the next slow one by chance.
        await asyncio.sleep(SETTLE_S if self._run.workload.config.mode == LEADER else FAILOVER_S)

    async def _count_calls(self, client: AsyncClient, after_s: float) -> int:
        """Make calls, and return how many succeed in the `MEASURED_S` after this time."""
        db = client.keyspace(KEYSPACE)
        now = self._run.cluster.now
        begin = now() + after_s
        end = begin + MEASURED_S

        async def keep_calling(key: str) -> int:
            calls = 0
            while now() < end:
                with suppress(KvError):
                    await db.put(key, b"")
                    await db.get(key)
                    calls += 2 * (begin <= now() < end)
                await asyncio.sleep(THINK_S)
            return calls

        return sum(await asyncio.gather(*(keep_calling(f"key{number}") for number in range(CALLERS))))

    # --- faults: each returns its description -------------------------------------------------------------------------

    async def _slow_disk(self, *nodes: NodeId) -> str:
        ms = self._rng.choice(FSYNCS_MS)
        await self._run.injector.inject(*(SlowDisk(node, ms * 800, ms * 1_200) for node in nodes))
        return f"fsyncs of {ms} ms on {', '.join(nodes)}"

    async def _slow_links(self, node: NodeId) -> str:
        ms = self._rng.choice(DELAYS_MS)
        late = NetworkFaults(delay_us_min=ms * MILLI, delay_us_max=(ms + 1) * MILLI)
        others = [each for each in self._run.cluster.nodes if each != node]
        await self._run.injector.inject(Weather(late, between([node], others)), ClientWeather(late, (node,)))
        return f"a delay of {ms} ms on the links of {node}"

    async def _slow_cpu(self, node: NodeId) -> str:
        factor = self._rng.choice(CPU_FACTORS)
        slow = Cpu(*(factor * price for price in astuple(HEALTHY_CPU)))
        self._set_cpus(dict.fromkeys(self._run.cluster.nodes, HEALTHY_CPU) | {node: slow})
        return f"1/{factor} of the CPU on {node}"

    def _set_cpus(self, cpus: dict[NodeId, Cpu]) -> None:
        if isinstance(self._run.cluster, SimTestbed):
            for name, machine in self._run.cluster.cluster.machines.items():
                machine.cpu = cpus.get(name)
