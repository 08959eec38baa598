"""A simulated cluster whose steps are checked by the invariants."""

from chaos.simulation.checks.leaderless_invariants import LeaderlessInvariants
from chaos.simulation.checks.multileader_invariants import MultileaderInvariants
from kvstore.data_model.commands import Command, Kind, batch_of, encode
from kvstore.faults.units import SECOND
from kvstore.node.config import LeaderlessConfig, RaftConfig, StorageConfig
from kvstore.node.step.requests import CreateKeyspaceRequest, Failure, WriteRequest
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings, Simulator


class Checked:
    """A simulated cluster with invariants, and a keyspace of one partition."""

    def __init__(self, mode, **keyspace_settings):
        self.invariants = MultileaderInvariants() if mode == "multileader" else LeaderlessInvariants()
        settings = SimSettings(
            seed="false alarms",
            raft=RaftConfig(log_entries_max=16),
            storage=StorageConfig(flush_interval_ms=20),
            leaderless=LeaderlessConfig(collect_after_ms=1_000, exchange_interval_ms=200),
        )
        self.cluster = cluster = Simulator(settings, self.invariants)
        self.invariants.set_cluster(cluster)
        cluster.start()
        self.machines = list(cluster.machines.values())
        assert cluster.run_for(30 * SECOND, lambda: all(each.node and each.node.is_ready for each in self.machines))
        self.call(self.machines[0], CreateKeyspaceRequest(Settings("one", mode, 3, 1, **keyspace_settings)))
        cluster.run_for(SECOND)
        self.partition_id = cluster.ring.partition_of("one", b"k").id

    def call(self, machine, request):
        answers = []
        machine.request(self.cluster.new_request_id(), request, 10_000, answers.append)
        assert self.cluster.run_for(30 * SECOND, lambda: bool(answers)) and not isinstance(answers[0], Failure)
        return answers[0]

    def write(self, sequence, kind=Kind.PUT, key=b"k"):
        value = b"v" if kind is Kind.PUT else b""
        return WriteRequest(self.partition_id, encode(batch_of(7, 0, [Command(sequence, kind.value, key, value)])))
