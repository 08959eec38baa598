"""Requests that span the partitions of a shared group."""

import pytest

from kvstore.data_model.commands import Command, Kind, batch_of, encode
from kvstore.node.config import RaftConfig, StorageConfig
from kvstore.node.step.requests import Acks, WriteRequest
from kvstore.transactions.messages import PrepareRequest
from tests.support.node.three_nodes import SteppedCluster

KEYS = [b"key:%d" % i for i in range(24)]


@pytest.fixture
def cluster():
    cluster = SteppedCluster(raft=RaftConfig(log_entries_max=16), storage=StorageConfig(flush_interval_ms=300))
    cluster.run(3_000)
    cluster.leader = cluster.leader_of(KEYS[0])
    cluster.other_key = next(key for key in KEYS if cluster.partition_id_of(key) != cluster.partition_id_of(KEYS[0]))
    return cluster


def puts(cluster, value, keys=KEYS, **fields):
    commands = [Command(cluster.sequence + 1 + i, Kind.PUT, key, value, **fields) for i, key in enumerate(keys)]
    cluster.sequence += len(keys)
    return commands


def spanning(cluster, commands, acks=0):
    return WriteRequest(cluster.partition_id_of(KEYS[0]), encode(batch_of(77, 0, commands)), acks, spans=True)


def from_node(cluster, batch, key):
    """Append what only a coordinator may send, without waiting for its answer."""
    node, cluster.last_request_id = cluster.nodes[cluster.leader], cluster.last_request_id + 1
    node.open_requests.admit_internal(cluster.last_request_id, cluster.now + 5_000)
    node.replicas.partition(cluster.partition_id_of(key)).write(
        type("Out", (), {"now": cluster.instant(), "leader_wall": cluster.instant().wall}),
        cluster.last_request_id,
        WriteRequest(0, encode(batch), Acks.MAJORITY),
        batch,
    )
    node.replicas.touch_partition(cluster.partition_id_of(key))


def prepare(cluster, key):
    from_node(cluster, PrepareRequest(9, 0, 1, 0, [], [], [Command(0, Kind.PUT, key, b"tx")], primary=999), key)
