"""Reads a leaderless partition from a machine's disk: rows and log merged, as its node would load them at a start."""

from kvstore.clocks.causality import EMPTY_VERSIONS, Versions, covers, joined, merged
from kvstore.clocks.encoding import decode
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, NodeId, PartitionId
from kvstore.node.leaderless.log import read_step
from kvstore.sim.cluster import Simulator
from kvstore.sim.machine import Machine
from kvstore.storage import entry_log, replica_metadata
from kvstore.storage.checksummed import verified_body
from kvstore.storage.keys import REPLICA_METADATA, log_key, log_range, value_prefix
from kvstore.storage.voter_status import VoterStatus


class DiskView:
    """The records of a partition on one machine's disk. Each call reads only the part of the log that is new."""

    def __init__(self, machine: Machine, partition_id: PartitionId) -> None:
        self._machine = machine
        self._partition_id = partition_id
        self._replica = (machine.wipes, 0, 0)
        """Distinguishes the replicas that the machine had of this partition: lost disks, storage id, and change."""
        self._upto = Index(0)
        self._logged: dict[bytes, Versions] = {}

    def versions_of(self, key: bytes) -> Versions:
        """Return the versions of a key; UNKNOWN if there are none."""
        self._read_new_entries()
        return merged(self._logged.get(key, EMPTY_VERSIONS), self._row(key))

    def all_versions(self) -> dict[bytes, Versions]:
        """Return the versions of all keys."""
        self._read_new_entries()
        prefix = self._prefix()
        rows = self._machine.disk.engine.scan(prefix, _prefix_end(prefix)) if prefix else ()
        keys = {*self._logged, *(key[len(prefix) :] for key, _ in rows)}
        return {key: merged(self._logged.get(key, EMPTY_VERSIONS), self._row(key)) for key in sorted(keys)}

    def _read_new_entries(self) -> None:
        machine = self._machine
        stored = replica_metadata.load_metadata(machine.disk.engine, self._partition_id)
        replica = (machine.wipes, stored.storage_id if stored else 0, stored.joined if stored else 0)
        if replica != self._replica:
            self._replica = replica
            self._upto = Index(0)
            self._logged.clear()
        if stored is not None and stored.voter_status == VoterStatus.HINTS_ONLY:
            return
        end = log_range(self._partition_id)[1]
        for key, row in machine.disk.engine.scan(log_key(self._partition_id, Index(self._upto + 1)), end):
            entry = entry_log.decode_row(key, row)
            self._upto = entry.index
            step = read_step(entry.payload)
            for name in step.removed:  # all replicas had the tombstone, so none needs to keep it
                self._logged[name] = Versions(merged(self._logged.get(name, EMPTY_VERSIONS), self._row(name)).context)
            for name, record in step.records:
                self._logged[name] = merged(self._logged.get(name, EMPTY_VERSIONS), decode(record))

    def _row(self, key: bytes) -> Versions:
        """Return the versions in the row of a key. A damaged row counts as missing."""
        prefix = self._prefix()
        row = self._machine.disk.engine.get(prefix + key) if prefix else None
        try:
            return decode(verified_body(row)) if row is not None else EMPTY_VERSIONS
        except Corruption:
            return EMPTY_VERSIONS

    def _prefix(self) -> bytes:
        stored = replica_metadata.load_metadata(self._machine.disk.engine, self._partition_id)
        return value_prefix(stored.storage_id) if stored is not None else b""


def _prefix_end(prefix: bytes) -> bytes:
    """Return the end of the range of keys with this prefix."""
    return (int.from_bytes(prefix, "big") + 1).to_bytes(len(prefix), "big")


def others_have_all(cluster: Simulator, node: NodeId) -> bool:
    """Return whether the disks of the other replicas, together, have everything that is on this one.

    False if the node keeps hints for a replica that is down: they may be the only copy.
    """
    ring = cluster.ring
    partition_ids = (
        [partition_id for partition_id in ring.partition_ids_on(node) if is_leaderless(cluster, partition_id)]
        if ring is not None
        else []
    )
    if ring is None:  # no running node knows yet which partitions are on this disk
        places = cluster.machines[node].disk.engine.scan(REPLICA_METADATA, _prefix_end(REPLICA_METADATA))
        return not any(True for _ in places)  # damaged ones count, too
    if all(keyspace.settings.mode != "leaderless" for keyspace in ring.keyspaces):
        return True
    if any(
        stored.voter_status == VoterStatus.HINTS_ONLY
        for _, stored in replica_metadata.load_all_metadata(cluster.machines[node].disk.engine)
    ):
        return False
    return all(_others_have(cluster, node, partition_id) for partition_id in partition_ids)


def is_leaderless(cluster: Simulator, partition_id: PartitionId) -> bool:
    """Return whether the partition belongs to a leaderless keyspace."""
    place = cluster.ring.place_of(partition_id) if cluster.ring is not None else None
    return place is not None and place.keyspace.settings.mode == "leaderless"


def replicas_of(cluster: Simulator, partition_id: PartitionId) -> tuple[NodeId, ...]:
    place = cluster.ring.place_of(partition_id) if cluster.ring is not None else None
    return place.partition.replicas if place is not None else ()


def _others_have(cluster: Simulator, node: NodeId, partition_id: PartitionId) -> bool:
    mine = DiskView(cluster.machines[node], partition_id).all_versions()
    contexts: dict[bytes, dict[int, int]] = {key: {} for key in mine}
    for other in replicas_of(cluster, partition_id):
        if other != node:
            for key, versions in DiskView(cluster.machines[other], partition_id).all_versions().items():
                if key in contexts:
                    contexts[key] = joined(contexts[key], versions.context)
    return all(covers(contexts[key], each.dot) for key, versions in mine.items() for each in versions.siblings)
