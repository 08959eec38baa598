"""Samples the CPU time and the heap of a cluster's nodes, which may stop and start meanwhile."""

import threading
from contextlib import suppress
from typing import Self

from bench.harness.processes import ProcessGone, cpu_seconds, memory_of
from kvstore.local.cluster import ProcessCluster

INTERVAL_S = 0.25


class NodeUsage:
    """What the nodes use during a `with` block."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.cpu_s = 0.0
        """The sum of all nodes."""
        self.heap_mb = 0.0
        """The largest sample of any node."""
        self._cluster = cluster
        self._cpu_s_by_pid = {process.pid: cpu_seconds([process.pid]) for process in cluster.record.alive}
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        self._thread.join()
        self._sample()

    def _run(self) -> None:
        while not self._has_ended.wait(INTERVAL_S):
            self._sample()

    def _sample(self) -> None:
        for process in self._cluster.record.alive:
            with suppress(ProcessGone):
                total_s = cpu_seconds([process.pid])
                self.cpu_s += total_s - self._cpu_s_by_pid.get(process.pid, 0.0)
                self._cpu_s_by_pid[process.pid] = total_s
                self.heap_mb = max(self.heap_mb, memory_of([process.pid]).heap_mb)
