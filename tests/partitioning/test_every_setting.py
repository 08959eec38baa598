"""Each setting of a keyspace survives the HTTP API, the creation, the ring, a backup, a salvage and a copy."""

import json
from types import SimpleNamespace

import msgspec
import pytest

from kvstore.client.values.results import settings_of
from kvstore.core.ids import KeyspaceId, PartitionId
from kvstore.gateway.http import keyspaces as http
from kvstore.partitioning.keyspaces import PUBLIC_SETTINGS, Keyspace, Partition, Settings
from kvstore.testing import SimCluster
from kvstore.wire.rings import decode_keyspace, encode_keyspace
from tests.support.cli.real_client import command_line_on
from tests.support.keyspace_settings import EXAMPLES, create_examples
from tests.support.server.operator import SimulatedOperator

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


def check_examples(db, suffix=""):
    for name, wanted in EXAMPLES.items():
        found = db.describe_keyspace(name + suffix)
        assert {setting: getattr(found, setting) for setting in wanted} == wanted


def test_a_salvage_keeps_each_setting(tmp_path):
    with SimCluster() as cluster:
        create_examples(cluster.client())
        operator = SimulatedOperator(cluster, tmp_path)
        cluster.kill(*cluster.nodes)
        for node in cluster.nodes:
            operator.damage(node)
        operator.follow_advice()
        operator.restore_salvaged()
        check_examples(cluster.client())


def test_a_copy_keeps_each_setting():
    with SimCluster() as cluster:
        create_examples(db := cluster.client())
        for name in EXAMPLES:
            assert command_line_on(db)("keyspace", "copy", name, f"{name}2").code == 0
        check_examples(db, "2")


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_copy_to_another_mode_keeps_each_setting_that_applies(mode):
    only_with_a_leader = {"history_versions", "history_seconds", "acks", "transactions"}
    with SimCluster() as cluster:
        create_examples(db := cluster.client())
        for source, target, target_mode in ("leader", "there", mode), ("there", "back", "leader"):
            assert command_line_on(db)("keyspace", "copy", source, target, "--mode", target_mode).code == 0
        found = db.describe_keyspace("back")
    assert {name for name, value in EXAMPLES["leader"].items() if getattr(found, name) != value} == only_with_a_leader
