"""Finds the writes that only an offline leader still has, and cannot send.

A node may lose its disk after an offline leader got its writes, and before another node did. The offline leader sends
them back from its log. But it has no change sets for writes that came in a state transfer, and only parts of change
sets if it has a prefix. Its own later writes depend on the lost ones, so no node can apply them.

`log_shipping.py` explains offline leaders. One that has only the keys with a prefix `is_partial`.
"""

from kvstore.clocks.causality import Context
from kvstore.replication.multileader.replica import MultileaderReplica


def count_unsendable_writes(replica: MultileaderReplica, applied: Context) -> int:
    """Return how many of the writes in `applied` are on no node, and cannot be sent by this offline leader.

    The result is 0 unless all nodes of the partition are connected and complete. Raises Corruption.
    """
    links = replica.links.values()
    is_unknown = any(link.peer in replica.down or link.catching_up or not link.has_sent_vector for link in links)
    if is_unknown or replica.is_recovering:
        return 0
    total = 0
    for actor, count in applied.items():
        in_cluster = max((link.vector.get(actor, 0) for link in links), default=count)
        if in_cluster < count and not _can_send(replica, actor, in_cluster):
            total += count - in_cluster
    return total


def _can_send(replica: MultileaderReplica, actor: int, after: int) -> bool:
    if replica.is_partial and actor not in replica.own_writes:
        return False
    log = replica.log
    return log.find_position({actor: after}, {actor}, log.start_index) is not None
