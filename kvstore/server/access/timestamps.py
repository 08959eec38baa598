"""Timestamps that clients bring: snapshots of reads, transactions and backups, and writes with timestamps of their own.

A node advances its clock to such a timestamp. Leader keyspaces share that clock, and values expire by it. So a user's
timestamp is accepted only once the clock of some node has reached it. Timestamps that nodes have issued are accepted at
once, apart from the delay of a heartbeat.
"""

from statistics import median_high
from typing import TYPE_CHECKING

from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.errors import NotReady
from kvstore.core.ids import Millis

if TYPE_CHECKING:
    from kvstore.node.node import Node


def ms_ahead(node: "Node", wall: Millis, timestamp: int) -> int:
    """Return the milliseconds until the fastest clock of the nodes reaches a timestamp. Raises ClockTooFarAhead.

    A clock does not count if it is so far ahead of most others that its node does not use it.
    """
    if timestamp <= node.clock.latest:
        return 0
    offsets = [0, *(peer.clock_ahead_ms for peer in node.liveness.peers.values())]
    trusted = median_high(offsets) + node.config.limits.clock_ahead_ms_max
    fastest = Millis(wall + max(offset for offset in offsets if offset <= trusted))
    node.clock.check(fastest, Timestamp(timestamp))
    return max(0, wall_of(Timestamp(timestamp)) - fastest)


def check_reached(node: "Node", wall: Millis, timestamp: int) -> None:
    """Raise NotReady, which clients retry, if no node's clock has reached a timestamp. Raises ClockTooFarAhead."""
    running_time = node.liveness.running_time
    if running_time.is_running:  # the latest timestamps are those of the logs, not of any wall clock
        wall = max(wall, running_time.logged)
    if ahead_ms := ms_ahead(node, wall, timestamp):
        raise NotReady(
            f"the time of the request is {ahead_ms:,} ms ahead of the clocks of the nodes; nothing was done: try again "
            "then, and check the clock of the client"
        )
