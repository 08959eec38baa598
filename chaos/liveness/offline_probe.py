"""Times the `sync` of an offline leader: a local write, and then the wait until both sides have each other's writes.

The simulator stands in for the server's connections to the cluster, so their redialling is not timed.
"""

from typing import Final

from chaos.liveness.probes import Probes, wait_until
from chaos.runner.sim_cluster import PinnedTransport
from kvstore.client.api.client import AsyncClient
from kvstore.client.arguments.config import parse_url
from kvstore.core.ids import NodeId
from kvstore.server.offline_leaders.sync_barrier import SyncBarrier
from kvstore.sim.machine import NullObserver
from kvstore.sim.offline_machine import OfflineMachine
from kvstore.testing import SimCluster
from kvstore.testing.sim_clients import AsyncSimClient

NAME: Final = NodeId("laptop")
NOTES: Final = "notes"
TIMEOUT_S: Final = 2.0
"""For the local write. Simulated faults of clients also hit it, although a real one crosses no network."""


async def start_offline_probe(cluster: SimCluster, probes: Probes) -> None:
    """Let an offline leader join a keyspace of its own, and begin to synchronize it again and again."""
    await cluster.async_client().create_keyspace(NOTES, mode="multileader", partitions=1)
    machine = OfflineMachine(cluster._cluster, NAME, NullObserver())
    machine.start()
    await wait_until(lambda: machine.node is not None and machine.node.is_ready)
    machine.join(NOTES)
    await wait_until(lambda: machine.has_joined)

    async def sync(db: AsyncClient, number: int) -> None:
        await db.keyspace(NOTES).put(f"n/{number}", b"1")
        assert machine.node is not None, "no fault ends the offline leader"
        (partition,) = machine.node.replicas.multileader_partitions()
        await wait_until(SyncBarrier(partition.replica).is_in_sync)

    target = parse_url(f"kv://{NAME}:1")
    local = AsyncSimClient(cluster._cluster, cluster._loop, "local", NAME, target, PinnedTransport, timeout=TIMEOUT_S)
    cluster._clients.append(local)  # it is closed with the cluster
    probes.repeat("sync", sync, db=local)
