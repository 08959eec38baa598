"""Invariants of multileader partitions, checked at every step: a change set is applied after its causes, and only once.

The causes of a change set are not taken from its own metadata: they are everything that its leader had applied when the
change set was made. The rows that a leader reads from its disk at a start must be exactly the result of the writes that
it counts as applied. A write that is acknowledged must be on as many disks as the receipt states, and a version that a
read returns on that of its leader. With last writer wins, a late write never replaces a newer one whose tombstone was
collected. The metadata group is checked as in mode leader.
"""

from bisect import insort
from collections.abc import Callable, Iterable, Iterator
from functools import reduce
from operator import or_

import msgspec

from chaos.checkers.excuses import Excused, Reason
from chaos.simulation.checks.disk_losses import check_refused_key, was_flipped
from chaos.simulation.checks.invariants import Invariants
from chaos.simulation.checks.ledger_invariants import LedgerInvariants
from chaos.simulation.checks.multileader_disk_state import applied_on_disk
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.checks.spanning import batch_of
from chaos.simulation.checks.split_invariants import Child
from kvstore.clocks.causality import Context, Dot, Sibling, Versions, covers, includes, joined, write_order
from kvstore.clocks.encoding import decode
from kvstore.core.errors import Corruption
from kvstore.core.ids import ClientId, Index, NodeId, OperationId, PartitionId
from kvstore.core.write_status import Status
from kvstore.crdt.deltas import EMPTY_CONTEXT, without
from kvstore.crdt.deltas import decode as decode_delta
from kvstore.crdt.maps import NEVER, Fields, merged_fields
from kvstore.data_model.commands import decode_results
from kvstore.faults.units import Micros
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.node.step.effects import Effects
from kvstore.node.step.requests import Answer, Found, ReadRequest, Request, WriteRequest, Written
from kvstore.replication.multileader.change_sets import Change, LoggedChangeSet, decode_change_set
from kvstore.replication.multileader.conflict_policies import (
    CRDT,
    LAST_WRITER_WINS,
    Policy,
    build_crdt_versions,
    build_versions,
    encode_record,
)
from kvstore.replication.multileader.log import LoggedStep
from kvstore.sim.cluster import Simulator
from kvstore.sim.machine import Machine
from kvstore.transactions.causal_commits import DIGEST_BYTES

_FOUND = msgspec.msgpack.Decoder(list[bytes | None])
STEPS = 1_000_000


class KnownChangeSet:
    """A change set. `bit` is its place in the set of all change sets of its partition, `causes` a set of such bits."""

    __slots__ = ("bit", "causes", "causes_elsewhere", "changes")

    def __init__(self, bit: int, causes: int, changes: list[Change]) -> None:
        self.bit = bit
        self.causes = causes
        self.changes = changes
        self.causes_elsewhere: dict[PartitionId, int] = {}
        """What its leader had applied in other partitions."""


class Leader:
    """What was observed of one leader since its node started."""

    __slots__ = ("applied", "checked_upto", "host", "partition_id")

    def __init__(self, host: MultileaderPartition, partition_id: PartitionId, applied: int) -> None:
        """`partition_id` is that of the cluster. An offline leader has ids of its own."""
        self.host = host
        self.partition_id = partition_id
        self.applied = applied
        self.checked_upto = host.replica.state.persisted


