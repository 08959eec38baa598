"""Invariants of leaderless partitions: an acknowledged write is on W disks, and responses fit their requests.

A value with a time to live is returned until it has expired by the coordinator's clock, and not afterwards.

All other guarantees are checked from the clients' history (`chaos.checkers.siblings`, `regular`,
`leaderless_durability`). The metadata group is checked as in mode leader.
"""

import msgspec

from chaos.checkers.excuses import Excused, Reason
from chaos.simulation.checks.disk_losses import check_refused_key, was_flipped
from chaos.simulation.checks.intent_invariants import IntentInvariants
from chaos.simulation.checks.invariants import Invariants
from chaos.simulation.checks.leaderless_disk_state import DiskView, is_leaderless
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.checks.tombstone_invariants import TombstoneInvariants, logged_steps
from kvstore.clocks.causality import EMPTY_VERSIONS, Sibling, Versions, covers
from kvstore.clocks.encoding import decode
from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import Corruption
from kvstore.core.ids import ClientId, NodeId, OperationId, PartitionId
from kvstore.core.write_status import Status
from kvstore.crdt.state import EMPTY_EXPIRES
from kvstore.data_model.commands import decode_batch, decode_results
from kvstore.faults.units import Micros
from kvstore.node.step.effects import Effects
from kvstore.node.step.requests import (
    Acks,
    Answer,
    Found,
    ReadLevel,
    ReadRequest,
    Receipt,
    Request,
    Sloppy,
    WriteRequest,
    Written,
)
from kvstore.partitioning.keyspaces import REPLICAS_MAX
from kvstore.partitioning.replica_change import ReplicaSet
from kvstore.replication.quorum import majority
from kvstore.sim.cluster import Simulator
from kvstore.sim.machine import Machine

_FOUND = msgspec.msgpack.Decoder(list[bytes | None])


