"""HTTP clients of one node, while the leader of their keys is killed."""

import asyncio

import aiohttp
import pytest

import kvstore
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from tests.support.gateway.api_client import Api
from tests.support.server.real_nodes import until

pytestmark = [pytest.mark.cluster]


async def count_up(api, acknowledged):
    """Increment a number with If-Match. A write that is lost, or executed twice, leaves a gap or a repeated number."""
    while True:
        read = await api.get("default/keys/count?timeout=30")
        assert read.status == 200, read
        number = int(read.body) + 1
        written = await api.put(
            "default/keys/count?timeout=30", str(number), headers={"If-Match": read.headers["ETag"]}
        )
        assert written.status in (200, 412), written
        if written.status == 200:
            acknowledged.append(number)


async def test_writes_and_a_watch_continue_without_an_error():
    with ProcessCluster.create(Topology.plain(3, "http")) as cluster:
        async with kvstore.AsyncClient(cluster.url) as db:
            await db.put("count", b"0")
            leader = (await db.write("count", b"0")).receipt.node
        other, third = (name for name in cluster.nodes if name != leader)
        async with aiohttp.ClientSession() as session:
            api, acknowledged = Api(session, cluster.node(other).http), []
            async with api.watch("default/watch?key=count") as next_event, asyncio.TaskGroup() as group:
                writers = [group.create_task(count_up(api, acknowledged)) for _ in range(4)]
                await until(lambda: len(acknowledged) >= 30, "no writes before the kill")
                await asyncio.to_thread(cluster.kill, leader)
                goal = len(acknowledged) + 30
                await until(lambda: len(acknowledged) >= goal + 4, "no writes after the kill")
                watched = []
                while len(watched) < goal:
                    event = await next_event()
                    watched += [int(event["data"]["value"])] if event["event"] == "put" else []
                for writer in writers:
                    writer.cancel()
            assert sorted(acknowledged)[:goal] == watched == list(range(1, goal + 1))

            await asyncio.to_thread(cluster.kill, third)
            refused = await api.put("default/keys/lost?timeout=1", b"v")
            assert refused.json["retryable"] and "Retry-After" in refused.headers
            assert (refused.status, refused.json["maybe_applied"]) in ((503, False), (504, True))
