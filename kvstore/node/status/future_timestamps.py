"""Warns of leaderless and multileader keyspaces that have timestamps from a wrong clock."""

from typing import Final

from kvstore.clocks.hybrid_clock import Timestamp, wall_of
from kvstore.core.ids import Millis
from kvstore.node.replicas.registry import Replicas

AHEAD_MINUTES_MIN: Final = 5


def future_timestamp_warnings(replicas: Replicas, wall: Millis) -> list[str]:
    ahead: dict[str, int] = {}
    for partition in (*replicas.leaderless_partitions(), *replicas.multileader_partitions()):
        name = partition.keyspace.name
        ahead[name] = max(ahead.get(name, 0), (wall_of(Timestamp(partition.state.timestamp)) - wall) // 60_000)
    return [
        f"writes to {name} have timestamps {minutes:,} minutes ahead of this clock; "
        "their tombstones stay until that time"
        for name, minutes in sorted(ahead.items())
        if minutes >= AHEAD_MINUTES_MIN
    ]
