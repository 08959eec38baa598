"""Test support for applications: their code and the real client, against a whole cluster with injected faults.

    from kvstore.testing import SimCluster

    def test_nothing_is_lost_under_a_partition():
        with SimCluster(nodes=5, seed=7, mode="leaderless") as cluster:
            left, right = cluster.client(near="n1"), cluster.client(near="n5")
            cluster.partition(["n1", "n2"])
            left.put("cart", b"milk", write=1)
            right.put("cart", b"tea", write=1)
            cluster.heal()
            assert len(left.read("cart", read="all").siblings) == 2

A `SimCluster` is the simulator of `kvstore/sim` with the real client: whole nodes, in this process, in virtual time.
Such a test takes milliseconds, however long it waits, and its seed determines everything: it fails always or never. The
client is the one that applications use; only its transport, clock and random numbers are simulated.

    cluster.py              Cluster: the interface of both clusters, so that a test can use either
    virtual_loop.py         an asyncio event loop whose clock is the simulator's
    sim_transport.py        the transport of clients, with network faults, and the node's side of it
    sim_clients.py          its clients; a synchronous one runs the loop until its call is done
    sim_device.py           offline leaders on simulated devices
    sim_cluster.py          SimCluster
    threads.py              threads that take turns with the loop, in an order that the seed decides
    workers.py              the workers of `concurrently`, with their deaths and pauses
    local_cluster.py        LocalCluster: real processes
    plugin.py               fixtures for pytest
    redirection.py          sends an application's own clients to the cluster of a fixture, and to no other
    virtual_time.py         gives an application the clocks of the simulation
    virtual_threads.py      runs its thread pools and FastAPI's TestClient in the simulation
    frames.py               tells its code from ours
    harness_import.py       imports the chaos harness, also if the application has a package of that name
    inventory.py            removes what a test has added to a shared cluster

In virtual time there are no sockets or processes: such a test must leave out or replace the parts of the application
that use them.
"""

# The imports are lazy because pytest loads this package in projects that never use it.
lazy from kvstore.testing.cluster import Cluster, Stuck
lazy from kvstore.testing.local_cluster import LocalCluster
lazy from kvstore.testing.sim_cluster import SimCluster

__all__ = ["Cluster", "LocalCluster", "SimCluster", "Stuck"]
