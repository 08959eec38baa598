"""Each setting of a keyspace survives the HTTP API, the creation, the ring, a backup and a restore."""

import json
from types import SimpleNamespace

import msgspec
import pytest

from kvstore.client.results import settings_of
from kvstore.core.ids import KeyspaceId, PartitionId
from kvstore.gateway.http import keyspaces as http
from kvstore.partitioning.keyspaces import PUBLIC_SETTINGS, Keyspace, Partition, Settings
from kvstore.testing import SimCluster
from kvstore.wire.rings import decode_keyspace, encode_keyspace

EXAMPLES = {
    "leader": {
        "replicas": 2,
        "partitions": 2,
        "value_bytes_max": 777,
        "history_versions": 0,
        "history_seconds": 5,
        "acks": "all",
        "transactions": "pessimistic",
        "ttl_ms": 60_000,
        "quota_bytes": 1 << 30,
        "hash_tags": True,
        "feed_retention_ms": 3_600_000,
        "feed_bytes_max": 1 << 25,
    },
    "leaderless": {"mode": "leaderless", "read_quorum": 3, "write_quorum": 1, "sloppy": True, "conflicts": "lww"},
    "multileader": {"mode": "multileader", "topology": "star", "hub": "n2"},
}
SET_BY_RESTORES = {"is_incomplete": True}
ALL = EXAMPLES["leader"] | EXAMPLES["leaderless"] | EXAMPLES["multileader"] | SET_BY_RESTORES


def test_each_setting_has_an_example_that_is_not_its_default():
    changed = {name for name, value in ALL.items() if value != getattr(Settings(""), name)}
    assert changed | {"name"} == {*PUBLIC_SETTINGS, "partitions"}


def test_the_ring_carries_each_setting():
    partitions = (Partition(PartitionId(1), ("n1",)), Partition(PartitionId(2), ("n1",)))
    keyspace = Keyspace(id=KeyspaceId(1), settings=Settings("shop", **ALL), partitions=partitions)
    assert decode_keyspace(encode_keyspace(keyspace, lambda group: None)) == keyspace


@pytest.mark.parametrize("mode", EXAMPLES)
def test_settings_of_an_http_request_come_back_from_a_backup(mode, tmp_path):
    wanted = EXAMPLES[mode]
    body = dict(wanted)
    for name in ("ttl", "feed_retention"):
        if f"{name}_ms" in body:
            body[name] = body.pop(f"{name}_ms") / 1000
    with SimCluster() as cluster:
        call = SimpleNamespace(client=cluster.async_client())
        created = cluster.run(
            http.create_keyspace(call, "shop", msgspec.json.decode(json.dumps(body), type=http.Settings))
        )
        db = cluster.client()
        db.backup(tmp_path)
        db.drop_keyspace("shop")
        db.restore(tmp_path, keyspaces=["shop"])
        restored = db.describe_keyspace("shop")
    for found in (created, restored, settings_of(restored)):
        assert {name: getattr(found, name) for name in wanted} == wanted
