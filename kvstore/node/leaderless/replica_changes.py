"""Translates what the cluster's metadata says of a partition's nodes into the terms of the leaderless protocol.

Partitions and hint stores call this whenever the metadata changes. A `ReplicaSet` has the nodes with a replica, and the
replica change in progress, if there is one. Replicas confirm each step of a replica change. The `value` in an old
replica's first confirmation is the last round of tombstone removal (GC) that it has completed. The largest becomes the
GC floor, so that no replica accepts records from before that round, which could bring deleted values back.
"""

from kvstore.core.ids import NodeId
from kvstore.partitioning.nodes import fallback_nodes_of
from kvstore.partitioning.replica_change import ReplicaSet
from kvstore.partitioning.ring import Ring
from kvstore.replication.leaderless.configuration import Configuration, ReplicaChangeStep

_ROUND_BYTES = 8
KNOWS_OF_DEAD = b"dead"
"""The value of a confirmation of the last step, if the replica's ring has a dead node among the remaining replicas."""


def configuration_of(replicas: ReplicaSet) -> Configuration:
    """Return the configuration of a partition with these replicas."""
    settled = Configuration(replicas.replicas, dead=replicas.ignored, away=replicas.away, replaced=replicas.replaced)
    change = replicas.change
    if change is None:
        return settled
    gc_floor = max((int.from_bytes(value, "big") for value in change.values.values()), default=0)
    step = ReplicaChangeStep(change.step)
    return settled._replace(
        before=change.before,
        after=change.after,
        step=step,
        gc_floor=gc_floor,
        number=change.number,
        is_delivery=change.is_delivery,
    )


def encode_round(number: int) -> bytes:
    """Encode the last GC round that a replica has completed, for its confirmation of the first step."""
    return number.to_bytes(_ROUND_BYTES, "big")


def fallback_nodes_in(ring: Ring, replicas: ReplicaSet) -> tuple[NodeId, ...]:
    """Return the fallback nodes of a partition: members of the cluster without a replica, old or new."""
    members = [name for name, node in ring.nodes.items() if node.is_member and name not in replicas.nodes]
    return fallback_nodes_of(members, replicas.replicas)
