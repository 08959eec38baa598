"""Which replicas of a node lack their data. A node is ready only if none does.

Orchestrators replace one machine after the other, and go on when the readiness probe passes. A node with a new disk can
forward requests long before it has copied its data; if the next disk went then, the last copy could be lost.
"""

from collections.abc import Iterator

from kvstore.node.replicas.raft_group import RaftGroup
from kvstore.node.replicas.registry import Replicas
from kvstore.node.replicas.replica_factory import Host
from kvstore.placement.keyspaces import Keyspace


def counted_replicas(replicas: Replicas, me: str) -> Iterator[Host]:
    """Yield the replicas that the cluster relies on: all but those that a move has yet to copy to this node."""
    copying = (each for each in replicas.metadata.changes if each.present_step.can_cancel or each.is_cancelled)
    arriving = {change.group for change in copying if me in change.arriving}
    return (host for host in replicas.all() if host.group not in arriving)


def lacks_data(replicas: Replicas, me: str, keyspace: Keyspace | None = None) -> bool:
    """Return whether a replica of this keyspace, or of any, recovers or waits for a copy of its damaged state."""
    lacking = {host.group for host in counted_replicas(replicas, me) if _is_incomplete(host)}
    if keyspace is None:
        return bool(lacking)
    return any((partition.carrier or partition.group) in lacking for partition in keyspace.partitions)


def _is_incomplete(host: Host) -> bool:
    return bool(host.group_metadata.is_recovering) or (isinstance(host, RaftGroup) and host.raft.damaged)
