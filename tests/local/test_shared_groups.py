"""Real nodes: one group carries a keyspace, through kills and restarts."""

import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.client.sync.client import Client
from kvstore.core.errors import InvalidRequest, Unavailable
from kvstore.local.cluster import ProcessCluster
from kvstore.local.cluster_files import Topology
from kvstore.local.process import wait_until

pytestmark = pytest.mark.cluster

TIMEOUT_S = 60.0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="groups"), folder=tmp_path / "groups") as made:
        yield made


def test_partitions_of_a_group_survive_kills_and_restarts(cluster: ProcessCluster) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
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
        assert wait_until(lambda: all(report["healthy"] for report in db.status().nodes), TIMEOUT_S)


def test_a_keyspace_is_spread_and_gathered_while_a_client_counts(cluster: ProcessCluster) -> None:
    def spread(*options):
        command = [sys.executable, "-m", "kvstore", "-c", cluster.url, "keyspace", "spread", "default", *options]
        return subprocess.Popen(command, stdout=subprocess.DEVNULL)

    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        counters, rounds = [db.counter(f"counter:{i}") for i in range(16)], 0
        for options, led in (((), [2, 3, 3]), (("--leaders", "1"), [8])):
            with spread(*options) as process:
                while process.poll() is None:
                    for counter in counters:
                        counter.add()
                    rounds += 1
            assert process.returncode == 0
            assert wait_until(
                lambda led=led: sorted(Counter(each.leader for each in db.partitions()).values()) == led, TIMEOUT_S
            )
        assert [counter.value() for counter in counters] == [rounds] * 16

        first = db.partitions()[0]
        with pytest.raises(InvalidRequest, match="there is no node 'n4'"):
            db.hand_over(first.group, "n4")
        down = first.replicas[-1]
        cluster.kill(down)
        assert wait_until(lambda: not any(report["healthy"] for report in db.status().nodes), TIMEOUT_S)
        with pytest.raises(Unavailable, match=f"{down} is down"):
            db.hand_over(first.group, first.replicas[1], timeout=3)
