"""A disk with unsent writes returns after its node has run on an empty one. The last writer wins."""

from functools import partial

import pytest

from kvstore.clocks.causality import Sibling
from kvstore.faults import CopyDisk, Restart, RestoreDisk, WipeDisk
from kvstore.replication.multileader.change_sets import Change, ChangeSet, decode_change_set, encode_change_set
from kvstore.replication.multileader.conflict_policies import build_versions, encode_record
from kvstore.replication.multileader.kept_log import without_deleted_values
from kvstore.sim.machine import NullObserver
from kvstore.sim.offline_machine import OfflineMachine
from kvstore.testing import SimCluster
from tests.support.leaderless.cluster import DictTable

NODES = ("n1", "n2", "n3")


@pytest.fixture
def cluster():
    with SimCluster(nodes=3, seed=1) as cluster:
        cluster.client().create_keyspace("notes", mode="multileader", conflicts="lww", partitions=1)
        cluster.client = partial(cluster.client, keyspace="notes")
        cluster.client().put_many({"deleted": b"first", "changed": b"first"}, write="all")
        cluster.sleep(6)  # the rows have the keyspace
        yield cluster


def unmount_with_unsent(cluster, values):
    cut_off = cluster.client(near="n3")
    cluster.partition(["n3"])
    cut_off.put_many(values)
    cluster.inject(CopyDisk("n3"))
    cluster.inject(WipeDisk("n3"))
    cluster.sleep(1)
    cluster.heal()
    cluster.start("n3")
    cluster.sleep(3)


def remount(cluster):
    cluster.inject(RestoreDisk("n3"))
    cluster.inject(Restart(("n3",)))
    cluster.sleep(10)


def delete_and_collect(cluster, key):
    db = cluster.client()
    db.delete(key, write="all")
    cluster.sleep(15)
    assert db.why_not_gc(key).state == "absent"


def values_on_nodes(cluster):
    return [dict(cluster.client(near=name).scan()) for name in NODES]


@pytest.mark.detects("kept-logs-undo-no-deletes")
def test_an_unsent_put_does_not_undo_a_delete_whose_tombstone_is_gone(cluster):
    unmount_with_unsent(cluster, {"deleted": b"unsent", "changed": b"unsent"})
    delete_and_collect(cluster, "deleted")
    for name in ("n1", "n2"):
        cluster.kill(name)
        cluster.start(name)
    remount(cluster)
    assert values_on_nodes(cluster) == [{b"changed": b"unsent"}] * 3
    db = cluster.client()
    (lost,) = db.conflicts.list()
    db.conflicts.restore(lost.id)
    assert db.get("deleted") == b"unsent"


@pytest.mark.detects("offline-leaders-need-a-checked-disk")
def test_an_offline_leader_does_not_relay_an_unsent_put(cluster):
    laptop = OfflineMachine(cluster._cluster, "laptop", NullObserver())
    laptop.start()
    laptop.join("notes")
    cluster.sleep(10)
    assert laptop.has_joined
    laptop.is_offline = True
    cluster.sleep(1)
    unmount_with_unsent(cluster, {"deleted": b"unsent"})
    laptop.is_offline = False
    delete_and_collect(cluster, "deleted")
    cluster.partition(["n3"])  # only the laptop reaches the older disk
    remount(cluster)
    cluster.heal()
    cluster.sleep(10)
    assert values_on_nodes(cluster) == [{b"changed": b"first"}] * 3


def test_an_unsent_put_is_applied_if_no_newer_tombstone_was_collected(cluster):
    delete_and_collect(cluster, "deleted")
    unmount_with_unsent(cluster, {"new": b"unsent"})
    remount(cluster)
    assert values_on_nodes(cluster) == [{b"changed": b"first", b"new": b"unsent"}] * 3


@pytest.mark.parametrize(
    ("present", "collected_timestamp", "is_kept"),
    [
        pytest.param(Sibling(3, 1, 30, None), 0, False, id="newer tombstone"),
        pytest.param(Sibling(3, 1, 30, b"v", expires=99), 0, False, id="newer expiring value"),
        pytest.param(Sibling(3, 1, 10, None), 30, False, id="older tombstone, perhaps of the same log"),
        pytest.param(Sibling(3, 1, 10, None), 15, True, id="older tombstone"),
        pytest.param(Sibling(3, 1, 10, b"v", expires=99), 30, True, id="older expiring value"),
    ],
)
def test_an_unsent_put_of_a_key_with_a_row(present, collected_timestamp, is_kept):
    table = DictTable()
    table.put(b"k", encode_record(build_versions([present])))
    data = encode_change_set(ChangeSet(5, 1, 1, {}, [Change(b"k", Sibling(5, 1, 20, b"unsent"))]))
    lost = []
    (change,) = decode_change_set(without_deleted_values(data, table, {}, collected_timestamp, lost)).changes
    assert (change.sibling.value, len(lost)) == ((b"unsent", 0) if is_kept else (None, 1))
