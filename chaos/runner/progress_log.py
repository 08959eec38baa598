"""Prints faults during a run, and after each one its effect on the clients."""

import asyncio
from collections.abc import Hashable, Sequence
from typing import Any, Final, NamedTuple

from chaos.availability import is_acknowledged_write, outages_by_partition
from chaos.history import Operation
from chaos.nemesis.descriptions import describe
from chaos.reporting.formatting import duration
from chaos.reporting.progress import ProgressDisplay
from chaos.runner.run import Run
from chaos.schedules import ScheduledFault
from chaos.workloads.workload import LEADER
from kvstore.faults import Fault, Heal
from kvstore.faults.conditions import counterpart

REPORT_DELAY_S: Final = 1.0
"""Seconds after the end of a fault until its effect is reported; by then clients have found the new leader."""
HISTORY_WINDOW_S: Final = 10.0
"""Seconds of history before a fault that are examined; no client waits longer for a response. The whole history of a
long run would take too long to examine.
"""


class ProgressLog:
    """Receives every injected fault."""

    def __init__(self, progress: ProgressDisplay, runs: Sequence[Run]) -> None:
        self._progress = progress
        self._runs = runs
        self._active: list[ScheduledFault] = []

    def __call__(self, fault: Fault) -> None:
        """Handle a fault that was just injected."""
        if isinstance(fault, Heal):
            self._active.clear()
            self._progress.healed()
            return
        over = next((each for each in self._active if counterpart(each.fault) == fault), None)
        if over is not None:
            self._active.remove(over)
            self._progress.fault_ended(describe(over.fault), describe(fault))
            asyncio.get_running_loop().call_later(REPORT_DELAY_S, self._report_effect, over)
            return
        self._progress.fault_began(describe(fault))
        if counterpart(fault) is not None:
            self._active.append(ScheduledFault(self._runs[0].cluster.now(), fault))

    def _report_effect(self, over: ScheduledFault) -> None:
        """Report for each mode the partition that took no write for the longest time."""
        longest: dict[str, tuple[WriteGap, str]] = {}
        for run in self._runs:
            gap = longest_write_gap(run.calls.history.since(over.at - HISTORY_WINDOW_S), over.at, run.cluster.now())
            if gap is not None:
                mode = run.workload.config.mode
                found = (gap, run.workload.keyspace)
                longest[mode] = max(longest.get(mode, found), found, key=lambda each: each[0].seconds)
        if longest:
            text = ", ".join(_format_gap(mode, *found) for mode, found in longest.items())
            self._progress.print_line(f"  longest without a write: {text}")


class WriteGap(NamedTuple):
    """The longest time that a partition took no write although clients tried."""

    seconds: float
    partition: int | None
    """None if it is unknown, as for transactions."""
    node: str
    """The node that acknowledged the partition's last write; empty if unknown."""


def longest_write_gap(history: Sequence[Operation], since: float, until: float) -> WriteGap | None:
    """Return the longest gap of all partitions that took a write between these two instants, and of writes to
    unknown partitions. Return None if no write was taken.
    """
    nodes: dict[int | None, str] = {}
    for operation in sorted(filter(is_acknowledged_write, history), key=lambda write: write.returned_at or 0.0):
        if operation.returned_at is not None and since <= operation.returned_at <= until:
            receipt = _facts(operation.receipt)
            nodes[receipt.get("partition")] = receipt.get("node", "")
    found = []
    for place, waits in outages_by_partition(history).items():
        partition = _facts(place).get("partition")
        if nodes and (partition is None or partition in nodes):
            lasting = (min(ended, until) - max(began, since) for began, ended in waits)
            found.append(WriteGap(max(lasting), partition, nodes.get(partition, "")))
    return max(found, default=None, key=lambda gap: gap.seconds)


def _facts(receipt: Hashable) -> dict[str, Any]:
    return dict(receipt) if isinstance(receipt, tuple) else {}


def _format_gap(mode: str, gap: WriteGap, keyspace: str) -> str:
    """Format a gap, in mode leader with the current leader."""
    text = f"{mode} {duration(gap.seconds)}"
    if mode != LEADER:
        return text
    where = keyspace if gap.partition is None else f"{keyspace}/{gap.partition}"
    return f"{text} ({where}, now led by {gap.node})" if gap.node else f"{text} ({where})"
