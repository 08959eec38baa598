"""Sloppy quorums on real processes: of five nodes two replicas of three are killed, and no write is lost."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.client.sync.client import Client
from kvstore.core.errors import KvError, NotConnected, QuorumUnreachable
from kvstore.local.cluster import ProcessCluster
from kvstore.local.clusters import status
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster]

TIMEOUT_S = 60.0
SETTINGS = {"leaderless": {"exchange_interval_ms": 3_600_000}}
"""Anti-entropy is off, so only hints can repair."""
KEYS = [f"cart:{number}" for number in range(60)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(5, name="trial", settings=SETTINGS), folder=tmp_path / "trial") as made:
        yield made


def hints(cluster: ProcessCluster, what: str) -> int:
    """Of all nodes that answer."""
    documents = [node.document for node in status(cluster).nodes if node.document is not None]
    return sum(sum(document["hints"][what].values()) for document in documents)


def test_writes_succeed_with_two_of_three_replicas_killed_and_return_from_fallback_nodes(
    cluster: ProcessCluster,
) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        db.create_keyspace("carts", mode="leaderless", partitions=1, sloppy=True)
        carts = db.keyspace("carts")
        first, *killed = (node.id for node in carts.where(KEYS[0]).replicas)
        for node in killed:
            cluster.kill(node)

        def is_sloppy() -> bool:
            try:
                return carts.write("probe", b"v").receipt.sloppy
            except KvError:
                return False

        assert wait_until(is_sloppy, TIMEOUT_S), "no fallback node took a hint"
        assert all(carts.write(key, key.encode()).receipt.sloppy for key in KEYS)
        with pytest.raises((QuorumUnreachable, NotConnected)):  # the node that it tried last, until then
            carts.put("strict", b"v", sloppy=False, timeout=1.0)
        assert hints(cluster, "kept") >= 2 * len(KEYS)
        cluster.kill(first)  # and with it all that the coordinator had in mind
        for node in killed:
            cluster.start(node, wait=False)
        assert wait_until(lambda: hints(cluster, "kept") == 0, TIMEOUT_S), status(cluster).as_json()

        def all_there() -> bool:
            try:
                return all(carts.get(key) == key.encode() for key in KEYS)
            except KvError:
                return False

        assert wait_until(all_there, TIMEOUT_S), "hints that were counted are lost"
