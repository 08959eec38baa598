"""Whether a node may stop."""

import asyncio

import aiohttp
import pytest

from kvstore.core.errors import InvalidRequest
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.keyspace_table import KeyspaceTable
from kvstore.partitioning.keyspaces import Keyspace, Partition, Settings
from kvstore.partitioning.nodes import NodeInfo
from kvstore.server.admin.stop_check import LAG_MAX, stop_obstacles
from tests.support.server.real_nodes import running_cluster

FOLLOWER = {"node": "b", "recovering": False, "pace": "replicate", "match": 0}


def obstacles(node="a", *, silent="", unready="", failing="", expired="", group=(), on_machine_d="", **settings):
    """Five nodes vote on the metadata, and a, b and c have the keyspace."""
    keyspace = Keyspace(
        id=1, settings=Settings("k", partitions=1, **settings), partitions=(Partition(1, tuple("abc")),)
    )
    nodes = tuple(NodeInfo(name, machine="d" if name in on_machine_d else "") for name in "abcde")
    ring = Metadata(epoch=1, nodes=nodes, keyspaces=KeyspaceTable([keyspace])).ring()
    groups = [{"commit": 0, "followers": [], **dict(group)}]
    reports = [
        {"node": name, "ready": name not in unready, "has_expired_certificate": name in expired, "groups": groups}
        for name in "abcde"
        if name not in silent
    ]
    return stop_obstacles(node, ring, reports, failing)


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ({"silent": "b"}, "does not answer"),
        ({"unready": "b"}, "is not ready"),
        ({"failing": "b"}, "cannot write to its disk"),
        ({"expired": "b"}, "has an expired certificate"),
        ({"group": {"commit": LAG_MAX + 1, "followers": [FOLLOWER]}}, "is far behind"),
        ({"group": {"followers": [FOLLOWER | {"pace": "snapshot"}]}}, "is far behind"),
        ({"group": {"lag": {"b": LAG_MAX + 1}}}, "is far behind"),
    ],
)
def test_a_faulty_replica_does_not_count(fault, cause):
    assert obstacles(**fault) == (f"keyspace k needs 2 of 3 replicas, and would have 1: b {cause}",)
    assert not obstacles("b", **fault)
    assert not obstacles("d", **fault)


def test_quorums_follow_the_settings():
    assert not obstacles()
    assert not obstacles(silent="b", mode="multileader")
    assert obstacles(silent="b", mode="leaderless")
    assert obstacles(mode="leaderless", write_quorum=3)
    assert obstacles(acks="all")
    assert obstacles(silent="de")[0].startswith("the metadata group needs 3 of 5")
    with pytest.raises(InvalidRequest, match="is no member"):
        obstacles("x")


def test_a_machine_stops_with_all_its_nodes():
    assert not obstacles("d", on_machine_d="da")
    assert "keyspace k needs 2 of 3" in obstacles("d", on_machine_d="da", silent="b")[-1]
    assert obstacles("d", on_machine_d="dab")
    assert not obstacles("a", on_machine_d="dab")


async def test_the_url_waits_for_a_node_that_returns(tmp_path):
    async with running_cluster(tmp_path, 3) as cluster, aiohttp.ClientSession() as http:

        async def ask(wait):
            async with http.get(f"http://{cluster.members[0].http}/may-stop?wait={wait}") as response:
                return f"{response.status} {await response.text()}"

        assert (await ask("soon")).startswith("400")
        await cluster.stop("n2")
        waiting = asyncio.ensure_future(ask(60))
        for answer in await asyncio.gather(*(ask(0) for _ in range(20))):
            assert answer.startswith("503 may not stop: the metadata group needs 2 of 3")
        assert not waiting.done()
        await cluster.start("n2")
        assert await waiting == "200 ok\n"
