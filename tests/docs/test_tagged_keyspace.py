"""All ways into a cluster of real processes agree on the partitions of keys with hash tags."""

import json
from contextlib import closing
from http.client import HTTPConnection

import grpc
import pytest

import kvstore
from kvstore.testing import LocalCluster
from kvstore.v1 import kv_pb2, kv_pb2_grpc

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]


def rows_of(writer):
    return {b"{ann}:%b:%d" % (writer, number): writer for number in range(8)}


def test_clients_gateways_and_offline_leaders_place_keys_alike(tmp_path):
    with LocalCluster(nodes=3) as cluster:
        db = cluster.client(timeout=30)
        node = db.nodes()[0]
        with closing(HTTPConnection(node.http_address)) as http:
            settings = {"mode": "multileader", "partitions": 4, "write_quorum": 3, "hash_tags": True}
            http.request("PUT", "/v1/keyspaces/shop", json.dumps(settings), {"Content-Type": "application/json"})
            assert json.load(http.getresponse())["hash_tags"]

        with grpc.insecure_channel(node.client_address, [("grpc.enable_http_proxy", 0)]) as channel:
            kv = kv_pb2_grpc.KvStub(channel)
            replies = kv.Watch(kv_pb2.WatchRequest(keyspace="shop", prefix=b"{ann}"), timeout=30)
            next(replies)
            pairs = [kv_pb2.Pair(key=key, value=value) for key, value in rows_of(b"grpc").items()]
            written = kv.PutMany(kv_pb2.PutManyRequest(keyspace="shop", pairs=pairs, atomic=True), timeout=30)
            assert len(next(replies).events) == len(pairs)

        shop = db.keyspace("shop")
        for pair, version in zip(pairs, written.versions, strict=True):
            shop.put(pair.key, b"replaced", context=version)

        with kvstore.open(tmp_path, join=cluster.url, keyspace="shop") as laptop:
            with laptop.offline(), laptop.batch(atomic=True) as batch:
                for key, value in rows_of(b"laptop").items():
                    batch.put(key, value)
            laptop.sync(timeout=30)
        rows = dict.fromkeys(rows_of(b"grpc"), b"replaced") | rows_of(b"laptop")
        with kvstore.open(tmp_path, keyspace="shop") as laptop:
            assert {key: laptop.get(key) for key in rows} == rows

        cluster.kill("n1")
        cluster.start("n1")
        restarted = cluster.client(near="n1", timeout=30).keyspace("shop")
        assert restarted.info().hash_tags
        while dict(restarted.scan("{ann}")) != rows:
            cluster.sleep(0.1)


def test_a_node_without_a_large_tag_counts_it_towards_the_quota():
    with LocalCluster(
        nodes=2, mode="leaderless", replicas=1, partitions=8, hash_tags=True, quota_bytes=10**5
    ) as cluster:
        db = cluster.client(timeout=30)
        elsewhere = next(key for key in "abcdefgh" if db.where(key).replicas != db.where("large").replicas)
        db.put("{large}:1", bytes(10**5))
        with pytest.raises(kvstore.errors.StorageFull, match=r"has 10\d,\d+ bytes"):
            while True:
                db.put(elsewhere, b"", ttl=1)
                cluster.sleep(0.5)
