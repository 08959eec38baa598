"""Whole nodes replace a lost one by themselves, and keep every acknowledged write."""

import asyncio
from contextlib import suppress
from itertools import count
from random import Random

import pytest

from kvstore.client.cluster_view import combine_reports
from kvstore.core.errors import KvError
from kvstore.testing import SimCluster

AFTER_S = 5
SETTINGS = {"replacement": {"after_s": AFTER_S}}


def view_of(db):
    status = db.status()
    return combine_reports(status.nodes, status.healthy)


def states(db):
    return {each.node: each.state for each in db.cluster.plan().members}


def write_while_cut_off(cluster, **options):
    """Write at a replica that stays cut off beyond the set time. Return its state then, and check the write."""
    victim = cluster.client().where("key").replicas[0].id
    lonely = cluster.client(near=victim, timeout=2)
    lonely.get("key")
    cluster.partition([victim])
    cluster.sleep(1.5)
    acknowledged = False
    with suppress(KvError):
        lonely.put("key", b"value", **options)
        acknowledged = True
    cluster.sleep(AFTER_S + 2)
    cluster.heal()
    cluster.sleep(3)
    db = cluster.client()
    db.cluster.wait(timeout=60)
    assert not acknowledged or db.get("key") == b"value", "an acknowledged write is lost"
    return states(db)[victim]


@pytest.mark.detects("replacement-spares-single-copies")
def test_a_leader_that_acknowledges_writes_alone_stays():
    with SimCluster(4, settings=SETTINGS, mode="multileader", replicas=3, partitions=1) as cluster:
        assert write_while_cut_off(cluster) == "up"


@pytest.mark.detects("replaceable-nodes-write-twice")
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_request_for_one_disk_is_not_lost_with_its_node(mode):
    with SimCluster(4, settings=SETTINGS, mode=mode, replicas=3, partitions=1, write_quorum=2) as cluster:
        assert write_while_cut_off(cluster, write=1) == "gone"


@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
@pytest.mark.parametrize(
    "role", ["leaving", *(pytest.param(each, marks=pytest.mark.heavy) for each in ("staying", "arriving"))]
)
def test_a_node_that_dies_during_a_move_is_replaced(mode, role):
    quorum = {} if mode == "leader" else {"write_quorum": 2}
    with SimCluster(6, settings=SETTINGS, mode=mode, replicas=3, partitions=1, **quorum) as cluster:
        db = cluster.client()
        group = db.write("key", b"value").receipt.group
        leaving, *staying = (each.id for each in db.where("key").replicas)
        [arriving] = {node for node in cluster.nodes if cluster.zone_of(node) == cluster.zone_of(leaving)} - {leaving}
        db.cluster.move(group, [*staying, arriving])
        victim = {"leaving": leaving, "staying": staying[0], "arriving": arriving}[role]
        cluster.kill(victim)
        db.put("later", b"value")
        cluster.sleep(AFTER_S + 5)
        db.cluster.wait(timeout=60)
        assert states(db)[victim] == "gone"
        assert db.get_many(["key", "later"]) == {"key": b"value", "later": b"value"}


def test_a_quota_that_is_set_during_the_outage_does_not_prevent_the_replacement():
    with SimCluster(4, settings=SETTINGS, mode="leaderless", replicas=3, partitions=1) as cluster:
        db = cluster.client()
        victim = db.where("key").replicas[0].id
        cluster.sleep(31)
        cluster.kill(victim)
        cluster.sleep(2)
        db.alter_keyspace("default", quota_bytes=1 << 30)
        cluster.sleep(AFTER_S + 2)
        assert states(db)[victim] != "up"


def test_it_is_off_by_default_and_the_status_says_what_to_do():
    with SimCluster(3) as cluster:
        db = cluster.client()
        cluster.kill("n3")
        cluster.sleep(10)
        view = view_of(db)
        (outage,) = view.outages
        assert 10_000 <= outage.down_ms < 13_000
        assert outage.obstacle == "replacement.after_s is not set"
        assert outage.command == "kvstore cluster replace n3 NEW"
        assert not any(node.is_cut_off for node in view.nodes)


@pytest.mark.parametrize("victim", ["n1", "n2", "n3"])
def test_a_node_that_only_the_client_reaches_is_cut_off(victim):
    with SimCluster(3) as cluster:
        db = cluster.client()
        cluster.partition([victim])
        cluster.sleep(3)
        assert [node.id for node in view_of(db).nodes if node.is_cut_off] == [victim]


async def write_until(done, space, prefix, acknowledged, **options):
    for number in count():
        with suppress(KvError):
            await space.put(f"{prefix}:{number}", b"value", **options)
            acknowledged.append(f"{prefix}:{number}")
        if done.done():
            return
        await asyncio.sleep(0.2)


async def outage_with_faults(cluster, rng, victim):
    """The victim returns about when it is due, or later. Another node may fail meanwhile, perhaps the leader."""
    await asyncio.sleep(1)
    if rng.random() < 0.7:
        cluster.partition([victim])
    else:
        cluster.kill(victim)
    if rng.random() < 0.5:
        await asyncio.sleep(rng.uniform(2, AFTER_S + 2))
        others = [name for name in cluster.nodes if name != victim]
        leader = cluster._cluster.leader_of(0)
        second = leader if leader in others else rng.choice(others)
        cluster.kill(second)
        await asyncio.sleep(rng.uniform(0.1, 2))
        cluster.start(second)
    await asyncio.sleep(AFTER_S + rng.choice([rng.uniform(0, 0.3), rng.uniform(0.8, 1.2), 3]))
    cluster.heal()
    if cluster.state(victim) == "killed":
        cluster.start(victim)
    await asyncio.sleep(3)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(12))
def test_no_write_is_lost_whenever_the_node_returns(seed):
    rng = Random(seed)
    with SimCluster(rng.choice([4, 5]), seed=seed, settings=SETTINGS) as cluster:
        db = cluster.client(timeout=30)
        db.create_keyspace("carts", mode="leaderless", partitions=2, sloppy=rng.random() < 0.5)
        db.create_keyspace("notes", mode="multileader", partitions=2, replicas=3, write_quorum=2)
        acknowledged = {"default": [], "carts": [], "notes": []}
        victim, other = rng.sample(cluster.nodes, 2)

        async def run():
            faults = asyncio.ensure_future(outage_with_faults(cluster, rng, victim))
            writers = []
            for side in (victim, other):
                client = cluster.async_client(near=side, timeout=1)
                for name, keys in acknowledged.items():
                    options = {} if name == "default" else {"write": 1}
                    writers.append(write_until(faults, client.keyspace(name), side, keys, **options))
            await asyncio.gather(faults, *writers)

        cluster.run(run())
        db.cluster.wait(timeout=120)
        cluster.sleep(3)
        for name, keys in acknowledged.items():
            assert keys
            assert db.keyspace(name).get_many(keys) == dict.fromkeys(keys, b"value"), name
        found = states(db)
        assert {state for name, state in found.items() if name != victim} == {"up"}
        assert db.status().healthy
        print(f"{victim} is {found[victim]}")