class ChangeSetIndex:
    """All change sets of one partition."""

    def __init__(self) -> None:
        self.change_sets: dict[tuple[int, int], KnownChangeSet] = {}
        """By origin and last number."""
        self.operations: dict[tuple[int, int, int], list[Dot]] = {}
        """By (client, sequence, timestamp): the dots of the writes. Two tries may have the same timestamp by chance."""
        self._by_order: dict[bytes, list[tuple[Sibling, int]]] = {}
        """The writes of each key with the bits of their change sets, in the order of last writer wins."""
        self._count = 0
        self._outcome: tuple[int, dict[bytes, bytes]] = (0, {})

    def add(self, logged: LoggedChangeSet, causes: int) -> KnownChangeSet:
        changes = decode_change_set(logged.data).changes
        known = self.change_sets[logged.origin, logged.last] = KnownChangeSet(1 << self._count, causes, changes)
        self._count += 1
        for change in changes:
            operation = (*change.sibling.operation, change.sibling.timestamp)
            self.operations.setdefault(operation, []).append(change.sibling.dot)
            if not change.renewed:
                writes = self._by_order.setdefault(change.key, [])
                insort(writes, (change.sibling, known.bit), key=lambda write: write_order(write[0]))
        return known

    def inherited_by(self, child: Child) -> "ChangeSetIndex":
        """Return the change sets with which a child begins: all of them, each with the changes of the child's keys."""
        index = ChangeSetIndex()
        for name, known in self.change_sets.items():
            changes = [change for change in known.changes if child.has_key(change.key)]
            index.change_sets[name] = KnownChangeSet(known.bit, known.causes, changes)
        index.operations = {operation: list(dots) for operation, dots in self.operations.items()}
        index._by_order = {key: list(writes) for key, writes in self._by_order.items() if child.has_key(key)}
        index._count = self._count
        return index

    def last_write(self, key: bytes, applied: int) -> Sibling:
        """Return the write that wins among those of a key in these change sets. There must be one."""
        return next(sibling for sibling, bit in reversed(self._by_order[key]) if bit & applied)

    def covered(self, vector: Context) -> int:
        """Return the change sets that a vector covers, as bits."""
        found = 0
        for (origin, last), known in self.change_sets.items():
            if vector.get(origin, 0) >= last:
                found |= known.bit
        return found

    def records_after(self, applied: int, policy: Policy) -> dict[bytes, bytes]:
        """Return the records that result from these change sets. Cached: after a power cut all nodes have the same."""
        if applied != self._outcome[0]:
            self._outcome = applied, records_from(self.changes_in(applied), policy)
        return self._outcome[1]

    def changes_in(self, applied: int) -> Iterator[Change]:
        for known in self.change_sets.values():
            if known.bit & applied:
                yield from known.changes


