"""Redis clients on real processes while the leader is killed."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvstore
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from tests.gateway.redis.nodes import Error, Resp, cluster_client, wait_until

pytestmark = pytest.mark.cluster
CONNECTIONS = 6


def write_until(stop, port, name, progress):
    """Return the sums that INCR returned, the keys that SET acknowledged, and the errors."""
    sums, keys, errors = [], [], []
    with Resp(port) as connection:
        while not stop.is_set():
            key = f"{name}:{progress[name]}"
            for command, replies in (("INCR counter", sums), (f"SET {key} 1", keys)):
                reply = connection(command)
                if isinstance(reply, Error):
                    errors.append(reply)
                else:
                    replies.append(key if replies is keys else reply)
            progress[name] += 1
    return sums, keys, errors


def test_no_acknowledged_write_is_lost_or_doubled_when_the_leader_is_killed(tmp_path):
    with ProcessCluster.create(Topology.plain(3, "trial"), folder=tmp_path / "trial") as cluster:
        ports = {node.id: int(node.redis.rpartition(":")[2]) for node in cluster.record.nodes}
        with Resp(ports["n1"]) as first, kvstore.Client(cluster.url, keyspace="redis-0", timeout=30) as db:
            assert first("SET counter 0") == b"OK"
            leader = db.read("counter").receipt.node
        with (
            cluster_client(ports.pop(leader)) as client,
            ThreadPoolExecutor(CONNECTIONS) as pool,
        ):
            stop, progress, survivors = threading.Event(), dict.fromkeys(range(CONNECTIONS), 0), list(ports.values())
            writers = [pool.submit(write_until, stop, survivors[name % 2], name, progress) for name in progress]
            try:
                wait_until(lambda: min(progress.values()) > 10)
                cluster.kill(leader)
                reached = max(progress.values())
                wait_until(lambda: min(progress.values()) > reached + 10)
            finally:
                stop.set()
            sums, keys, errors = zip(*(writer.result() for writer in writers), strict=True)
            assert all(len(each) <= 1 for each in errors), errors
            words = [error.split()[0] for each in errors for error in each]
            assert set(words) <= {"TRYAGAIN", "UNKNOWN"}
            sums, keys = [number for each in sums for number in each], [key for each in keys for key in each]
            assert len(set(sums)) == len(sums) <= int(client.get("counter")) <= len(sums) + words.count("UNKNOWN")
            assert set(client.mget_nonatomic(keys)) == {b"1"}
