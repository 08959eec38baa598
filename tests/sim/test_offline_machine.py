"""A cluster and an offline leader under faults: long disconnects, crashes, and compacted logs."""

from collections.abc import Callable
from random import Random

import pytest

from kvstore.core.commands import Command, Kind, batch_of, encode
from kvstore.core.ids import NodeId
from kvstore.node.config import KIB, MultileaderConfig, StorageConfig
from kvstore.node.requests.messages import CreateKeyspaceRequest, WriteRequest
from kvstore.placement.keyspaces import Settings
from kvstore.sim.cluster import SimSettings, Simulator
from kvstore.sim.faults import Crash, Heal, NetworkFaults, Restart
from kvstore.sim.machine import Machine, NullObserver
from kvstore.sim.offline_machine import OfflineMachine
from kvstore.sim.scheduler import MILLI, SECOND
from tests.support.seeds import heavy_after

PARTITIONS = 2


class Bond:
    """A cluster and a database outside, which has the keys that begin with `prefix`."""

    def __init__(self, seed: int, prefix: bytes) -> None:
        self.prefix, self.rng, self.sequence = prefix, Random(f"bond {seed}"), 0
        settings = SimSettings(
            seed=f"outside {seed}",
            storage=StorageConfig(flush_interval_ms=20),
            multileader=MultileaderConfig(log_bytes_max=KIB, stuck_ms=300),
            network=NetworkFaults(loss_per_mille=20, repeat_per_mille=20, reset_per_mille=5, in_order=seed % 2 == 0),
        )
        self.cluster = Simulator(settings)
        self.cluster.start()
        self.away = OfflineMachine(self.cluster, "away", NullObserver())
        self.away.start()
        self.until(lambda: all(machine.node is not None and machine.node.is_ready for machine in self.machines))
        create = CreateKeyspaceRequest(Settings("notes", "multileader", partitions=PARTITIONS), if_absent=True)
        while not self.has_notes:
            self.cluster.machines[NodeId("n1")].request(self.cluster.new_handle(), create, 1_000, lambda answer: None)
            self.cluster.run_for(SECOND, lambda: self.has_notes)
        self.away.join("notes", prefix)
        self.until(lambda: self.away.has_joined)

    @property
    def machines(self) -> list[Machine]:
        return [*self.cluster.machines.values(), self.away]

    @property
    def has_notes(self) -> bool:
        ring = self.cluster.ring
        return ring is not None and any(keyspace.name == "notes" for keyspace in ring.keyspaces)

    def until(self, holds: Callable[[], bool]) -> None:
        assert self.cluster.run_for(120 * SECOND, holds), "it never came to that"

    def write(self, machine: Machine) -> None:
        """A value, or a delete of what is there, for any key that the machine has."""
        node = machine.node
        if node is None or node.ring is None:
            return
        self.sequence += 1
        key = b"%s%d" % (self.prefix if machine is self.away else self.rng.choice((b"a", b"b")), self.rng.randrange(6))
        kind = Kind.DELETE if self.rng.random() < 0.2 else Kind.PUT
        command = Command(self.sequence, kind.value, key, b"" if kind is Kind.DELETE else b"%d" % self.sequence * 20)
        request = WriteRequest(node.ring.partition_of("notes", key).group, encode(batch_of(7, 0, [command])))
        machine.request(self.cluster.new_handle(), request, 1_000, lambda answer: None)

    def records(self, machine: Machine) -> list[dict[bytes, bytes]]:
        """By partition."""
        node = machine.node
        if node is None or node.ring is None:
            return []
        hosts = [node.replicas.multileader_partition(part.group) for part in node.ring.keyspace("notes").partitions]
        return [dict(host.state.page(b"", b"", 10_000, 1 << 30)[0]) for host in hosts if host is not None]

    def is_even(self) -> bool:
        first, *others = [self.records(machine) for machine in self.cluster.machines.values()]
        mine = [{key: record for key, record in part.items() if key.startswith(self.prefix)} for part in first]
        return len(first) == PARTITIONS and all(other == first for other in others) and self.records(self.away) == mine


@pytest.mark.parametrize("prefix", [b"", b"a"])
@pytest.mark.parametrize("seed", heavy_after(2, range(6)))
def test_cluster_and_offline_leader_converge(seed: int, prefix: bytes) -> None:
    bond = Bond(seed, prefix)
    cluster, away, rng = bond.cluster, bond.away, bond.rng
    for _ in range(300):
        bond.write(rng.choice(bond.machines))
        cluster.run_for(rng.choice((1, 10, 100)) * MILLI)
        what = rng.random()
        if what < 0.03:
            away.is_offline = not away.is_offline
        elif what < 0.05:
            away.crash(torn=True)
        elif what < 0.07:
            cluster.inject(Crash((rng.choice(cluster.names),)))
        elif what < 0.15:
            cluster.inject(Restart(tuple(cluster.names)))
            if away.node is None:
                away.start()
    cluster.inject(Heal())
    if away.node is None:
        away.start()
    away.is_offline = False
    bond.until(bond.is_even)
    assert sum(map(len, bond.records(away))) > 3