class LeaderlessInvariants(Invariants):
    """Adds the invariants of leaderless partitions to `Invariants`."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster: Simulator
        self._tombstones: TombstoneInvariants
        self._views: dict[tuple[NodeId, PartitionId], DiskView] = {}
        self._intents = IntentInvariants(self, self._view)
        self.alters_quorums = False
        self._first_answers: dict[bytes, Written] = {}
        self.logged_at: dict[Sibling, Micros] = {}
        """When a replica first logged each copy of a write."""
        self.executed_twice: set[OperationId] = set()
        """Operations that two coordinators have acknowledged, each with a timestamp of its own."""

    def set_cluster(self, cluster: Simulator) -> None:
        super().set_cluster(cluster)
        self.cluster = cluster
        self._tombstones = TombstoneInvariants(cluster, self._view, self.placement.splits)

    def stepped(self, machine: Machine, effects: Effects) -> None:
        self.placement.observe(machine)
        for partition_id, step in logged_steps(machine, effects.batch) if effects.batch is not None else ():
            self._tombstones.check_step(machine, partition_id, step)
            for sibling in (each for _, record in step.records for each in decode(record).siblings):
                self.logged_at.setdefault(sibling, machine.now)
        super().stepped(machine, effects)
        self._intents.observe(machine.now)

    def replied(self, machine: Machine, request: Request, answer: Answer, asked_at: Micros) -> None:
        if request.group in self.placement.splits.switched_at:
            self.placement.splits.check_late_answer(PartitionId(request.group), answer, asked_at)
            return
        if not is_leaderless(self.cluster, PartitionId(request.group)):
            super().replied(machine, request, answer, asked_at)
            return

        self.replies += 1
        check_refused_key(self.machines.values(), answer)
        if isinstance(answer, Written) and isinstance(request, WriteRequest):
            self.placement.splits.check_executed_once(machine, request, answer)
            self._check_stored(machine, request, answer, asked_at)
            self._record_executions(request, answer)
        elif isinstance(answer, Found) and isinstance(request, ReadRequest):
            history = self.placement.sets_since(request.group, asked_at)
            self._check_quorum(request.read_quorum or self._quorums_of(request.group)[0], answer.receipt, history)
            found = _FOUND.decode(answer.versions)
            if len(found) != len(request.keys):
                raise Violation("responses match requests", f"{machine.name} answers {request} with {answer}")
            if answer.receipt.node == machine.name:
                for key, record in zip(request.keys, found, strict=True):
                    versions = decode(record) if record else EMPTY_VERSIONS
                    self._check_expiry(machine, request.group, key, versions, answer.receipt)

    def _check_written(self, machine: Machine, request: WriteRequest, answer: Written, asked_at: Micros) -> None:
        super()._check_written(machine, request, answer, asked_at)
        self._intents.check_commit(request, answer)

    def _check_read(self, machine: Machine, request: ReadRequest, answer: Found, asked_at: Micros) -> None:
        if request.group in self._intents.owners and request.level == ReadLevel.LINEARIZABLE and not request.lock:
            self._check_latest(request, answer.receipt, asked_at)
            self._intents.check_read(request, answer)
        else:
            super()._check_read(machine, request, answer, asked_at)

    def _record_executions(self, request: WriteRequest, answer: Written) -> None:
        first = self._first_answers.setdefault(request.commands, answer)
        if first.receipt.node != answer.receipt.node:
            batch = decode_batch(request.commands)
            results = zip(batch.commands, decode_results(first.results), decode_results(answer.results), strict=True)
            self.executed_twice.update(
                OperationId(ClientId(batch.client), command.sequence)
                for command, one, other in results
                if one.timestamp != other.timestamp
            )

    @staticmethod
    def _check_expiry(
        machine: Machine, partition_id: PartitionId, key: bytes, returned: Versions, receipt: Receipt
    ) -> None:
        """Check that no expired value is returned, and that no value is returned as deleted too early."""
        wall = max(machine.wall_at(machine.stepped_at), wall_of(Timestamp(receipt.stamp)))
        host = machine.node.replicas.leaderless_partition(partition_id) if machine.node is not None else None
        try:
            known = {each.dot: each for each in host.state.known(key).siblings} if host is not None else {}
        except Corruption:  # the coordinator's own row is damaged; the response comes from other replicas
            known = {}
        if (
            host is not None
            and host.replica.state.settings.merges
            and known.keys() != {each.dot for each in returned.siblings}
        ):
            known = {}  # the siblings of a CRDT are merged for readers, and expire together

        for sibling in returned.siblings:
            really = known.get(sibling.dot, sibling)
            if really.renewed != sibling.renewed:
                really = sibling  # the renewal has arrived during the read
            if really.expires == EMPTY_EXPIRES:
                continue  # an empty CRDT, kept as a record of what was removed
            is_over = 0 < really.expires <= wall
            if sibling.value is not None and is_over:
                raise Violation(
                    "expired values are not returned", f"{machine.name} returns {key!r} at {wall}: {really}"
                )
            if sibling.value is None and really.value is not None and not is_over:
                raise Violation("no early expiry", f"{machine.name} hides {key!r} at {wall}: {really}")

    def _quorums_of(self, partition_id: PartitionId) -> tuple[int, int]:
        """Return the smallest (R, W) that the partition's keyspace may have had; 0: a majority."""
        place = self.cluster.ring.place_of(partition_id) if self.cluster.ring is not None else None
        assert place is not None, "the group is in the ring"
        if self.alters_quorums and (created := place.keyspace.created) is not None:
            return 1, created.write_quorum  # see `alterations.py`
        return place.keyspace.settings.read_quorum, place.keyspace.settings.write_quorum

    def _is_sloppy(self, partition_id: PartitionId) -> bool:
        place = self.cluster.ring.place_of(partition_id) if self.cluster.ring is not None else None
        return place is not None and place.keyspace.settings.sloppy

    @staticmethod
    def _check_quorum(requested: int, receipt: Receipt, history: list[ReplicaSet]) -> None:
        """Check a receipt against the fewest replicas that the partition had during the request."""
        sets = [each.replicas for each in history]
        sets += [nodes for each in history if each.change for nodes in (each.change.before, each.change.after)]
        fewest = min(map(len, sets), default=1)
        needed = min(requested, fewest) or majority(fewest)
        if receipt.acknowledged < needed:
            raise Violation("responses have a quorum", f"{receipt} has fewer than {needed} acknowledgements")

    def _check_stored(self, machine: Machine, request: WriteRequest, answer: Written, asked_at: Micros) -> None:
        """Check that each acknowledged write is on the disks of as many replicas as the request required."""
        receipt = answer.receipt
        allowed = self._is_sloppy(request.group) if request.sloppy == Sloppy.DEFAULT else request.sloppy == Sloppy.YES
        if receipt.sloppy and not allowed:
            raise Violation("strict quorums count no hints", f"{receipt} answers a request that is not sloppy")
        history = self.placement.sets_since(request.group, asked_at)
        if receipt.sloppy or not history or (len(history) > 1 and receipt.node != machine.name):
            return  # a forwarded answer may be from an earlier step of a change
        own = {Acks.MAJORITY: 0, Acks.ALL: REPLICAS_MAX}.get(Acks(request.acks), self._quorums_of(request.group)[1])
        batch = decode_batch(request.commands)
        for command, result in zip(batch.commands, decode_results(answer.results), strict=True):
            if result.status == Status.WRITTEN:
                self._check_quorum(request.write_quorum or own, receipt, history)
                operation = (batch.client, command.sequence, result.timestamp)
                for replicas in _read_later(history[-1]):
                    needed = min(request.write_quorum or own, len(replicas)) or majority(len(replicas))
                    is_kept_alone = needed == 1 and _delivers_later(history[-1], receipt.node)
                    disks = (NodeId(receipt.node), *replicas) if is_kept_alone else replicas
                    self._check_on_disks(request.group, disks, operation, command.key, receipt.node, needed, asked_at)

    def _check_on_disks(
        self,
        partition_id: PartitionId,
        replicas: tuple[NodeId, ...],
        operation: tuple[int, int, int],
        key: bytes,
        coordinator: str,
        needed: int,
        asked_at: Micros,
    ) -> None:
        """Check one write; `operation` is (client, sequence, timestamp). A write that has been replaced
        already passes.
        """
        node = self.machines[NodeId(coordinator)].node
        host = node.replicas.leaderless_partition(partition_id) if node is not None else None
        try:
            known = host.state.known(key) if host is not None else EMPTY_VERSIONS
        except Corruption:
            return  # only the coordinator's row tells the dot of the write

        dots = [each.dot for each in known.siblings if (*each.operation, each.timestamp) == operation]
        # Two tries may have the same timestamp by chance: then the acknowledgement refers to one of them.
        found = [
            [name for name in replicas if covers(self._view(name, partition_id).versions_of(key).context, dot)]
            for dot in dots
        ]
        have = max(found, key=len, default=list(replicas))
        if host is not None:
            rounds = host.replica.state.gc_epochs.collected
            have += [
                name for name in replicas if name not in have and self._has_collected(name, partition_id, key, rounds)
            ]
        if len(have) >= needed:
            return

        # Too few copies are excused only if faults of disks can explain the missing ones.
        others = (self.machines[name] for name in replicas if name not in have)
        if len(have) + sum(self.losses.overlaps(each, asked_at) or was_flipped(each, key) for each in others) < needed:
            raise Violation(
                "acknowledged is on disk",
                f"group {partition_id}: {coordinator} acknowledges {operation} on {key!r}, "
                f"which requires {needed} disks; "
                f"it is on those of {have}, of {list(replicas)}",
            )
        self.excused.add(Excused(Reason.LOST_COPY, f"{operation} on {key!r}"))

    def _has_collected(self, name: NodeId, partition_id: PartitionId, key: bytes, rounds: int) -> bool:
        """Return whether a replica has completed a collection of tombstones that the coordinator does not know of,
        and has no record of the key: then all replicas had its tombstone on disk.
        """
        node = self.machines[name].node
        host = node.replicas.leaderless_partition(partition_id) if node is not None else None
        if host is None or was_flipped(self.machines[name], key):
            return False
        return host.replica.state.gc_epochs.collected > rounds and not host.state.record(key)

    def _view(self, name: NodeId, partition_id: PartitionId) -> DiskView:
        view = self._views.get((name, partition_id))
        if view is None:
            view = self._views[name, partition_id] = DiskView(self.machines[name], partition_id)
        return view


def _delivers_later(replicas: ReplicaSet, node: str) -> bool:
    """Return whether the node's replica was or is being rebuilt. It keeps its writes, but joins no larger quorum."""
    return node in replicas.lineage.missed or (replicas.change is not None and node in replicas.change.without)


def _read_later(replicas: ReplicaSet) -> list[tuple[NodeId, ...]]:
    """Return the sets of replicas that reads may query from now on, and that get no other copy of a new write."""
    change = replicas.change
    if change is not None and change.present_step.name in ("copying", "switching"):
        return [change.before, change.after]
    return [replicas.replicas]
