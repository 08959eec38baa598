"""A cluster of real processes on this machine."""

import asyncio
import time
from collections.abc import Sequence

from chaos.runner.message_counts import LiveMessageCounts
from chaos.runner.synchronous_worker import SynchronousWorker
from kvstore.client.api.client import AsyncClient
from kvstore.client.sync.client import Client
from kvstore.core.ids import NodeId
from kvstore.faults import Crash, Fault
from kvstore.local.cluster import ProcessCluster

TIMEOUT_S = 3.0
LOG_BYTES = 600


class LiveTestbed:
    """A local cluster that is running."""

    name = "live"
    timeout_s = TIMEOUT_S
    notes: Sequence[str] = ()
    """Notes for the reader of the recording."""

    def __init__(self, cluster: ProcessCluster, began: float | None = None) -> None:
        """`began`: the instant of `time.monotonic` from which the times of the run count; by default now."""
        self._cluster = cluster
        self.message_counts = LiveMessageCounts(cluster)
        self._began = time.monotonic_ns() if began is None else round(began * 1e9)
        self.machines: Sequence[NodeId] = [NodeId(node) for node in cluster.nodes]

    @property
    def nodes(self) -> Sequence[NodeId]:
        return [NodeId(node.id) for node in self._cluster.record.nodes if not node.is_removed]

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._cluster.record.alive]

    def is_running(self, node: NodeId) -> bool:
        return self._cluster.state(node) in ("up", "paused")

    def now(self) -> float:
        return (time.monotonic_ns() - self._began) / 1e9

    def client(self, near: NodeId | None = None) -> AsyncClient:
        return AsyncClient(self._url(near), timeout=self.timeout_s)

    def synchronous_worker(self, near: NodeId) -> SynchronousWorker:
        return SynchronousWorker(Client(self._url(near), timeout=self.timeout_s))

    def _url(self, near: NodeId | None) -> str:
        zone = "" if near is None else f"/?zone={self._cluster.node(near).zone}"
        return f"{self._cluster.url}{zone}"

    async def inject(self, fault: Fault) -> None:
        if isinstance(fault, Crash):
            await asyncio.to_thread(self.message_counts.read, fault.nodes)
        await asyncio.to_thread(self._cluster.inject, fault)
        self.machines = [NodeId(node) for node in self._cluster.nodes]

    async def wait_ready(self) -> None:
        await asyncio.to_thread(self._cluster.wait_ready)

    def crash_logs(self) -> Sequence[str]:
        return [
            f"{node} ended by itself; the end of its log:\n{self._cluster.logs(node, LOG_BYTES)}"
            for node in self.nodes
            if self._cluster.state(node) == "ended"
        ]
