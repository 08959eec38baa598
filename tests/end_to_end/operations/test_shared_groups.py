"""Real nodes: one group carries a keyspace, through kills and restarts."""

import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvstore.client.sync.client import Client
from kvstore.core.errors import DeadlineExceeded, InvalidRequest, Unavailable
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from tests.support.forks.servers import forked_kvstore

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
        command = [*forked_kvstore(), "-c", cluster.url, "keyspace", "spread", "default", *options]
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

        def is_refused() -> bool:
            with pytest.raises((Unavailable, DeadlineExceeded)) as caught:  # the deadline may end its last attempt
                db.hand_over(first.group, first.replicas[1], timeout=3)
            return f"{down} is down" in str(caught.value)

        assert wait_until(is_refused, TIMEOUT_S)


NODE_WITH_IDLE_CORES = """
import sys
from kvstore.cli import main
from kvstore.planning import spreading
from kvstore.server import runtime

take = spreading.UsageCounter.take
spreading.UsageCounter.take = lambda self, ms, used, idle: take(self, ms, 1.0 if self.operations else 0.1, 3.0)
spreading.WINDOW_MS, runtime.PERIODIC_WORK_S = 1_000, 0.25
sys.exit(main(["node", "run", "--config", sys.argv[1]]))
"""
"""A node that reports a busy core while it serves keys, and three idle ones. Its trials measure for a second."""


def trials(cluster: ProcessCluster) -> dict[str, float]:
    with urlopen(f"http://{cluster.node('n1').http}/metrics") as response:
        found = re.findall(r'kvstore_spreads_total\{result="(\w+)"\} (\S+)', response.read().decode())
    return {result: float(count) for result, count in found if float(count)}


@pytest.mark.skipif(sys.platform != "linux", reason="nodes measure their CPU only on Linux")
@pytest.mark.parametrize(("spread_keys", "result", "shares"), [(500, "kept", [2, 3, 3]), (1, "undone", [8])])
def test_a_busy_keyspace_spreads_and_goes_back_if_that_is_slower(tmp_path: Path, spread_keys, result, shares) -> None:
    """The client writes 20 keys a round while one node leads all partitions, otherwise `spread_keys`."""
    command = (sys.executable, "-P", "-c", NODE_WITH_IDLE_CORES)
    with (
        ProcessCluster.create(Topology.plain(3, name="spread"), folder=tmp_path / "spread", command=command) as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as db,
    ):

        def led() -> list[int]:
            return sorted(Counter(partition.replicas[0] for partition in db.partitions()).values())

        # A node that serves writes before the preferred leader takes over counts as busy, and gets no share.
        assert wait_until(lambda: all(each.leader == each.replicas[0] for each in db.partitions()), TIMEOUT_S)
        written: dict[bytes, bytes] = {}
        end = time.monotonic() + TIMEOUT_S
        while not trials(cluster) and time.monotonic() < end:
            count = 20 if led() == [8] else spread_keys
            rows = {b"key:%d" % number: b"v" for number in range(len(written), len(written) + count)}
            db.put_many(rows)
            written |= rows
            time.sleep(0.05)
        assert trials(cluster) == {result: 1}
        assert wait_until(lambda: led() == shares, TIMEOUT_S), led()
        assert dict(db.scan("key:")) == written
