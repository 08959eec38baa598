"""Final checks of leaderless and multi-leader keyspaces: replicas are equal, and the clients' history is valid."""

from collections.abc import Iterable, Iterator

from msgspec import json
from msgspec.structs import replace

from chaos.checkers import convergence
from chaos.models.crdt import Value, key_histories
from chaos.recording import CheckResult
from chaos.simulation.checks.final_checks import FinalChecks
from chaos.simulation.checks.leaderless_disk_state import replicas_of
from chaos.simulation.checks.leaderless_invariants import LeaderlessInvariants
from chaos.simulation.checks.membership_invariants import ONE_OWNER
from chaos.simulation.checks.multileader_invariants import MultileaderInvariants
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.config.run_config import RunConfig
from chaos.workloads.causal_register import CausalRegisters
from chaos.workloads.crdt import MergedValues
from kvstore.client.api.space import AsyncSpace
from kvstore.clocks.causality import Versions
from kvstore.clocks.encoding import decode, encode, may_expire
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.ids import Millis, NodeId, PartitionId
from kvstore.crdt.maps import NEVER
from kvstore.faults.catalog import CLIENT_NETWORK_FAULTS, NETWORK_FAULTS, PARTITIONS, PROCESSES
from kvstore.faults.units import MILLI, SECOND
from kvstore.node.causal.causal_partition import CausalPartition
from kvstore.node.causal.merkle_tree import StateTree
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.step.requests import AdminResult, Answer, Scrubbed, ScrubRequest
from kvstore.partitioning.hashing import key_hash, record_digest
from kvstore.replication.merkle import Tree
from kvstore.replication.multileader.conflict_policies import build_versions
from kvstore.sim.machine import Machine

PAGE = 1_000
Records = tuple[tuple[bytes, bytes], ...]


