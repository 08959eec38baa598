"""Reads from a disk the writes of a multileader partition that its leader would have applied after a restart."""

from kvstore.clocks.causality import Context, descends, joined
from kvstore.core.ids import Index, NodeId, PartitionId
from kvstore.replication.multileader.log import decode_step
from kvstore.sim.cluster import Simulator
from kvstore.sim.machine import Machine
from kvstore.storage import entry_log
from kvstore.storage.keys import log_range


def applied_on_disk(machine: Machine, partition_id: PartitionId) -> Context:
    """Return the vector of applied writes, as the worst possible crash would leave it."""
    start, end = log_range(partition_id)
    for key, row in machine.disk.engine.scan(start, end, reverse=True):
        last = decode_step(entry_log.decode_row(key, row).payload)
        if not last.base:
            return last.vector
        (base,) = entry_log.load(machine.disk.engine, partition_id, Index(last.base - 1), 1)
        return decode_step(base.payload).vector | last.vector
    return {}


def others_have_applied_all(cluster: Simulator, node: NodeId) -> bool:
    """Return whether the disks of the other leaders, together, have every write that is on this one. Leaders that
    arrive or leave do not count as others.
    """
    ring = cluster.ring
    keyspaces = [each for each in ring.keyspaces if each.settings.mode == "multileader"] if ring is not None else []
    for partition_id in (partition.id for keyspace in keyspaces for partition in keyspace.partitions):
        replicas = ring.replica_set(partition_id) if ring is not None else None
        if replicas is None or node not in replicas.nodes:
            continue
        others: Context = {}
        for other in replicas.replicas:
            if other != node:
                others = joined(others, applied_on_disk(cluster.machines[other], partition_id))
        if not descends(others, applied_on_disk(cluster.machines[node], partition_id)):
            return False
    return True
