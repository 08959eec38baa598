"""Counts the operations of each keyspace on a node, for its reports to group 0 (`placement/spreading.py`)."""

from collections import Counter
from typing import Final

from kvstore.core.ids import KeyspaceId
from kvstore.node.effects import CpuMeasured
from kvstore.placement.spreading import NodeUsage

REPORTED_KEYSPACES_MAX: Final = 16


class UsageCounter:
    """The operations since the last measurement of the CPU."""

    def __init__(self) -> None:
        self.operations: Counter[KeyspaceId] = Counter()
        self.idle_cores = 0.0
        """At the last measurement."""

    def take(self, cpu: CpuMeasured) -> NodeUsage:
        """Return the usage in the time of a measurement, and begin to count anew."""
        busiest, self.idle_cores = dict(self.operations.most_common(REPORTED_KEYSPACES_MAX)), cpu.idle_cores
        self.operations.clear()
        return NodeUsage(cpu.duration_ms, cpu.used_cores, cpu.idle_cores, busiest)
