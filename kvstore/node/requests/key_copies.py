"""Reads what one node has of a key, so that an operator can compare its replicas.

It answers a `KeyCopyRequest`. No peer is asked, and nothing is repaired. Besides its own copy, a node may have hints
for other replicas (`leaderless/hint_stores.py`).
"""

import msgspec

from kvstore.clocks.encoding import encode_context
from kvstore.core.errors import NotReady
from kvstore.core.ids import Millis, PartitionId
from kvstore.node.causal.reader_view import check_response_size
from kvstore.node.leader.rows.row_format import EXPIRES, TIMESTAMP, VALUE
from kvstore.node.leader.serving.partition import LeaderPartition
from kvstore.node.leaderless.partition import LeaderlessPartition
from kvstore.node.replicas.registry import Replicas


class KeyCopy(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to a `KeyCopyRequest`. `ReadReplicaReply` of admin.proto describes the fields."""

    is_replica: bool = True
    hints_for: tuple[str, ...] = ()
    is_repair_paused: bool = False
    versions: bytes = b""
    position: bytes = b""
    value: bytes | None = None
    stamp: int = 0
    applied_index: int = 0
    term: int = 0
    is_leader: bool = False


def read_key_copy(replicas: Replicas, partition_id: PartitionId, key: bytes, wall: Millis) -> KeyCopy:
    """Return this node's copy of a key. Raises Corruption, NotReady or RequestTooLarge."""
    partition = replicas.partition(partition_id)
    if partition is None:
        driver = replicas.hint_stores.get(partition_id)
        return KeyCopy(is_replica=False, hints_for=() if driver is None else driver.hint_store.owners_of(key))
    if isinstance(partition, LeaderPartition):
        return _applied_copy(partition, key, wall)
    versions = partition.view.unexpired(partition.state.record(key), wall)
    check_response_size([versions])
    if not isinstance(partition, LeaderlessPartition):
        return KeyCopy(versions=versions, position=encode_context(partition.replica.state.vector))
    replica = partition.replica
    owners = replica.hints.owners_of(key) | replica.write_replicator.lagging_with(key)
    return KeyCopy(
        versions=versions,
        hints_for=tuple(sorted(owners - {replica.state.me})),
        is_repair_paused=replica.state.throttle.is_paused,
    )


def _applied_copy(partition: LeaderPartition, key: bytes, wall: Millis) -> KeyCopy:
    state = partition.state
    group_state = partition.raft_group.state
    if state is None or group_state is None:
        raise NotReady("it is installing a snapshot, or the partition is moving")

    row = state.rows.read(key)
    if row is not None and len(row) > EXPIRES and row[EXPIRES] <= wall:
        row = None  # it has expired

    return KeyCopy(
        value=None if row is None else row[VALUE],
        stamp=0 if row is None else row[TIMESTAMP],
        applied_index=group_state.applied.index,
        term=partition.raft.term,
        is_leader=partition.raft.is_leader,
    )
