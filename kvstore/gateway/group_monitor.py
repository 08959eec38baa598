"""Keeps the metric of consumer groups current. Only the metadata leader measures and exports it."""

import asyncio
import logging
from typing import Final

from kvstore.client.values.results import ConsumerGroup
from kvstore.core.errors import KvError
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.gateway.clients import LocalClients
from kvstore.server.runtime import NodeRuntime

log = logging.getLogger("kvstore.server")

INTERVAL_S: Final = 30.0


async def monitor_groups(runtime: NodeRuntime, clients: LocalClients) -> None:
    """Run until cancelled. A group that cannot be measured keeps its last value, so that its alert does not end."""
    gauge = runtime.metrics.consumer_group_lag_ratio
    ratios: dict[tuple[str, str], float | None] = {}
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            groups = await _measure(runtime, clients)
        except Exception as error:
            level = logging.DEBUG if isinstance(error, KvError) else logging.ERROR
            log.log(level, "the consumer groups were not measured: %r", error)
            continue

        by_labels = {(group.keyspace, group.name): group for group in groups}
        ratios = {labels: ratios.get(labels) if each.error else each.lag_ratio for labels, each in by_labels.items()}
        gauge.clear()
        for labels, ratio in ratios.items():
            if ratio is not None:
                gauge.labels(*labels).set(ratio)


async def _measure(runtime: NodeRuntime, clients: LocalClients) -> list[ConsumerGroup]:
    replicas = runtime.node.replicas
    if replicas.metadata.keyspaces.get(WATCH_GROUPS) is None or not replicas.metadata_group.raft.is_leader:
        return []
    client = await clients.of(runtime.gate.node_itself)
    return await client.cluster.consumer_groups()