class MultileaderInvariants(Invariants):
    """Adds the invariants of multileader partitions to `Invariants`."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster: Simulator
        self._change_sets: dict[PartitionId, ChangeSetIndex] = {}
        self._open_leaders: dict[tuple[NodeId, PartitionId], Leader] = {}
        self._just_applied: list[tuple[PartitionId, KnownChangeSet]] = []
        self._ledgers = LedgerInvariants()
        self._executed_on: dict[tuple[OperationId, NodeId], set[int]] = {}
        """By operation and node: the numbers of the node's disks on which it was executed."""
        self.logged_at: dict[Sibling, Micros] = {}
        """When a replica first logged each copy of a write."""

    def set_cluster(self, cluster: Simulator) -> None:
        super().set_cluster(cluster)
        self.cluster = cluster

    # --- steps --------------------------------------------------------------------------------------------------------

    def started(self, machine: Machine) -> None:
        super().started(machine)
        self.check_leaders(machine)

    def stepped(self, machine: Machine, effects: Effects) -> None:
        self.placement.observe(machine)
        self.check_leaders(machine)
        self._ledgers.observe(machine, effects)
        super().stepped(machine, effects)

    def check_leaders(self, machine: Machine, in_cluster: Callable[[PartitionId], PartitionId] | None = None) -> None:
        """Check everything that the machine's leaders have logged since the last call. `in_cluster` translates the
        partition ids of an offline leader.
        """
        assert machine.node is not None, "a machine without a node does not step"
        for host in machine.node.replicas.multileader_partitions():
            partition_id = host.id if in_cluster is None else in_cluster(host.id)
            leader = self._open_leaders.get((machine.name, partition_id))
            if leader is None or leader.host is not host:
                leader = self._observe_leader(machine, host, partition_id)
            log = host.replica.state.log
            if log.last > leader.checked_upto:
                for index, step in log.after(leader.checked_upto, STEPS):
                    self._check_step(machine, leader, index, step)
                leader.checked_upto = log.last
        self._count_early_change_sets(machine)

    def _count_early_change_sets(self, machine: Machine) -> None:
        """Count the change sets that a step has applied before their causes in another partition of the same node."""
        for partition_id, known in self._just_applied:
            for other, causes in known.causes_elsewhere.items():
                leader = self._open_leaders.get((machine.name, other))
                if leader is not None and causes & ~leader.applied and _is_open(machine, leader):
                    self.excused.add(
                        Excused(Reason.OTHER_PARTITION, f"change set {known.bit.bit_length()} of {partition_id}")
                    )
        self._just_applied.clear()

    def _change_sets_of(self, partition_id: PartitionId) -> ChangeSetIndex:
        if partition_id not in self._change_sets:
            child = self.placement.splits.children.get(partition_id)
            self._change_sets[partition_id] = (
                self._change_sets_of(child.parent).inherited_by(child) if child else ChangeSetIndex()
            )
        return self._change_sets[partition_id]

    def _observe_leader(self, machine: Machine, host: MultileaderPartition, partition_id: PartitionId) -> Leader:
        """Start to observe a leader that was opened from its disk, and check its rows."""
        change_sets = self._change_sets_of(partition_id)
        replica = host.replica
        vector = replica.state.log.at(replica.state.persisted).vector
        actor = replica.state.actor

        # Its own change sets that the disk lacks were lost in a crash. No other leader may have applied them.
        for origin, last in [
            key for key in change_sets.change_sets if key[0] == actor and vector.get(actor, 0) < key[1]
        ]:
            lost = change_sets.change_sets[origin, last]
            applied_by = [
                name
                for (name, _), other in self._open_leaders.items()
                if other.partition_id == partition_id and name != machine.name and other.applied & lost.bit
            ]
            if applied_by and self.losses.is_recovering(machine):
                continue  # an older disk was restored: it gets what it lost from other leaders
            del change_sets.change_sets[origin, last]
            if applied_by:
                raise Violation(
                    "only durable change sets are replicated",
                    f"group {partition_id}: {applied_by[0]} has change set {origin:x}:{last}, "
                    f"which {machine.name} lost in a crash",
                )

        leader = self._open_leaders[machine.name, partition_id] = Leader(
            host, partition_id, change_sets.covered(vector)
        )
        if (
            not replica.state.is_recovering
            and replica.state.persisted == replica.state.log.last
            and not machine.has_bit_rot
        ):
            self._check_rows(machine, leader)
        return leader

    def _check_rows(self, machine: Machine, leader: Leader) -> None:
        """Check that the rows are the result of the change sets that count as applied."""
        host = leader.host
        partition_id = leader.partition_id
        expected = self._change_sets[partition_id].records_after(leader.applied, host.replica.state.settings.policy)
        found: dict[bytes, bytes] = {}
        start = b""
        more = True
        while more:
            page, start = host.state.page(start, b"", 0, 1 << 30)
            found.update(page)
            more = bool(start)
        keys = [key for key in found.keys() | expected.keys() if not _is_as_expected(found.get(key), expected.get(key))]
        if keys:
            raise Violation(
                "restored state matches applied change sets",
                f"group {partition_id}: {machine.name} has other versions of {sorted(keys)[:3]} than it has applied",
            )

    def _check_step(self, machine: Machine, leader: Leader, index: Index, step: LoggedStep) -> None:
        host = leader.host
        partition_id = leader.partition_id
        change_sets = self._change_sets[partition_id]
        if step.whole_from == index:  # it received the state of another leader, and then these change sets
            mine = (change_sets.change_sets.get((logged.origin, logged.last)) for logged in step.change_sets)
            leader.applied |= change_sets.covered(step.vector) & ~sum(known.bit for known in mine if known is not None)

        for logged in step.change_sets:
            known = change_sets.change_sets.get((logged.origin, logged.last))
            if known is None and logged.origin == step.actor:
                # The change set is new, so its causes are all that its leader has applied.
                known = change_sets.add(logged, leader.applied)
                self._record_execution(machine, partition_id, known)
                if any(not includes(step.vector, change.context) for change in known.changes):
                    raise Violation(
                        "writes follow reads",
                        f"group {partition_id}: {machine.name} accepts a write whose context it does not have",
                    )
            if known is None:
                raise Violation(
                    "only what was written is applied",
                    f"group {partition_id}: {machine.name} applies {logged.origin:x}:{logged.last}",
                )

            what = f"group {partition_id}: {machine.name} applies {logged.origin:x}:{logged.last} in entry {index}"
            if known.bit & leader.applied:
                raise Violation("exactly once", f"{what}, which it has applied already")
            if known.causes & ~leader.applied and not host.replica.state.is_recovering:
                raise Violation("causal order", f"{what} before its causes")

            leader.applied |= known.bit
            self._just_applied.append((partition_id, known))
            if host.replica.state.settings.policy is LAST_WRITER_WINS and not host.replica.state.is_recovering:
                self._check_winners(machine, leader, known)

    def _record_execution(self, machine: Machine, partition_id: PartitionId, known: KnownChangeSet) -> None:
        """Record where and when a new change set was made."""
        for (name, other), leader in self._open_leaders.items():
            if name == machine.name and other != partition_id and _is_open(machine, leader):
                known.causes_elsewhere[other] = leader.applied
        for sibling in (change.sibling for change in known.changes):
            operation = OperationId(ClientId(sibling.client), sibling.sequence)
            self._executed_on.setdefault((operation, machine.name), set()).add(machine.wipes)
            self.logged_at.setdefault(sibling, machine.now)

    def _check_winners(self, machine: Machine, leader: Leader, known: KnownChangeSet) -> None:
        for change in known.changes:
            winner = self._change_sets[leader.partition_id].last_write(change.key, leader.applied)
            if winner is change.sibling or change.sibling.value is None:
                continue
            try:
                is_kept = change.sibling in leader.host.state.known(change.key).siblings
            except Corruption:
                continue  # no reader gets this row
            if is_kept and was_flipped(machine, change.key):
                self.excused.add(Excused(Reason.DAMAGED_ROW, repr(change.key)))
            elif is_kept:
                what = f"{machine.name} keeps {change.sibling.dot} of {change.key!r}, but has applied {winner.dot}"
                raise Violation("deleted values stay deleted", f"group {leader.partition_id}: {what}")

    # --- responses ----------------------------------------------------------------------------------------------------

    def replied(self, machine: Machine, request: Request, answer: Answer, asked_at: Micros) -> None:
        if request.group in self.placement.splits.switched_at:
            self.placement.splits.check_late_answer(PartitionId(request.group), answer, asked_at)
            return
        place = self.cluster.ring.place_of(request.group) if self.cluster.ring is not None else None
        if place is None or place.keyspace.settings.mode != "multileader":
            super().replied(machine, request, answer, asked_at)
            return
        self.replies += 1
        check_refused_key(self.machines.values(), answer)
        if isinstance(answer, Written) and isinstance(request, WriteRequest):
            self.placement.splits.check_executed_once(machine, request, answer)
            self._check_stored(request, answer, request.write_quorum or place.keyspace.settings.w, asked_at)
        elif isinstance(answer, Found) and isinstance(request, ReadRequest):
            self._check_returned(request, answer, asked_at)

    def _check_stored(self, request: WriteRequest, answer: Written, needed: int, asked_at: Micros) -> None:
        receipt = answer.receipt
        partition_id = request.group
        batch = batch_of(request)
        change_sets = self._change_sets[partition_id]
        results = decode_results(answer.results)
        if all(result.status != Status.WRITTEN for result in results):
            return

        sets = self.placement.sets_since(partition_id, asked_at)
        needed = min(needed, *(len(each.replicas) for each in sets))
        if receipt.on_disk < needed:
            raise Violation("responses have a quorum", f"{receipt} has fewer than {needed} acknowledgements")

        # A node that is cut off does not know that its replica was rebuilt. It keeps it, and delivers its writes later.
        holders = {*sets[-1].nodes, *sets[-1].lineage.missed}
        vectors = {name: self._applied_on_disk(self.machines[name], partition_id) for name in holders}

        # A disk that was lost since the request began may have had the write.
        lost = {name for each in sets for name in each.nodes if self.losses.overlaps(self.machines[name], asked_at)}
        promised = min(receipt.on_disk, len(sets[-1].replicas))
        for command, result in zip(batch.commands, results, strict=True):
            dots = change_sets.operations.get((batch.client, command.sequence, result.timestamp), [])
            if result.status != Status.WRITTEN or not dots:
                continue
            have = max(({name for name, vector in vectors.items() if covers(vector, dot)} for dot in dots), key=len)
            if len(have | lost) < promised:
                raise Violation(
                    "acknowledged is on disk",
                    f"group {partition_id}: {receipt.node} acknowledges {command.key!r} on {receipt.on_disk} disks, "
                    "but "
                    f"it is on {sorted(have)}",
                )
            if len(have) < promised:
                self.excused.add(Excused(Reason.LOST_COPY, f"{dots[0]} of {command.key!r}"))

    def _applied_on_disk(self, machine: Machine, partition_id: PartitionId) -> Context:
        """Return the vector on a disk. Until the switch is on that disk, a child has the vector of its parent."""
        vectors = (applied_on_disk(machine, each) for each in self.placement.splits.lineage(partition_id))
        return next(filter(None, vectors), {})

    def executed_again_after_disk_loss(self) -> set[OperationId]:
        """Return the operations that one node executed both before and after the loss of its disk.

        The network may repeat a forwarded request, which TCP does not do. A leader that has lost its disk meanwhile
        does not recognise a write that was replaced since.
        """
        return {operation for (operation, _), disks in self._executed_on.items() if len(disks) > 1}

    def check_ledgers(self) -> None:
        """Check that the values which last writer wins has dropped are in a ledger."""
        for partition_id, change_sets in self._change_sets.items():
            if partition_id in self.placement.splits.switched_at:
                continue  # its children have inherited its change sets
            for changes in _by_key(change_sets.changes_in(self._applied_anywhere(partition_id))).values():
                self.excused.update(self._ledgers.check_key(changes, self.machines))

    def _applied_anywhere(self, partition_id: PartitionId) -> int:
        """Return the change sets that some leader has, as bits. A crash may have undone the first ones of an actor.

        A write that only a lost node had has never met another value, so last writer wins has not dropped it.
        """
        lost = {name for name, machine in self.machines.items() if machine.node is None}
        leaders = (leader for (name, _), leader in self._open_leaders.items() if name not in lost)
        return reduce(or_, (leader.applied for leader in leaders if leader.partition_id == partition_id), 0)

    def _check_returned(self, request: ReadRequest, answer: Found, asked_at: Micros) -> None:
        """Check that a read returns only versions on the leader's disk, which a crash cannot take back."""
        found = _FOUND.decode(answer.versions)
        records = found[: len(request.keys) - request.digests]
        digest_sizes = [len(digest or b"") for digest in found[len(records) :]]
        if len(found) != len(request.keys) or digest_sizes != [DIGEST_BYTES] * request.digests:
            raise Violation("responses match requests", f"{answer.receipt.node} answers {request} with {answer}")

        partition_id = request.group
        node = self.machines[NodeId(answer.receipt.node)]
        has_left = any(node.name not in each.nodes for each in self.placement.sets_since(partition_id, asked_at))
        if has_left or self.losses.overlaps(node, asked_at):
            return  # another node may pass an answer on after the replica is deleted
        vector = self._applied_on_disk(node, partition_id)
        for record in records:
            siblings: tuple[Sibling, ...] = decode(record).siblings if record else ()
            lost = [sibling.dot for sibling in siblings if not covers(vector, sibling.dot)]
            if lost:
                raise Violation(
                    "reads return durable values", f"group {partition_id}: {node.name} returns {lost}, not on its disk"
                )


