"""Clients share one coordinator until it is busy."""

import asyncio

import pytest

from kvstore.client.rpc import connection_pool
from kvstore.node.requests import request_queue
from kvstore.sim.cpu import Cpu
from kvstore.testing import SimCluster


async def coordinators(clients):
    return {(await db.write("key", b"v")).receipt.node for db in clients}


async def flood(clients):
    for _ in range(3):
        await asyncio.gather(*(db.get("key") for db in clients))


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_clients_spill_over_within_their_zone_and_return(mode, monkeypatch):
    monkeypatch.setattr(connection_pool, "SPILL_S_MIN", 2)
    monkeypatch.setattr(request_queue, "CALL_UNITS", 1_000)  # a few calls fill a step
    with SimCluster(mode=mode, conflicts="lww", partitions=1) as cluster:
        clients = [cluster.async_client() for _ in range(16)]
        cluster.sleep(1)
        (common,) = cluster.run(coordinators(clients))
        in_its_zone = [cluster.async_client(near=common) for _ in range(4)]

        machine = cluster._cluster.machines[common]
        machine.cpu = Cpu(request_us=5_000)
        cluster.run(flood(clients + in_its_zone))
        machine.cpu = None
        assert cluster.run(coordinators(clients)) == set(cluster.nodes)
        assert cluster.run(coordinators(in_its_zone)) == {common}

        cluster.kill(next(node for node in cluster.nodes if node != common))
        assert len(cluster.run(coordinators(clients))) == 2

        cluster.sleep(4)
        assert cluster.run(coordinators(clients)) == {common}


def test_bulk_writers_stay_with_a_busy_coordinator(monkeypatch):
    monkeypatch.setattr(request_queue, "CALL_UNITS", 1_000)
    pairs = {f"key{number}": b"" for number in range(50)}

    async def write_in_bulk(clients):
        await asyncio.gather(*(db.put_many(pairs) for db in clients))

    with SimCluster(mode="leaderless", conflicts="lww", partitions=1) as cluster:
        clients = [cluster.async_client() for _ in range(16)]
        cluster.sleep(1)
        (common,) = cluster.run(coordinators(clients))

        machine = cluster._cluster.machines[common]
        machine.cpu = Cpu(request_us=3_000)
        cluster.run(write_in_bulk(clients))
        machine.cpu = None
        assert any(db._runtime.dispatcher.windows for db in clients), "the node has said that it is busy"
        assert cluster.run(coordinators(clients)) == {common}
