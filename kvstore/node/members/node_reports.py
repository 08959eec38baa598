"""The part of every node in planned changes: measures its keyspaces, and reports them to the leader of group 0.

A node reports with every measurement of its CPU, and each second while the cluster changes. Keys are hashed, so a few
partitions show the size of a keyspace's others. They are read in slices, and again when the disk has grown or
shrunk by an eighth, a node has joined, or a change was staged.
"""

from collections.abc import Iterator
from heapq import nlargest
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from kvstore.core.ids import KeyspaceId, Millis
from kvstore.core.log_entries import GROUPS_LEVEL
from kvstore.node.metadata.state import Metadata
from kvstore.node.requests.cluster_requests import NodeReport
from kvstore.node.storage.row_sizes import SCAN_ROWS, continue_pass, measure_rows
from kvstore.node.storage.scrubber import data_of
from kvstore.placement.keyspaces import Keyspace
from kvstore.placement.nodes import MembershipState
from kvstore.placement.spreading import NodeUsage
from kvstore.storage.keys import HISTORY, VALUE

if TYPE_CHECKING:
    from kvstore.node.node import Node

REPORT_INTERVAL_MS: Final = 1_000
SAMPLE_PARTITIONS: Final = 8
SAMPLE_ROWS: Final = 1_000
"""A keyspace is measured when this many of its partitions are read, or whole partitions with this many rows."""
PAUSE_FACTOR: Final = 10
"""The pause after a pass, in multiples of its duration."""
HURRIED_SLICES: Final = 10
"""Slices per heartbeat in the pass for a plan, which is made a few seconds after a node joins."""
REPORTED_SIZES_MAX: Final = 1_024
LOAD_SMOOTHING: Final = 0.1


class NodeReporter:
    """Measures only while its reports are needed."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._sizes: dict[KeyspaceId, int] = {}
        self._load: dict[KeyspaceId, float] = {}
        self._pass: Iterator[tuple[int, int]] | None = None
        self._slices = self._pause = 0
        self._measured_bytes, self._measured_for = -1, (0, 0)
        """At the start of the last pass: the size of the disk; the version of the plan and the number of nodes."""
        self._is_hurried = False
        self._has_usage = self._is_due = False
        self._report_at, self._last = Millis(0), NodeReport("")

    def on_usage(self, usage: NodeUsage) -> None:
        """Handle a measurement of the CPU. The next heartbeat has a report."""
        self._has_usage = self._is_due = True
        rates = {number: (1 - LOAD_SMOOTHING) * rate for number, rate in self._load.items()}
        for number, count in usage.operations.items():
            rates[number] = rates.get(number, 0.0) + LOAD_SMOOTHING * 1_000 * count / usage.duration_ms
        self._load = {number: rate for number, rate in rates.items() if rate >= 1}

    def on_heartbeat(self, now: Millis) -> NodeReport | None:
        """Read a slice, and return a report if one is due."""
        node, metadata = self._node, self._node.replicas.metadata
        is_changing = _is_changing(metadata)
        if metadata.level < GROUPS_LEVEL or not (is_changing or self._has_usage):
            return None
        self._measure(metadata)
        me = next((each for each in metadata.nodes if each.id == node.me), None)
        if me is None or not (is_changing or self._is_due):
            return None
        report = NodeReport(
            node.me,
            self._sizes,
            self._load,
            leads=sum(host.raft.is_leader for host in node.replicas.raft_groups()),
            is_leaving=me.standing is MembershipState.LEAVING,
            hint_stores=sum(1 for _ in node.replicas.hint_stores),
            ledger_entries=0 if node.ledger_hand_over.is_complete else node.ledger.entries,
        )
        if not self._is_due and now < self._report_at and report == self._last:
            return None
        self._is_due, self._report_at, self._last = False, Millis(now + REPORT_INTERVAL_MS), report
        return report

    def _measure(self, metadata: Metadata) -> None:
        purpose = metadata.plan.version, len(metadata.nodes)
        if self._pass is None or purpose != self._measured_for:
            self._pause -= 1
            size, present = self._measured_bytes, self._node.engine.size_bytes()
            if purpose == self._measured_for and (self._pause > 0 or abs(present - size) <= size // 8):
                return
            self._pass, self._slices, self._is_hurried = self._read_all(metadata), 0, _is_changing(metadata)
            self._measured_bytes, self._measured_for = present, purpose
        for _ in range(HURRIED_SLICES if self._is_hurried else 1):
            self._slices += 1
            if continue_pass(self._pass):
                self._pass, self._pause = None, PAUSE_FACTOR * self._slices
                return

    def _read_all(self, metadata: Metadata) -> Iterator[tuple[int, int]]:
        """Measure all keyspaces. Yield the rows and bytes of each scan, between which no reader is open."""
        sizes: dict[KeyspaceId, int] = {}
        for keyspace in metadata.keyspaces:
            rows = size = partitions = 0
            for data in islice(self._data_ids(keyspace), SAMPLE_PARTITIONS):
                for more_rows, more_bytes in self._read(data):
                    rows, size = rows + more_rows, size + more_bytes
                    yield SCAN_ROWS + more_rows, more_bytes
                partitions += 1
                if rows >= SAMPLE_ROWS:
                    break
            if size:
                sizes[keyspace.id] = size // partitions
            yield 1, 0
        self._sizes = dict(nlargest(REPORTED_SIZES_MAX, sizes.items(), key=itemgetter(1)))

    def _data_ids(self, keyspace: Keyspace) -> Iterator[int]:
        here = (each.group for each in keyspace.partitions if self._node.me in each.replicas)
        return (data for partition in here if (data := data_of(self._node.replicas, partition)) is not None)

    def _read(self, data: int) -> Iterator[tuple[int, int]]:
        for table in (VALUE, HISTORY):
            yield from measure_rows(self._node.engine, table, data)


def _is_changing(metadata: Metadata) -> bool:
    plan, settled = metadata.plan, (MembershipState.UP, MembershipState.GONE)
    is_planned = plan.activity or plan.staged or (plan.newcomers and plan.is_balancing)
    return bool(is_planned) or any(node.drained or node.standing not in settled for node in metadata.nodes)
