"""Keeps the metrics of job queues current. Only the metadata leader measures and exports them.

A cluster may have thousands of queues and millions of jobs. So a round has a limited time, in which it measures the
queues that have waited longest. Counts stop at a limit, and only the queues that are furthest behind are exported.
"""

import asyncio
import heapq
import logging
from collections import OrderedDict
from time import monotonic
from typing import Final, NamedTuple

from kvstore.client.api.client import AsyncClient
from kvstore.client.basics.deadlines import timeout
from kvstore.core.errors import KvError
from kvstore.gateway.clients import LocalClients
from kvstore.layers.queues.backlog import Backlog, measure
from kvstore.layers.queues.queue import store_of
from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server")

INTERVAL_S: Final = 30.0
ROUND_S: Final = 2.0
"""After this time a round begins no further queue."""
QUEUE_TIMEOUT_S: Final = 5.0
KEYS_MAX: Final = 10_000
EXPORTED_MAX: Final = 200


class _Queue(NamedTuple):
    keyspace: str
    name: bytes


class QueueMonitor:
    """A queue that cannot be measured keeps its last values, so that its alert does not end."""

    def __init__(self, runtime: NodeRuntime, clients: LocalClients) -> None:
        self._runtime = runtime
        self._clients = clients
        self._backlogs: OrderedDict[_Queue, Backlog | None] = OrderedDict()
        """All queues, in the order in which they are to be measured. The limit of claims bounds them."""

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self._update()
            except Exception as error:
                level = logging.DEBUG if isinstance(error, KvError) else logging.ERROR
                log.log(level, "the queues were not measured: %r", error)
            self._export()

    async def _update(self) -> None:
        if not self._runtime.node.replicas.metadata_group.raft.is_leader:
            self._backlogs.clear()
            return

        client = await self._clients.of(self._runtime.gate.node_itself)
        present = await _list_queues(client)
        for queue in self._backlogs.keys() - present:
            del self._backlogs[queue]
        for queue in present:
            self._backlogs.setdefault(queue, None)
        await self._measure_next(client)

    async def _measure_next(self, client: AsyncClient) -> None:
        ends_at = monotonic() + ROUND_S
        for queue in list(self._backlogs):
            try:
                with timeout(QUEUE_TIMEOUT_S):
                    store = store_of(client.keyspace(queue.keyspace).queue(queue.name))
                    self._backlogs[queue] = await measure(store, KEYS_MAX)
            except KvError as error:
                log.debug("a queue of keyspace %s was not measured: %r", queue.keyspace, error)
                self._postpone(queue.keyspace)
                return
            finally:
                self._backlogs.move_to_end(queue)
            if monotonic() >= ends_at:
                return

    def _postpone(self, keyspace: str) -> None:
        """Let the other keyspaces go first. During an outage, each queue of this one would use up a round."""
        for queue in [each for each in self._backlogs if each.keyspace == keyspace]:
            self._backlogs.move_to_end(queue)

    def _export(self) -> None:
        metrics = self._runtime.metrics
        metrics.queue_jobs.clear()
        metrics.queue_oldest_ready_seconds.clear()
        metrics.queues.set(len(self._backlogs))

        measured = ((queue, backlog) for queue, backlog in self._backlogs.items() if backlog is not None)
        for queue, backlog in heapq.nlargest(EXPORTED_MAX, measured, key=lambda each: _urgency(each[1])):
            labels = (queue.keyspace, queue.name.decode(errors="backslashreplace"))
            metrics.queue_oldest_ready_seconds.labels(*labels).set(backlog.oldest_ready_s)
            for state, count in backlog.counts.items():
                metrics.queue_jobs.labels(*labels, state).set(count)


async def _list_queues(client: AsyncClient) -> list[_Queue]:
    return [
        _Queue(keyspace.name, claim.prefix.removesuffix(b"/"))
        for keyspace in await client.list_keyspaces()
        if keyspace.mode == "leader"
        for claim in await client.keyspace(keyspace.name).claims()
        if claim.layer == "queue"
    ]


def _urgency(backlog: Backlog) -> tuple[float, int, int]:
    return backlog.oldest_ready_s, backlog.counts["dead"], sum(backlog.counts.values())
