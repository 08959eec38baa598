"""Real nodes: one group carries a keyspace, through kills and restarts."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import LocalCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

pytestmark = pytest.mark.cluster

PATIENCE_S = 60.0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster.create(Topology.plain(3, name="groups"), folder=tmp_path / "groups") as made:
        yield made


def test_partitions_of_a_group_survive_kills_and_restarts(cluster: LocalCluster) -> None:
    with Client(cluster.url, timeout=PATIENCE_S) as db:
        rows = {f"key:{i}": b"%d" % i for i in range(200)}
        db.put_many(rows)
        leaders = {db.where(key).leader for key in rows}
        assert len(leaders) == 1, "all partitions have the leader of their group"
        db.create_keyspace("accounts")
        accounts = db.keyspace("accounts")
        accounts.put_many({f"account:{i}": b"100" for i in range(10)})
        with accounts.transaction() as transfer:
            transfer.put("account:1", b"50")
            transfer.put("account:7", b"150")

        cluster.kill(leaders.pop())
        db.put("key:1", b"after")
        assert db.get_many(list(rows)) == rows | {"key:1": b"after"}
        cluster.launch()
        for node in cluster.nodes:
            cluster.kill(node)
        cluster.launch()
        assert db.get_many(list(rows)) == rows | {"key:1": b"after"}
        assert accounts.get_many(["account:1", "account:7", "account:9"]) == {
            "account:1": b"50",
            "account:7": b"150",
            "account:9": b"100",
        }
        db.drop_keyspace("accounts")
        assert wait_until(lambda: all(report["healthy"] for report in db.status().nodes), PATIENCE_S)
