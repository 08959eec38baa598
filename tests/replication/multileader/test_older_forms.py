"""Backups and offline leaders that announce an older level end with the values of the cluster, after random writes.

Today's code plays their part here. `tests/upgrade/test_released_copies.py` runs the releases themselves.
"""

import json
from contextlib import contextmanager
from random import Random
from types import SimpleNamespace

import pytest

from kvstore.core.format_levels import NEWEST_LEVEL
from kvstore.replication.multileader.needed_levels import level_of_record
from kvstore.testing import SimCluster
from kvstore.testing.sim_cluster import SimClient
from tests.support.grid.cell import DEVICE, async_client_at, join_device
from tests.support.seeds import heavy_after

KEYSPACE = "shop"
NODES = ("n1", "n2", "n3")
KEYS = ("counter:1", "counter:2", "set:1")
TTLS = (2, 5, 1_000, 2_000)
seeds = pytest.mark.parametrize("seed", heavy_after(1, range(8)))


def write_some(cluster, clients, rng, conflicts):
    for _ in range(12):
        db, key = rng.choice(clients), rng.choice(KEYS)
        seen = db.read(key)
        action = rng.choice(["update"] * 4 + ["expire"] * 2 + ["persist", "delete", "delete the part that was seen"])

        if action == "expire":
            db.expire(key, rng.choice(TTLS))
        elif action == "persist":
            db.persist(key)
        elif action == "delete":
            db.delete(key)
        elif conflicts != "crdt":
            db.put(key, b"%d" % rng.randrange(100), ttl=rng.choice(TTLS), context=seen)
        else:
            if key.startswith("set"):
                db.set(key).add(rng.randrange(100))
            else:
                db.increment(key, rng.randrange(1, 100), ttl=rng.choice([None, *TTLS]))
            if action != "update" and seen.exists:
                db.delete(key, context=seen)
        cluster.sleep(0.3)


def assert_same(copy, db):
    def content(space):
        return {key: (each.value, each.expires) for key, each in space.read_many(KEYS).items() if each.exists}

    before = content(db)
    assert content(copy) in (before, content(db)), "a value may expire between the reads"


@contextmanager
def backup_client_of(level):
    with pytest.MonkeyPatch.context() as patch:
        for module in ("calls", "copiers", "take"):
            patch.setattr(f"kvstore.client.backup.{module}.NEWEST_LEVEL", level)
        yield


def join_at(level, cluster):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kvstore.sim.offline_machine.format_levels", SimpleNamespace(NEWEST_LEVEL=level))
        device = join_device(cluster, KEYSPACE)
    cluster.sleep(2)
    return device


def device_client(cluster):
    return SimClient(async_client_at(cluster, DEVICE), cluster._loop).keyspace(KEYSPACE)


def create(cluster, mode, conflicts):
    """Create the keyspace, and return a client at each node."""
    cluster.client().create_keyspace(KEYSPACE, mode=mode, conflicts=conflicts, partitions=1)
    return [cluster.client(near=node).keyspace(KEYSPACE) for node in NODES]


def record_at(machine, key):
    node = machine.node
    return node.replicas.partition(node.ring.partition_of(KEYSPACE, key.encode()).id).state.record(key.encode())


@seeds
@pytest.mark.parametrize(("level", "conflicts"), [(5, "crdt"), (6, "crdt"), (5, "siblings"), (5, "lww")])
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_each_backup_of_a_chain_restores_the_values_and_expiries(mode, level, conflicts, seed, tmp_path):
    rng = Random(seed)
    with SimCluster(seed=seed) as cluster:
        clients = create(cluster, mode, conflicts)
        db = cluster.client()
        for turn, announced in enumerate([level, level, level, NEWEST_LEVEL]):  # the job is upgraded in the end
            write_some(cluster, clients, rng, conflicts)
            with backup_client_of(announced):
                db.backup(tmp_path, keyspaces=[KEYSPACE], incremental=True)
            db.restore(tmp_path, rename=f"copy-{turn}")
            assert_same(db.keyspace(f"copy-{turn}"), clients[0])

    formats = [json.loads(each.read_text())["format"] for each in sorted(tmp_path.glob("*/manifest.json"))]
    assert max(formats[:3]) <= {5: 3, 6: 4}[level]


@seeds
@pytest.mark.parametrize(("level", "conflicts"), [(5, "crdt"), (6, "crdt"), (5, "siblings"), (5, "lww")])
def test_an_offline_leader_that_joins_late_follows_and_writes(level, conflicts, seed):
    rng = Random(seed)
    with SimCluster(seed=seed) as cluster:
        clients = create(cluster, "multileader", conflicts)
        for _ in range(2):
            write_some(cluster, clients, rng, conflicts)
        device = join_at(level, cluster)
        own = device_client(cluster)

        for _ in range(4):
            assert_same(own, clients[0])
            assert all(level_of_record(record_at(device, key), merges=conflicts == "crdt") <= level for key in KEYS)
            write_some(cluster, [*clients, own, own], rng, conflicts)


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "crdt"])
def test_a_renewal_that_is_in_transit_at_the_join_reaches_the_offline_leader(conflicts):
    with SimCluster(seed=1) as cluster:
        db, _, cut_off = create(cluster, "multileader", conflicts)
        for value in (b"milk", b"tea"):
            db.increment("cart", ttl=100) if conflicts == "crdt" else db.put("cart", value, ttl=100)
        cluster.sleep(1)

        cluster.partition(["n1", "n2"], ["n3"])
        cut_off.expire("cart", 1_000)
        join_at(5, cluster)
        cluster.heal()
        cluster.sleep(5)
        assert device_client(cluster).read("cart").expires == cut_off.read("cart").expires


def test_a_node_does_not_take_a_converted_write_from_an_offline_leader():
    with SimCluster(seed=1) as cluster:
        db, _, _ = create(cluster, "multileader", "crdt")
        db.increment("visits")
        join_at(5, cluster)

        cluster.partition(["n1"], ["n2", "n3"])
        db.increment("visits")
        cluster.sleep(10)
        assert device_client(cluster).counter("visits").value() == 2
        cluster.heal()
        cluster.sleep(5)
        assert len({record_at(cluster._machine(node), "visits") for node in NODES}) == 1
