"""Real nodes: an operator follows the advice to split a keyspace, interrupts the command, and runs it again."""

import json
import re
import signal
import subprocess
import sys
from urllib.request import urlopen

import pytest

from kvstore.client.sync.client import Client
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]

TIMEOUT_S = 120.0


def test_the_advised_command_spreads_a_keyspace_although_it_is_interrupted(tmp_path):
    with (
        ProcessCluster.create(Topology.plain(3, name="grow"), folder=tmp_path / "grow") as cluster,
        Client(cluster.url, timeout=TIMEOUT_S) as db,
    ):
        db.drop_keyspace("default")
        db.create_keyspace("carts", mode="leaderless")
        carts = db.keyspace("carts")
        rows = {f"key:{number}": b"before" for number in range(2_000)}
        carts.put_many(rows)
        cluster.add_node()
        (advice,) = db.cluster.wait(timeout=TIMEOUT_S).advice
        assert wait_until(lambda: not db.splits.plan("carts", 8).refusals, TIMEOUT_S)
        command = [sys.executable, "-m", *advice.command.split(), "-c", cluster.url, "-o", "json"]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}

        with subprocess.Popen([*command, "--yes"], **pipes) as first:
            assert "carts: 1 → 8 partitions · about 2,000 keys" in first.stderr.readline()
            assert any(line.startswith("copying") for line in first.stderr)
            first.send_signal(signal.SIGINT)
            assert "continues" in first.stderr.read()
        assert first.returncode == 130

        with subprocess.Popen(command, **pipes) as second:
            while second.poll() is None:
                key = f"key:{len(rows)}"
                rows[key] = b"meanwhile"
                carts.put(key, b"meanwhile")
                wait_until(lambda: second.poll() is not None, 0.05)
            assert second.returncode == 0, second.stderr.read()
            result = json.load(second.stdout)
        assert (result["partitions"], result["nodes"]) == (8, ["n1", "n2", "n3", "n4"])
        assert carts.get_many(list(rows)) == rows
        assert "keyspace carts was split into 8 partitions" in cluster.logs("n2")
        assert any("action=split_keyspace result=ok" in cluster.logs(node) for node in cluster.nodes)
        with urlopen(f"http://{cluster.node('n2').http}/metrics") as response:
            assert re.search(r'kvstore_splits_total\{.*result="switched".*\} 1', response.read().decode())
