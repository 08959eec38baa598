"""The devices of a simulated run: offline leaders that take turns like other clients, go offline and lose power.

They are those of `SimCluster.device`. The invariants check their steps, and they make the final reads, too.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from random import Random
from typing import Final

from chaos.checkers.verdict import Checked, verdict_of
from chaos.history import Outcome
from chaos.recording import CheckResult
from chaos.runner.cluster_state import CONVERGENCE_TIMEOUT_S
from chaos.runner.recording_client import Calls, RecordingClient
from chaos.simulation.driver import Driver
from chaos.simulation.offline_leader import OfflineLeaderInvariants
from chaos.workloads.workload import Workload
from kvstore.core.errors import KvError
from kvstore.core.ids import NodeId
from kvstore.embedded.database import AsyncDatabase
from kvstore.faults import Crash, Restart
from kvstore.sim.machine import Machine
from kvstore.testing.sim_device import SimDevice

CHECK_DEVICES: Final = "every device synchronizes and answers in the end"
TURNS_MAX: Final = 20
"""A device stays online or offline for at most this many turns."""
SYNC_TIMEOUT_S: Final = 2.0
POWER_ON_S_MAX: Final = 6.0
POWER_OFF_S_MAX: Final = 1.0


class Device:
    """One device, and its only client."""

    def __init__(self, driver: Driver, name: str, seed: int) -> None:
        self.name = name
        self._driver = driver
        self._seed = seed
        self._rng = Random(f"{seed} {name} faults")
        self._counts: Counter[str] = Counter()
        self.findings: list[str] = []
        self._db: AsyncDatabase
        self._me: RecordingClient

    async def join(self, keyspace: str, calls: Calls, closing: AsyncExitStack) -> None:
        """Join the keyspace and fetch its data, before the first fault. Raises KvError."""
        cluster = self._driver.cluster
        assert cluster.ring is not None, "the keyspace has been created"
        partition_ids = [partition.id for partition in cluster.ring.keyspace(keyspace).partitions]
        device = SimDevice(cluster, self._driver.testbed.loop, self.name, keyspace, b"", Machine.make_node)
        device.machine.observer = OfflineLeaderInvariants(self._driver, partition_ids)

        self._db = await device.open()
        closing.push_async_callback(self._db.close)
        await self._db.sync()
        self._me = RecordingClient(
            self.name, self._db, keyspace, Random(f"{self._seed} {self.name}"), calls, is_on_device=True
        )

    # --- beside the faults of the cluster -----------------------------------------------------------------------------

    async def work(self, take_turn: Callable[[RecordingClient], Awaitable[None]], is_over: Callable[[], bool]) -> None:
        """Work offline and online in turn, until the run is over."""

        async def take_turns(me: RecordingClient) -> None:
            for _ in range(self._rng.randint(1, TURNS_MAX)):
                if not is_over():
                    await take_turn(me)

        async with asyncio.TaskGroup() as beside:
            power_cuts = beside.create_task(self._cut_power())
            while not is_over():
                async with self._db.offline():
                    self._counts["offline"] += 1
                    await take_turns(replace(self._me, name=f"{self.name} offline"))
                if self._rng.random() < 0.5:  # otherwise its next turns meet the exchange of writes
                    with suppress(KvError):  # it may lose power, or reach no node
                        await self._db.sync(timeout=SYNC_TIMEOUT_S)
                        self._counts["sync"] += 1
                await take_turns(self._me)
            power_cuts.cancel()

    async def _cut_power(self) -> None:
        """Cut the power again and again, also during calls. The device runs when this is cancelled."""
        cluster = self._driver.cluster
        names = (NodeId(self.name),)
        while True:
            await asyncio.sleep(self._rng.uniform(0, POWER_ON_S_MAX))
            cluster.inject(Crash(names, torn=self._rng.random() < 0.5))
            self._counts["power cut"] += 1
            try:
                await asyncio.sleep(self._rng.uniform(0, POWER_OFF_S_MAX))
            finally:
                cluster.inject(Restart(names))

    # --- in the end ---------------------------------------------------------------------------------------------------

    async def sync(self) -> None:
        """Exchange all writes with the healed cluster."""
        try:
            await self._db.sync(timeout=CONVERGENCE_TIMEOUT_S)
        except KvError as error:
            self.findings.append(f"{self.name}: {type(error).__name__}: {error}")

    async def finish(self, workload: Workload) -> None:
        """Fetch what other devices have delivered, and make the final reads without the cluster."""
        await self.sync()
        history = self._me.calls.history
        earlier = len(history.operations())
        async with self._db.offline():
            await workload.finish(self._me)
        if not any(each.is_final and each.outcome is Outcome.OK for each in history.operations()[earlier:]):
            self.findings.append(f"{self.name} answers no final read")

    @property
    def note(self) -> str:
        return f"{self.name}: {', '.join(f'{what} ×{count}' for what, count in sorted(self._counts.items()))}"


def check_devices(devices: Sequence[Device]) -> CheckResult:
    findings = tuple(finding for device in devices for finding in device.findings)
    return CheckResult(check=CHECK_DEVICES, verdict=verdict_of(findings, checked=Checked(len(devices), "device")))