def _is_open(machine: Machine, leader: Leader) -> bool:
    return machine.node is not None and leader.host in machine.node.replicas.multileader_partitions()


def _is_as_expected(found: bytes | None, expected: bytes | None) -> bool:
    """Return whether a record is as expected, apart from tombstones and values that expire.

    If the other leader of a state transfer has collected such a value, this one keeps a tombstone in its place. After
    a collection, an older tombstone may arrive, such as that of a retry which has lost to the collected value.
    """
    if found == expected:
        return True
    there = decode(found).siblings if found else ()
    due = decode(expected).siblings if expected else ()
    missing = [each for each in due if each not in there]
    expiring = [each for each in due if each.expires not in (0, NEVER)]
    tombstones = {msgspec.structs.replace(each, value=None, expires=0) for each in expiring}
    tombstones |= {
        each for each in there if each.value is None and any(each.timestamp <= gone.timestamp for gone in missing)
    }
    return {*there} <= {*due, *tombstones} and all(each.value is None or each in expiring for each in missing)


def _by_key(changes: Iterable[Change]) -> dict[bytes, list[Change]]:
    by_key: dict[bytes, list[Change]] = {}
    for change in changes:
        by_key.setdefault(change.key, []).append(change)
    return by_key


def records_from(changes: Iterable[Change], policy: Policy) -> dict[bytes, bytes]:
    """Return the encoded records that result from these writes, in any order: those that no other write replaced."""
    found_by_key = _by_key(changes)
    return {
        key: record for key, found in found_by_key.items() if (record := encode_record(merge_changes(found, policy)))
    }


