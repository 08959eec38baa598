"""One real cluster keeps the writes of every protocol and mode through a kill and a restart."""

import urllib.request

import grpc
import pytest
import redis

from kvstore.testing import LocalCluster
from kvstore.v1 import kv_pb2, kv_pb2_grpc

pytestmark = pytest.mark.cluster

MODES = {"leader": {}, "leaderless": {}, "multileader": {"write_quorum": 2}}
DIRECTLY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def put_with_other_protocols(node):
    with redis.Redis.from_url(f"redis://{node.redis}") as client:
        client.set("redis", b"1")
    url = f"http://{node.http}/v1/keyspaces/default/keys/http"
    DIRECTLY.open(urllib.request.Request(url, b"2", method="PUT")).close()
    with grpc.insecure_channel(node.client) as channel:
        kv_pb2_grpc.KvStub(channel).Put(kv_pb2.PutRequest(key=b"grpc", value=b"3"), timeout=60)


def test_writes_survive_a_kill_and_a_restart():
    with LocalCluster(3) as cluster:
        db = cluster.client(timeout=60)
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, **MODES[mode])
            db.keyspace(mode).put("before", b"1")
        put_with_other_protocols(cluster.processes.node(2))

        cluster.kill(1)
        with db.session() as session:
            for mode in MODES:
                session.keyspace(mode).put("during", b"2")
            cluster.start(1)
            cluster.kill(2)
            for mode in MODES:
                assert session.keyspace(mode).get_many(["before", "during"]) == {"before": b"1", "during": b"2"}
        assert dict(db.scan()) == {b"http": b"2", b"grpc": b"3"}
        assert db.keyspace("redis-0").get("redis") == b"1"
