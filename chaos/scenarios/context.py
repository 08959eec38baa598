"""What a scenario can observe, wait for and do. The scenarios of Raft groups are in `raft.py`."""

from collections.abc import Callable, Generator
from dataclasses import dataclass, replace
from random import Random

from chaos.nemesis.limits import FaultLimits
from chaos.nemesis.recorder import FaultRecorder, ScenarioRequest
from chaos.simulation.config.run_config import RunConfig
from chaos.simulation.step_events import StepEvent
from kvstore.core.ids import METADATA_PARTITION, NodeId, PartitionId
from kvstore.faults import (
    ClientWeather,
    Crash,
    Fault,
    Mend,
    Partition,
    Pause,
    Restart,
    Resume,
    SlowDisk,
    Suspend,
    Weather,
    WipeDisk,
    isolated,
)
from kvstore.faults.units import MILLI, SECOND, Micros
from kvstore.sim.cluster import Simulator


@dataclass(frozen=True, slots=True)
class Trigger:
    """Condition that a scenario waits for: the first event that `fits`, or a timeout in microseconds."""

    timeout: Micros
    fits: Callable[[StepEvent], bool] | None = None


ScenarioSteps = Generator[Trigger, StepEvent | None]


class ScenarioContext:
    """State and actions of one running scenario."""

    def __init__(
        self, cluster: Simulator, config: RunConfig, limits: FaultLimits, rng: Random, recorder: FaultRecorder
    ) -> None:
        self.cluster = cluster
        self.rng = rng
        self._limits = limits
        self._recorder = recorder
        self.inject = recorder.inject
        raft = config.cluster.raft
        self.heartbeat_interval: Micros = raft.heartbeat_ms * MILLI
        self.election_timeout_min: Micros = raft.election_timeout_ms_min * MILLI
        self.round_trip_max: Micros = 2 * config.cluster.network.delay_us_max
        self.election_timeout_max: Micros = raft.election_timeout_ms_max * MILLI
        self.undo: list[Callable[[], None]] = []
        self.set_partition(self._some_partition())
        self._client = rng.getrandbits(62)
        self._writes = 0
        self._client_network = config.load.behavior.network
        self._fsync_us = config.cluster.fsync_us
        self._suspends = config.suspends

    def _some_partition(self) -> PartitionId:
        ring = self.cluster.ring
        partition_ids = (
            [partition.id for keyspace in ring.keyspaces for partition in keyspace.partitions] if ring else []
        )
        if not partition_ids or self.rng.random() < 0.1:
            return METADATA_PARTITION
        return self.rng.choice(partition_ids)

    def set_partition(self, partition_id: PartitionId) -> None:
        """Run the scenario on this partition."""
        place = self.cluster.ring.place_of(partition_id) if self.cluster.ring is not None else None
        self.partition_id = partition_id
        self._place = place
        self.voters = list(place.partition.replicas) if place is not None else self.cluster.names

    @property
    def leader(self) -> NodeId | None:
        """The leader of the scenario's partition."""
        return self.cluster.leader_of(self.partition_id)

    def concerns_partition(self, event: StepEvent) -> bool:
        """Return whether the event is one of the scenario's partition, or of the Raft group that has it."""
        node = self.cluster.machines[event.node].node
        host = node.replicas.raft_group(self.partition_id) if node is not None else None
        return event.replica_set_id == (self.partition_id if host is None else host.id)

    def others(self, *nodes: NodeId) -> list[NodeId]:
        """Return all other voters, in random order."""
        others = [name for name in self.voters if name not in nodes]
        return self.rng.sample(others, len(others))

    # --- triggers -----------------------------------------------------------------------------------------------------

    def after(self, low: float, high: float) -> Trigger:
        """Return a trigger after a random time between these bounds, in election timeouts."""
        return Trigger(int(self.rng.uniform(low, high) * self.election_timeout_max))

    def when(self, what: str, timeout: float, *, by: NodeId | None = None, not_by: NodeId | None = None) -> Trigger:
        """Return a trigger for an event of the partition, by one node or by any but one. The timeout is in election
        timeouts.
        """

        def fits(event: StepEvent) -> bool:
            if event.name != what or event.node == not_by or not self.concerns_partition(event):
                return False
            return by is None or event.node == by

        return Trigger(int(timeout * self.election_timeout_max), fits)

    # --- faults -------------------------------------------------------------------------------------------------------

    def cut(self, partition: Partition) -> Callable[[], None]:
        """Cut links. Return a function that restores them; it is called at the end of the scenario in any case."""
        self.inject(partition)
        return self._once(Mend(partition))

    def _once(self, fault: Fault) -> Callable[[], None]:
        """Return a function that injects the fault on its first call. It is also called at the end of the scenario."""
        done = False

        def do() -> None:
            nonlocal done
            if not done:
                done = True
                self.inject(fault)

        self.undo.append(do)
        return do

    def isolate(self, node: NodeId, holds: bool = False) -> Callable[[], None]:
        return self.cut(isolated(node, self.cluster.names, holds))

    def one_way(self, links: list[tuple[NodeId, NodeId]], holds: bool) -> Callable[[], None]:
        return self.cut(Partition("one-way", tuple(links), holds))

    def pause(self, node: NodeId) -> Callable[[], None]:
        self.inject(Suspend(node) if self._suspends else Pause(node))
        return self._once(Resume(node))

    def crash(self, *nodes: NodeId) -> Callable[[], None]:
        """Cut the power of these nodes; most unsynced writes are lost."""
        self.inject(Crash(nodes, torn=self.rng.random() < 0.2))
        return self._once(Restart(nodes))

    def wipe(self, node: NodeId) -> Callable[[], None] | None:
        """Lose the node's disk. Return None, and do nothing, if the fault limits forbid it."""
        if not self._limits.may_wipe(node):
            return None
        self.inject(WipeDisk(node))
        return self._once(Restart((node,)))

    def repeat_frames(self) -> None:
        """Repeat many frames, until the end of the scenario."""
        faults = self.cluster.network.faults
        self.inject(Weather(replace(faults, repeat_per_mille=400, repeat_us_max=6 * self.heartbeat_interval)))
        self._once(Weather(faults))

    def drop_client_messages(self) -> None:
        """Lose all requests of the workload and their responses, until the end of the scenario."""
        self.inject(ClientWeather(replace(self._client_network, loss_per_mille=1000)))
        self._once(ClientWeather(self._client_network))

    def hang_disk(self, node: NodeId) -> Callable[[], None]:
        self.inject(SlowDisk(node, 2 * self.election_timeout_max, 2 * self.election_timeout_max + SECOND))
        return self._once(SlowDisk(node, *self._fsync_us))

    # --- client requests ----------------------------------------------------------------------------------------------

    def write_new_read_old(self, old: NodeId, elections: float) -> ScenarioSteps:
        """Write at the current leader and read at the old one, for this number of election timeouts."""
        end = self.cluster.now + int(elections * self.election_timeout_max)
        while self.cluster.now < end:
            leader = self.leader
            if leader is not None and leader != old:
                self.write(leader)
            self.read(old)
            yield Trigger(max(2 * MILLI, self.election_timeout_max // 50))

    def read(self, node: NodeId) -> None:
        self._request("read", node)

    def read_snapshot(self, node: NodeId) -> None:
        """Send a snapshot read as of now. Later writes must not change what exists at its timestamp."""
        self._request("snapshot read", node)

    def write(self, node: NodeId) -> None:
        self._writes += 1
        self._request("write", node, self._client, self._writes)

    def _request(self, what: str, node: NodeId, client: int = 0, number: int = 0) -> None:
        """Send a request for a key of the partition, without waiting for a response. The metadata group has no keys."""
        if self._place is None:
            return
        place = self._place
        key = next(key for key in _KEYS if place.keyspace.partition_of(key.encode()) == place.number)
        self._recorder.apply(ScenarioRequest(what, node, key, self.partition_id, client, number))


_KEYS = [f"bystander{number}" for number in range(200)]
