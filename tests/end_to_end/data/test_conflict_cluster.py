"""Lost values on real processes: both sides of a network partition write a key, and the loser is restored."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.client.sync.client import Client
from kvstore.core.errors import NotFound
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("patient_clients")]

TIMEOUT_S = 60.0
SETTINGS = {"leaderless": {"exchange_interval_ms": 500}}
KEYS = [f"user:{number}" for number in range(20)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="trial", settings=SETTINGS), folder=tmp_path / "trial") as made:
        yield made


def beside(cluster: ProcessCluster, zone: str) -> Client:
    """A client that uses the node in this zone, with quorums of one."""
    return Client(f"{cluster.url}?zone={zone}&read=1&write=1", keyspace="users", timeout=TIMEOUT_S)


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_the_loser_of_two_sides_is_in_the_ledger_and_can_be_restored(cluster: ProcessCluster, mode: str) -> None:
    with beside(cluster, "z1") as left, beside(cluster, "z2") as right:
        left.create_keyspace("users", mode=mode, partitions=4, conflicts="lww")
        for key in KEYS:
            left.put(key, b"old", write="all")
        cluster.partition([1], [2, 3])
        for key in KEYS:
            left.put(key, b"left")
        for key in KEYS:
            right.put(key, b"right")
        cluster.kill("n1")  # what was noted is on a disk
        cluster.heal()
        cluster.start("n1")
        assert wait_until(lambda: right.conflicts.count().total == len(KEYS), TIMEOUT_S), right.conflicts.count()
        assert wait_until(lambda: all(left.get(key) == b"right" for key in KEYS), TIMEOUT_S)
        found = {lost.key.decode(): lost for lost in left.conflicts.list("user:", limit=None)}
        assert sorted(found) == sorted(KEYS)
        lost = found[KEYS[0]]
        assert (lost.value, lost.winner and lost.winner.value, lost.reason) == (b"left", b"right", "lww")
        assert lost.keyspace == "users" and lost.node in cluster.nodes and lost.written < lost.noted
        assert left.outcome(lost.id).written, "it was acknowledged once"
        right.conflicts.restore(lost.id)
        assert right.get(KEYS[0]) == b"left"
        assert wait_until(lambda: left.get(KEYS[0]) == b"left", TIMEOUT_S)
        assert right.conflicts.count().total == len(KEYS), "a value that was restored on purpose is not lost"
        with pytest.raises(NotFound):
            right.conflicts.restore("7f3a-1c")