def _union(parts: list[Fields]) -> Fields:
    """Merge by halves: one part after the other would take quadratic time."""
    if len(parts) < 2:
        return parts[0] if parts else {}
    middle = len(parts) // 2
    return merged_fields(_union(parts[:middle]), EMPTY_CONTEXT, _union(parts[middle:]), EMPTY_CONTEXT)


def merge_changes(changes: list[Change], policy: Policy) -> Versions:
    """Return the result of all these writes of a key. This is a second, slower implementation, which needs no order."""
    copies = sorted((copy for each in changes for copy in each.renewed), key=lambda copy: (copy.renewed, copy.expires))
    renewed = {copy.dot: copy for copy in copies}
    siblings = [renewed.get(each.sibling.dot, each.sibling) for each in changes if not each.renewed]
    if policy is LAST_WRITER_WINS:
        return build_versions([max(siblings, key=write_order)])
    if policy is CRDT:
        deltas = [decode_delta(each.value) for each in siblings if each.value is not None]
        there = _union([delta.added for delta in deltas])
        for delta in deltas:
            there = without(there, delta.removed)
        return build_crdt_versions(there)
    replaced: Context = {}
    for change in changes:
        replaced = joined(replaced, change.context)
    alone = {(-actor, counter) for change in changes for actor, counter in change.context.items() if actor < 0}
    left = [one for one in siblings if one.value is not None and not covers(replaced, one.dot) and one.dot not in alone]
    return build_versions(left)
