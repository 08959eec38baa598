"""Gives the multileader keyspace of a SimCluster writers that never return."""

from kvstore.client.arguments.config import parse_url
from kvstore.sim.machine import NullObserver
from kvstore.sim.offline_machine import OfflineMachine
from kvstore.testing.sim_clients import AsyncSimClient, SimClient


def leader_at(cluster, node):
    (partition,) = cluster._cluster.machines[node].node.replicas.multileader_partitions()
    return partition


def add_former_actors(cluster, count):
    """Let n1 write to the default keyspace under this many further actors."""
    with cluster.client(near="n1") as db:
        for _ in range(count):
            db.put("former", b"v", write="all")  # a leader ships only the writes of its present actor at once
            leader_at(cluster, "n1").replica.state.write_as_another()
        db.put("former", b"v")
    cluster.sleep(1.5)


def write_on_a_device_and_forget_it(cluster, db, keyspace, number):
    simulator = cluster._cluster
    name = f"device{number}"
    device = OfflineMachine(simulator, name, NullObserver())
    device.clock.wall_offset = simulator.up()[0].clock.wall_offset
    device.start()
    device.join(keyspace, session=number + 1)
    _wait(cluster, lambda: device.has_joined)

    inner = AsyncSimClient(simulator, cluster._loop, f"on {name}", "", parse_url(f"kv://{name}:1/"))
    with SimClient(inner, cluster._loop) as local:
        local.keyspace(keyspace).put("device", name.encode())
    _wait(cluster, lambda: db.keyspace(keyspace).get("device") == name.encode())

    device.end()
    cluster.sleep(0.1)
    device._update_connections = lambda: None
    db.forget_leader(name)


def _wait(cluster, condition):
    deadline = cluster.now + 20
    while not condition():
        assert cluster.now < deadline
        cluster.sleep(0.05)