class LeaderlessConvergence(FinalChecks):
    """Waits until anti-entropy has made all replicas of each partition equal."""

    def _max_nodes_down(self) -> int:
        if self._config.alters_quorums:
            return 0
        keyspace = self._config.keyspace
        counts = [
            self._fewest_replicas(partition_id) or keyspace.replicas for partition_id in self._traffic.partition_ids
        ]
        fewest = min(counts, default=keyspace.replicas)  # the keyspace may not exist yet
        keyspace = replace(keyspace, replicas=fewest)
        return min((len(self._cluster.names) - 1) // 2, max(0, fewest - max(keyspace.r, keyspace.w)))

    def _fewest_replicas(self, partition_id: PartitionId) -> int:
        """Return the size of a partition. During a change, requests need their quorum of both sets."""
        replicas = self._cluster.ring.replica_set(partition_id) if self._cluster.ring is not None else None
        if replicas is None or replicas.change is None:
            return len(replicas_of(self._cluster, partition_id))
        return min(len(replicas.change.before), len(replicas.change.after))

    def _replace_bad_disks(self) -> None:
        """Keep the disks: the other replicas must repair what is damaged."""

    def _check_with_minority_down(self) -> None:
        if not any(machine.has_bit_rot for machine in self._cluster.machines.values()):
            super()._check_with_minority_down()

    # --- damage -------------------------------------------------------------------------------------------------------

    def _repair(self, machine: Machine) -> None:
        """Scrub the machine's disk until nothing is damaged. Raises Violation after the timeout."""
        cluster = self._cluster
        deadline = cluster.now + self.timeout
        while cluster.now < deadline:
            if machine not in cluster.in_service():
                return  # it has left the cluster

            responses: list[Answer | None] = []
            request = ScrubRequest(machine.name)
            machine.request(cluster.new_request_id(), request, self.timeout // MILLI, responses.append)
            self._run_for(self.timeout, lambda responses=responses: bool(responses))  # type: ignore[misc]

            report = responses[0] if responses else None
            if isinstance(report, AdminResult) and not json.decode(report.json, type=Scrubbed).damaged:
                machine.has_bit_rot = False
                return
            self._run_for(100 * MILLI)

        raise Violation(
            "damaged rows are repaired",
            f"{machine.name} still has damaged rows: {responses}; {self._describe_cluster()}",
        )

    # --- agreement ----------------------------------------------------------------------------------------------------

    def _check_convergence(self, when: str) -> None:
        for machine in self._cluster.in_service():
            if machine.has_bit_rot:
                self._repair(machine)
        super()._check_convergence(when)

    def _is_up_to_date(self, machine: Machine) -> bool:
        return self._is_raft_up_to_date(machine)

    def _has_converged(self) -> bool:
        """Return whether the metadata group is up to date, no hints are left, and replicas have equal records."""
        if not super()._has_converged() or any(self._hints(machine) for machine in self._cluster.up()):
            return False
        return all(len({*self._records(partition_id).values()}) == 1 for partition_id in self._traffic.partition_ids)

    def _hints(self, machine: Machine) -> int:
        """Return how many hints a node without a replica keeps for replicas that were down."""
        return sum(machine.node.replicas.hint_stores.hints().values()) if machine.node is not None else 0

    def _records(self, partition_id: PartitionId) -> dict[str, Records]:
        """Return all records, by replica."""
        found: dict[str, Records] = {}
        outside = {name: machine for name, machine in self._cluster.offline_leaders.items() if machine.keyspace}
        for name in (*replicas_of(self._cluster, partition_id), *outside):
            node = (outside.get(name) or self._cluster.machines[name]).node
            own = (
                outside[name].own_partition_id(self._traffic.partition_ids.index(partition_id))
                if name in outside
                else partition_id
            )
            host = node.replicas.causal_partition(own) if node is not None and own is not None else None
            if host is None:
                found[name] = ((b"no replica is here", name.encode()),)
                continue
            records = _all_records(host)
            if isinstance(host, MultileaderPartition):
                wall = (outside.get(name) or self._cluster.machines[name]).wall_at(self._cluster.now)
                records = [each for each in _without_expiring(records) if not _is_future_tombstone(each[1], wall)]
            found[name] = tuple(records)
        return found

    def _check_replicas(self, when: str) -> None:
        verdict = convergence.check(
            {partition_id: self._records(partition_id) for partition_id in self._traffic.partition_ids}
        )
        self._traffic.require_valid(CheckResult(check="convergence", verdict=verdict))
        self._check_trees(when)
        self._check_placement_of_keys()
        self._check_values()

    def _check_values(self) -> None:
        """Check that the value of each key is the result of its writes. Raises Violation."""
        raise NotImplementedError

    def _check_placement_of_keys(self) -> None:
        for partition_id in self._traffic.partition_ids:
            for key, _ in next(iter(self._records(partition_id).values())):
                if self._traffic.partition_id_of(key.decode()) != partition_id:
                    raise Violation(ONE_OWNER, f"group {partition_id} has {key!r}, which belongs to another partition")

    def _check_trees(self, when: str) -> None:
        """Check that each Merkle tree, updated with every change, equals a tree built now."""
        for partition_id in self._traffic.partition_ids:
            for name in replicas_of(self._cluster, partition_id):
                node = self._cluster.machines[name].node
                host = node.replicas.causal_partition(partition_id) if node is not None else None
                counted = host.state.tree if host is not None else None
                if host is None or not isinstance(counted, StateTree) or not counted.is_complete:
                    continue
                fresh = Tree(counted.tree.bits)
                for key, record in _all_records(host):
                    hashed = key_hash(key)
                    fresh.change(hashed, 0, record_digest(hashed, record))
                if fresh.root != counted.tree.root:
                    raise Violation(
                        "Merkle trees match the records",
                        f"{when}: group {partition_id}: not on {name}",
                    )

    def _known(self, keys: Iterable[str]) -> dict[str, Versions]:
        """Return the versions of each of these keys, now that all replicas agree."""
        records: dict[bytes, bytes] = {}
        for partition_id in self._traffic.partition_ids:
            records |= dict(next(iter(self._records(partition_id).values())))
        return {key: decode(records[key.encode()]) for key in keys if key.encode() in records}


def _all_records(host: CausalPartition) -> list[tuple[bytes, bytes]]:
    records: list[tuple[bytes, bytes]] = []
    start = b""
    more = True
    while more:
        page, start = host.state.page(start, b"", PAGE, 1 << 30)
        records += page
        more = bool(start)
    return records


def _is_future_tombstone(record: bytes, wall: Millis) -> bool:
    """Return whether a record is a tombstone from a clock that was ahead. Each leader collects it by its own clock."""
    return all(each.value is None and wall_of(Timestamp(each.timestamp)) > wall for each in decode(record).siblings)


def _without_expiring(records: list[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records without values that expire. Each leader drops expired values by its own clock, so these may
    differ at the end. A CRDT without a deadline has the expiry `NEVER`.
    """
    for key, record in records:
        if not may_expire(record):
            yield key, record
        elif left := [each for each in decode(record).siblings if each.expires in (0, NEVER)]:
            yield key, encode(build_versions(left))


def _may_forget_operations(config: RunConfig) -> bool:
    """Return whether replicas may lose their disks, move, or have clocks that jump beyond the age of operations."""
    harmless = {*PROCESSES, *PARTITIONS, *NETWORK_FAULTS, *CLIENT_NETWORK_FAULTS, "slow-disk", "lagging-disk"}
    moves = config.move_pause_ms or config.member_pause_ms or config.alter_pause_ms or config.partitions_max
    return bool(moves) or config.has_long_absence or not harmless.issuperset(config.fault_kinds)


class LeaderlessFinalChecks(LeaderlessConvergence):
    """Final checks of registers: the writes that no other write replaced are left."""

    def _check_values(self) -> None:
        (workload,) = self._traffic.workloads
        assert isinstance(workload, CausalRegisters), "the keyspace has plain values"
        if self._traffic.repeats_requests and isinstance(self._invariants, LeaderlessInvariants):
            workload.executed_twice = self._invariants.executed_twice
        assert isinstance(self._invariants, LeaderlessInvariants | MultileaderInvariants), "there is no single leader"
        workload.learn_executions({sibling: at / SECOND for sibling, at in self._invariants.logged_at.items()})
        histories = workload.key_histories(self._traffic.history(workload))
        for history in histories:
            history.may_have_twins = workload.is_lww or _may_forget_operations(self._config)
        known = self._known(str(history.key) for history in histories)
        self._traffic.require_valid(
            workload.check_final(histories, {key: workload.versions_in(each) for key, each in known.items()})
        )


class MultileaderFinalChecks(LeaderlessFinalChecks):
    """Final checks of multileader registers: with last writer wins, dropped values must be in a ledger."""

    def _check_values(self) -> None:
        (workload,) = self._traffic.workloads
        assert isinstance(workload, CausalRegisters), "the keyspace has plain values"
        assert isinstance(self._invariants, MultileaderInvariants), "this mode has its own invariants"
        workload.executed_twice = self._invariants.executed_again_after_disk_loss()
        super()._check_values()
        if self._config.keyspace.conflicts == "lww":
            self._invariants.check_ledgers()


class MergedValueFinalChecks(LeaderlessConvergence):
    """Final checks of merged values: each equals the result of its writes, on every replica."""

    async def _write_probe(self, db: AsyncSpace[bytes], key: str) -> None:
        if self._config.keyspace.merges:
            await db.flag(key).enable()
        else:
            await super()._write_probe(db, key)

    def _check_values(self) -> None:
        for workload in self._traffic.workloads:
            assert isinstance(workload, MergedValues), "the keyspace merges values"
            histories = key_histories(self._traffic.history(workload))
            final: dict[str, Value | None] = {}
            for key in (str(history.key) for history in histories):
                values = {name: self._value_on(workload, name, key) for name in self._replicas_of(key)}
                if len(set(values.values())) > 1:
                    raise Violation("merged values agree", f"{key}: {values}")
                final[key] = next(iter(values.values()))
            self._traffic.require_valid(workload.check_final(histories, final))

    def _replicas_of(self, key: str) -> tuple[NodeId, ...]:
        return replicas_of(self._cluster, self._traffic.partition_id_of(key))

    def _value_on(self, workload: MergedValues, name: NodeId, key: str) -> Value | None:
        """Return the value that a replica computes from its record."""
        node = self._cluster.machines[name].node
        host = node.replicas.causal_partition(self._traffic.partition_id_of(key)) if node is not None else None
        assert host is not None, "all are up at the end"
        record = host.state.record(key.encode())
        if record and host.merger is not None:
            wall = self._cluster.machines[name].wall_at(self._cluster.now)
            record = host.merger.merge_for_reader(record, wall)
        return workload.value_in(decode(record)) if record else None
