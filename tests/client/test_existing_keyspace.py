"""`create_keyspace(if_absent=True)` is a read if the keyspace exists, and refuses one that differs for good."""

import asyncio

import pytest

from kvstore.errors import KeyspaceExists, KvError
from kvstore.testing import SimCluster


def test_many_distant_workers_start_together():
    async def start_workers():
        workers = [cluster.async_client(near=node) for node in cluster.nodes * 10]
        await asyncio.gather(*(db.create_keyspace("carts", if_absent=True, timeout=2) for db in workers))

    with SimCluster() as cluster:
        cluster.client().create_keyspace("carts", partitions=1)
        cluster.set_distance(round_trip_ms=150)
        began = cluster.now
        cluster.run(start_workers())
        assert cluster.now - began < 1


@pytest.mark.parametrize("cut_off_s", [0.001, 10])
def test_a_site_that_is_cut_off_finds_its_keyspace_but_creates_none(cut_off_s):
    with SimCluster() as cluster:
        cluster.client().create_keyspace("carts", mode="multileader")
        cluster.partition(["n3"])
        cluster.sleep(cut_off_s)

        db = cluster.client(near="n3")
        assert db.create_keyspace("carts", mode="multileader", if_absent=True).mode == "multileader"
        db.keyspace("carts").put("ann", b"tea")
        with pytest.raises(KvError):
            db.create_keyspace("orders", if_absent=True)


LEADERLESS = {"mode": "leaderless"}


@pytest.mark.parametrize(
    ("existing", "wanted", "found"),
    [
        (LEADERLESS, {}, "mode=leaderless"),
        ({}, {"mode": "multi-leader"}, "mode=leader"),
        (LEADERLESS | {"conflicts": "lww"}, LEADERLESS | {"conflicts": "siblings"}, "conflicts=lww"),
        (LEADERLESS, LEADERLESS | {"conflicts": "crdt"}, "conflicts=siblings"),
        (LEADERLESS | {"conflicts": "crdt:map"}, LEADERLESS | {"conflicts": "crdt:counter"}, "conflicts=crdt:map"),
        ({"partitions": 2}, {"hash_tags": True}, "hash_tags=False"),
    ],
)
def test_a_difference_that_no_alteration_removes_is_refused(existing, wanted, found):
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", **existing)
        with pytest.raises(KeyspaceExists, match=f"ask for {found}") as refused:
            db.create_keyspace("carts", if_absent=True, **wanted)
        assert not hasattr(refused.value, "__notes__")  # the note would advise if_absent


@pytest.mark.parametrize(
    ("wanted", "altered"),
    [
        ({"ttl": "1h", "acks": "all", "history_seconds": 5}, {"ttl": "2h", "acks": "majority", "history_seconds": 9}),
        ({"partitions": 1}, {"partitions": 2}),
        ({"partitions": 1, "hash_tags": True}, {"hash_tags": False}),
        (LEADERLESS | {"conflicts": "crdt:counter"}, {"conflicts": "crdt"}),
        (LEADERLESS | {"conflicts": "siblings"}, {"conflicts": "merge:json-union@1"}),
        (LEADERLESS, {"transactions": True}),
    ],
)
def test_an_alteration_does_not_keep_a_program_from_starting(wanted, altered, caplog):
    with SimCluster(1) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", if_absent=True, **wanted)
        present = db.alter_keyspace("carts", **altered)
        assert cluster.client().create_keyspace("carts", if_absent=True, **wanted) == present
    assert "carts" not in caplog.text
