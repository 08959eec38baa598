"""Simulated offline leader: a database outside the cluster that also leads the keyspace, and is often disconnected.

Its writes are part of the clients' history: at the end none may be lost, and all replicas must have them. The
invariants check each of its steps, as those of leaders in the cluster.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from chaos.runner.sim_cluster import PinnedTransport
from chaos.simulation.checks.multileader_invariants import MultileaderInvariants
from chaos.simulation.config.run_config import KEYSPACE
from chaos.simulation.driver import Driver
from chaos.workloads.causal_register import CausalRegisters
from kvstore.core.ids import NodeId, PartitionId
from kvstore.node.step.effects import Effects
from kvstore.sim.machine import Machine, NodeFailed, NullObserver
from kvstore.sim.offline_machine import OfflineMachine

if TYPE_CHECKING:
    from chaos.runner.recording_client import RecordingClient
    from chaos.simulation.traffic import Traffic

NAME: Final = "laptop"


class OfflineLeaderInvariants(NullObserver):
    """Checks the offline leader's partitions like others. Its metadata group is separate, and not checked."""

    def __init__(self, driver: Driver, partition_ids: list[PartitionId]) -> None:
        """`partition_ids` are the cluster's ids of the keyspace's partitions, in their order."""
        assert isinstance(driver.invariants, MultileaderInvariants), "only multileader keyspaces have offline leaders"
        self._driver = driver
        self._invariants = driver.invariants
        self._partition_ids = partition_ids

    def started(self, machine: Machine) -> None:
        self._driver.check(self._check, machine)

    def stepped(self, machine: Machine, effects: Effects) -> None:
        self._driver.check(self._check, machine)

    def _check(self, machine: Machine) -> None:
        node = machine.node
        assert node is not None, "a machine without a node does not step"
        self._invariants.check_leaders(
            machine, lambda partition_id: self._partition_ids[node.replicas.place_of(partition_id).number]
        )

    def failed(self, machine: Machine, reason: str) -> None:
        raise NodeFailed(machine.name, reason)


class OfflineLeaderDriver:
    """Writes to the offline leader, and connects, disconnects, crashes and restarts it."""

    def __init__(self, traffic: "Traffic") -> None:
        self._traffic = traffic
        self._rng = traffic.cluster.streams.stream(NAME)
        driver = traffic.cluster.observer
        assert isinstance(driver, Driver), "the driver has built the cluster"
        self._machine = OfflineMachine(traffic.cluster, NAME, OfflineLeaderInvariants(driver, traffic.partition_ids))

    async def run(self) -> None:
        """Use the offline leader until the run is closed; then connect it."""
        traffic = self._traffic
        machine = self._machine
        machine.start()
        if not await self._join():
            return
        workload = traffic.workloads[0]
        assert isinstance(workload, CausalRegisters), "other workloads have no offline leader"
        client = traffic.testbed.new_client(
            NodeId(NAME), name=f"client on {NAME}", endpoints=(f"{NAME}:1",), transport=PinnedTransport
        )
        me = traffic.recording_client(workload, NAME, client)
        while not traffic.closed:
            await self._pause()
            await self._take_turn(workload, me)
        machine.is_offline = False
        if machine.node is None:
            machine.start()

    async def _pause(self) -> None:
        await asyncio.sleep(self._rng.randint(1, 200) / 1000)

    async def _join(self) -> bool:
        """Join as soon as both sides are up. Return False if the run ends first."""
        while not self._traffic.closed:
            await self._pause()
            node = self._machine.node
            ring = self._traffic.cluster.ring
            if node is not None and node.is_ready and ring is not None and ring.keyspaces.get(KEYSPACE) is not None:
                self._machine.join(KEYSPACE)
                return True
        return False

    async def _take_turn(self, workload: CausalRegisters, me: "RecordingClient") -> None:
        machine = self._machine
        rng = self._rng
        what = rng.random()
        if machine.node is None:
            if what < 0.2:
                machine.start()
        elif what < 0.02:
            machine.crash(torn=rng.random() < 0.5)
        elif what < 0.06:
            machine.is_offline = not machine.is_offline
        elif machine.has_joined:
            await workload.change(me, rng.choice(("write", "write", "blind write")), rng.choice(workload.keys), 1)
