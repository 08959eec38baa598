"""Inspects and damages what a stepped node has stored."""

from kvstore.core.ids import NodeId, PartitionId
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import STATE_TABLES, table_range
from kvstore.storage.memory_engine import MemoryEngine
from tests.support.node.three_nodes import SteppedCluster


def partition_ids_of(cluster: SteppedCluster, keyspace: str, by: NodeId) -> list[PartitionId]:
    ring = cluster.nodes[by].ring
    assert ring is not None
    return [partition.id for partition in ring.keyspace(keyspace).partitions]


def flip(cluster: SteppedCluster, name: NodeId, group: PartitionId, table: bytes, end: bytes = b"") -> bytes:
    """Flip a bit in a row whose key ends so; its key in the engine."""
    host = cluster.nodes[name].replicas.get(group)
    assert host is not None
    data = host.storage_id if isinstance(host, LeaderPartition) else host.replica_metadata.storage_id
    rows = [row for row in cluster.engines[name].scan(*table_range(table, data)) if row[0].endswith(end)]
    key, row = rows[0]
    batch = DiskBatch()
    batch.put(key, row[:-1] + bytes([row[-1] ^ 1]))
    cluster.engines[name].commit(batch)
    return key


def bare(engine: MemoryEngine, data: int) -> list[tuple[bytes, bytes]]:
    """The rows of a state without their storage id."""
    return [(key[:1] + key[5:], row) for table in STATE_TABLES for key, row in engine.scan(*table_range(table, data))]


MIB = 1 << 20


def log_bytes(machine):
    return table_bytes(machine, b"l")


def table_bytes(machine, table):
    return sum(len(row) for _, row in machine.disk.engine.scan(table, bytes([table[0] + 1])))
