"""Invariants of leaderless groups: an acknowledged write is on W disks, and responses fit their requests.

A value with a time to live is returned until it has expired by the coordinator's clock, and not afterwards.

All other guarantees are checked from the clients' history (`chaos.checkers.siblings`, `regular`,
`leaderless_durability`). The metadata group is checked as in mode leader.
"""

import msgspec

from chaos.simulation.invariants import Invariants
from chaos.simulation.leaderless_disk_state import DiskView, is_leaderless, replicas_of
from chaos.simulation.oracle import Violation
from kvstore.core.causality import EMPTY_VERSIONS, Versions, covers, decode
from kvstore.core.commands import Status, decode_batch, decode_results
from kvstore.core.crdt.state import EMPTY_EXPIRES
from kvstore.core.errors import Corruption
from kvstore.core.hybrid_clock import Stamp, wall_of
from kvstore.core.ids import GroupId, NodeId
from kvstore.node.requests import Acks, Answer, Found, ReadRequest, Receipt, Request, Sloppy, WriteRequest, Written
from kvstore.replication.quorum import majority
from kvstore.sim.cluster import Simulator
from kvstore.sim.machine import Machine
from kvstore.sim.scheduler import Micros

_FOUND = msgspec.msgpack.Decoder(list[bytes | None])


class LeaderlessInvariants(Invariants):
    """Adds the invariants of leaderless groups to `Invariants`."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster: Simulator
        self._views: dict[tuple[NodeId, GroupId], DiskView] = {}

    def set_cluster(self, cluster: Simulator) -> None:
        super().set_cluster(cluster)
        self.cluster = cluster

    def replied(self, machine: Machine, request: Request, answer: Answer, asked_at: Micros) -> None:
        if not is_leaderless(self.cluster, request.group):
            super().replied(machine, request, answer, asked_at)
            return
        self.replies += 1
        if isinstance(answer, Written) and isinstance(request, WriteRequest):
            self._check_stored(request, answer)
        elif isinstance(answer, Found) and isinstance(request, ReadRequest):
            self._check_quorum(request.read_quorum or self._quorums_of(request.group)[0], answer.receipt)
            found = _FOUND.decode(answer.versions)
            if len(found) != len(request.keys):
                raise Violation("responses match requests", f"{machine.name} answers {request} with {answer}")
            if answer.receipt.node == machine.name:
                for key, record in zip(request.keys, found, strict=True):
                    self._check_expiry(
                        machine, request.group, key, decode(record) if record else EMPTY_VERSIONS, answer.receipt
                    )

    @staticmethod
    def _check_expiry(machine: Machine, group: GroupId, key: bytes, returned: Versions, receipt: Receipt) -> None:
        """Check that no expired value is returned, and that no value is returned as deleted too early."""
        wall = max(machine.clock.instant(machine.stepped_at).wall, wall_of(Stamp(receipt.stamp)))
        host = machine.node.groups.leaderless_partition(group) if machine.node is not None else None
        try:
            known = {each.dot: each for each in host.state.known(key).siblings} if host is not None else {}
        except Corruption:  # the coordinator's own row is damaged; the response comes from other replicas
            known = {}
        for sibling in returned.siblings:
            really = known.get(sibling.dot, sibling)
            if really.expires == EMPTY_EXPIRES:
                continue  # an empty CRDT, kept as a record of what was removed
            is_over = 0 < really.expires <= wall
            if sibling.value is not None and is_over:
                raise Violation(
                    "expired values are not returned", f"{machine.name} returns {key!r} at {wall}: {really}"
                )
            if sibling.value is None and really.value is not None and not is_over:
                raise Violation("no early expiry", f"{machine.name} hides {key!r} at {wall}: {really}")

    def _quorums_of(self, group: GroupId) -> tuple[int, int]:
        """Return (R, W) of the group's keyspace."""
        place = self.cluster.ring.place_of(group) if self.cluster.ring is not None else None
        assert place is not None, "the group is in the ring"
        return place.keyspace.settings.r, place.keyspace.settings.w

    def _is_sloppy(self, group: GroupId) -> bool:
        place = self.cluster.ring.place_of(group) if self.cluster.ring is not None else None
        return place is not None and place.keyspace.settings.sloppy

    def _check_quorum(self, needed: int, receipt: Receipt) -> None:
        if receipt.acknowledged < needed:
            raise Violation("responses have a quorum", f"{receipt} has fewer than {needed} acknowledgements")

    def _check_stored(self, request: WriteRequest, answer: Written) -> None:
        """Check that each acknowledged write is on the disks of as many replicas as the request required."""
        receipt = answer.receipt
        replicas = replicas_of(self.cluster, request.group)
        own = {Acks.MAJORITY: majority(len(replicas)), Acks.ALL: len(replicas)}.get(Acks(request.acks), 0)
        needed = request.write_quorum or own or self._quorums_of(request.group)[1]
        allowed = self._is_sloppy(request.group) if request.sloppy == Sloppy.DEFAULT else request.sloppy == Sloppy.YES
        if receipt.sloppy and not allowed:
            raise Violation("strict quorums count no hints", f"{receipt} answers a request that is not sloppy")
        machines = [self.machines[name] for name in replicas]
        if receipt.sloppy or any(machine.wipes or machine.has_bit_rot for machine in machines):
            return
        batch = decode_batch(request.commands)
        for command, result in zip(batch.commands, decode_results(answer.results), strict=True):
            if result.status == Status.WRITTEN:
                self._check_quorum(needed, receipt)
                operation = (batch.client, command.sequence, result.stamp)
                self._check_on_disks(request.group, replicas, operation, command.key, receipt.node, needed)

    def _check_on_disks(
        self,
        group: GroupId,
        replicas: tuple[NodeId, ...],
        operation: tuple[int, int, int],
        key: bytes,
        coordinator: str,
        needed: int,
    ) -> None:
        """Check one write; `operation` is (client, sequence, stamp). A write that has been replaced already passes."""
        node = self.machines[NodeId(coordinator)].node
        host = node.groups.leaderless_partition(group) if node is not None else None
        known = host.state.known(key) if host is not None else EMPTY_VERSIONS
        dots = [each.dot for each in known.siblings if (*each.operation, each.stamp) == operation]
        # Two tries may have the same stamp by chance: then the acknowledgement refers to one of them.
        found = [
            [name for name in replicas if covers(self._view(name, group).versions_of(key).context, dot)] for dot in dots
        ]
        have = max(found, key=len, default=list(replicas))
        if host is not None:
            rounds = host.replica.gc_epochs.collected
            have += [name for name in replicas if name not in have and self._has_collected(name, group, key, rounds)]
        if len(have) < needed:
            raise Violation(
                "acknowledged is on disk",
                f"group {group}: {coordinator} acknowledges {operation} on {key!r}, which requires {needed} disks; "
                f"it is on those of {have}, of {list(replicas)}",
            )

    def _has_collected(self, name: NodeId, group: GroupId, key: bytes, rounds: int) -> bool:
        """Return whether a replica has completed a collection of tombstones that the coordinator does not know of,
        and has no record of the key: then all replicas had its tombstone on disk.
        """
        node = self.machines[name].node
        host = node.groups.leaderless_partition(group) if node is not None else None
        return host is not None and host.replica.gc_epochs.collected > rounds and not host.state.record(key)

    def _view(self, name: NodeId, group: GroupId) -> DiskView:
        view = self._views.get((name, group))
        if view is None:
            view = self._views[name, group] = DiskView(self.machines[name], group)
        return view
