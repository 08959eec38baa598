"""A leaderless keyspace on real processes: both sides of a network partition accept writes, and none is lost."""

from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from kvstore.client.sync.client import Client
from kvstore.core.errors import KvError, OutcomeUnknown, QuorumUnreachable, SiblingsExceeded
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import status_of, wait_until
from kvstore.local.topology import Topology
from kvstore.v1 import kv_pb2, kv_pb2_grpc

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("patient_clients")]

TIMEOUT_S = 60.0
SETTINGS = {"leaderless": {"exchange_interval_ms": 1_000}}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with ProcessCluster.create(Topology.plain(3, name="trial", settings=SETTINGS), folder=tmp_path / "trial") as made:
        yield made


def at(cluster: ProcessCluster, node: str) -> Client:
    """A client that knows this node alone."""
    return Client(f"kv://{cluster.node(node).client}", timeout=TIMEOUT_S)


def put_at(cluster: ProcessCluster, node: str, key: bytes, value: bytes) -> None:
    """Write with this node as coordinator, whichever the client would prefer."""
    options = [("grpc.max_send_message_length", 16 << 20)]
    with grpc.insecure_channel(cluster.node(node).client, options=options) as channel:
        request = kv_pb2.PutRequest(keyspace="carts", key=key, value=value)
        kv_pb2_grpc.KvStub(channel).Put(request, timeout=TIMEOUT_S)


def test_both_sides_of_a_network_partition_write_and_converge_afterwards(cluster: ProcessCluster) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        db.create_keyspace("carts", mode="leaderless", partitions=4, write_quorum=1, read_quorum=2)
        carts = db.keyspace("carts")
        for number in range(100):
            carts.put(f"cart:{number}", b"old")
        read = {key: carts.read(key) for key in (f"cart:{number}" for number in range(100))}
        cluster.partition([1], [2, 3])
        with at(cluster, "n1") as left, at(cluster, "n2") as right:
            for key, record in read.items():
                left.keyspace("carts").put(key, b"left", context=record)
                right.keyspace("carts").put(key, b"right", context=record)
            cluster.heal()

        def agree() -> bool:
            found = [sorted(sibling.value for sibling in carts.read(key).siblings) for key in read]
            return all(values == [b"left", b"right"] for values in found)

        assert wait_until(agree, TIMEOUT_S), "siblings are missing"
        for key in read:
            carts.put(key, b"both", context=carts.read(key))
        assert all(carts.get(key) == b"both" for key in read)


def test_siblings_that_together_exceed_a_request_can_be_resolved(cluster: ProcessCluster) -> None:
    """Neither side of the cut knew that there would be another large value."""
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        db.create_keyspace("carts", mode="leaderless", partitions=1, write_quorum=1, value_bytes_max=15 << 20)
        carts = db.keyspace("carts")
        cluster.partition([1], [2, 3])
        put_at(cluster, "n1", b"film", b"l" * (9 << 20))
        put_at(cluster, "n2", b"film", b"r" * (9 << 20))
        cluster.heal()
        assert wait_until(lambda: len(carts.read("film", read="all").siblings) == 2, TIMEOUT_S)
        # A slow attempt is repeated at another replica; the refusal of that one leaves the first one's outcome open.
        with pytest.raises((SiblingsExceeded, OutcomeUnknown), match="2 unresolved siblings"):
            carts.put("film", b"m" * (9 << 20))
        record = carts.read("film")
        assert sorted(sibling.value[:1] for sibling in record.siblings) == [b"l", b"r"]
        carts.resolve(record, record.siblings[0])
        assert carts.get("film") == record.siblings[0].value


def test_a_minority_cannot_reach_a_quorum_and_names_the_reachable_replicas(cluster: ProcessCluster) -> None:
    with Client(cluster.url, timeout=TIMEOUT_S) as db:
        db.create_keyspace("carts", mode="leaderless", partitions=1)
        cluster.partition([1], [2, 3])
        with at(cluster, "n2") as right:
            right.keyspace("carts").put("k", b"v")

        def refused() -> bool:
            with Client(f"kv://{cluster.node('n1').client}", timeout=2.0) as left:
                try:
                    left.keyspace("carts").put("k", b"w")
                except QuorumUnreachable as error:
                    return "2 replicas are needed, 1 (n1) is up; nothing was done" in str(error)
                except KvError:
                    return False
                return False

        def is_alone() -> bool:
            reported = status_of(cluster.node("n1").http)
            return reported is not None and not any(peer["up"] for peer in reported["peers"].values())

        assert wait_until(is_alone, TIMEOUT_S), "before that it may keep what it cannot pass on"
        cluster.kill("n2")
        cluster.kill("n3")
        assert wait_until(refused, TIMEOUT_S), "n1 never reported it"
        for node in ("n2", "n3"):
            cluster.start(node, wait=False)
        cluster.wait_ready(["n2", "n3"])
        cluster.heal()
        cluster.wait_ready()
        assert db.keyspace("carts").get("k") == b"v"
