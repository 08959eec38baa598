"""A multileader client without a session stays with the replicas that have what it has seen."""

import asyncio

import pytest

from kvstore.core.errors import NotReady
from kvstore.node.multileader.partition import MultileaderPartition
from kvstore.testing import LocalCluster, SimCluster


def client_of(cluster, node, **options):
    """Return a client that prefers a node, and reaches all of them during a network partition."""
    return cluster.client(zone=cluster.zone_of(node), **options)


def count(cluster, db, times):
    for _ in range(times):
        db.put("total", b"%d" % (int(db.get("total") or 0) + 1))
        cluster.sleep(0.1)


@pytest.fixture
def cluster():
    with SimCluster(mode="multileader", conflicts="lww", partitions=1) as cluster:
        cluster.sleep(1)
        yield cluster


@pytest.mark.parametrize("timeout", [0.5, 5])
@pytest.mark.detects("reads-wait-for-slow-writes")
def test_a_client_returns_to_a_restarted_leader_when_that_has_caught_up(cluster, timeout):
    db = client_of(cluster, 1, timeout=timeout)
    count(cluster, db, 5)
    cluster.stop(1)
    count(cluster, db, 5)
    cluster.partition([1], [2, 3])
    cluster.start(1, wait=False)
    count(cluster, db, 60)
    cluster.heal()
    count(cluster, db, 60)
    last = db.read("total")
    assert (last.value, last.receipt.node) == (b"130", "n1")


def test_a_write_returns_to_a_lagging_leader_when_all_others_fall_silent(cluster):
    db = cluster.client(near=3)
    for node in cluster.nodes:
        db.route_to(node=node)
        db.get("connected")
    db.route_to(zone=cluster.zone_of(3))
    cluster.stop(3)
    db.put("missed", b"v")
    cluster.partition([3])
    cluster.start(3, wait=False)
    cluster.sleep(3)
    assert db.write("later", b"v").receipt.node == "n3"


@pytest.mark.detects("reads-wait-for-slow-writes")
def test_reads_follow_the_writes_that_a_cut_off_leader_refuses(cluster):
    db = client_of(cluster, 1, write=2)
    db.put_many({f"key:{number}": b"v" for number in range(20)})
    cluster.partition([1], [2, 3])
    cluster.sleep(3)
    began = cluster.now
    for number in range(20):
        db.delete(f"key:{number}")
        assert db.get(f"key:{number}") is None
    assert cluster.now - began < 0.5
    assert not list(db.scan())
    count(cluster, db, 30)
    assert db.get("total") == b"30"


@pytest.mark.parametrize("stale", ["n2", "n3"])
def test_after_a_crash_a_client_finds_the_leader_that_has_its_write(cluster, stale):
    db = client_of(cluster, 1)
    cluster.partition([stale], {*cluster.nodes} - {stale})
    db.put("key", b"new", write=2)
    cluster.kill(1)
    assert db.get("key") == b"new"


@pytest.mark.parametrize(("fault", "seconds_max"), [("kill", 0.3), ("pause", 2.5)])
def test_a_client_continues_without_a_write_that_no_reachable_leader_has(cluster, fault, seconds_max):
    db = client_of(cluster, 1)
    cluster.partition([1], [2, 3])
    db.put("key", b"only at n1")
    getattr(cluster, fault)(1)
    began = cluster.now
    assert [db.get("key") for _ in range(10)] == [None] * 10
    assert cluster.now - began < seconds_max


def delete_in_batch(db, key):
    with db.batch() as batch:
        batch.delete(key)


def delete_as_range(db, key):
    assert db.delete_range("absent") == 0
    assert db.delete_range(key) == 1


def delete_in_transaction(db, key):
    with db.transaction(level="causal") as tx:
        tx.delete(key)


def strand_a_write(cluster, conflicts="lww"):
    """Return a client whose write of "key" is only at n1, which is down. All replicas have its write of "old"."""
    client = client_of(cluster, 1)
    client.create_keyspace("own", mode="multileader", conflicts=conflicts, partitions=1)
    db = client.keyspace("own")
    db.put("old", b"everywhere", write="all")
    cluster.partition([1], [2, 3])
    db.put("key", b"only at n1")
    cluster.kill(1)
    cluster.heal()
    return db


@pytest.mark.detects("deletes-wait-for-own-writes")
@pytest.mark.parametrize("conflicts", ["lww", "siblings"])
@pytest.mark.parametrize("delete", [lambda db, key: db.delete(key), delete_in_batch, delete_as_range])
def test_a_delete_does_not_miss_the_own_write_at_a_crashed_leader(cluster, conflicts, delete):
    db = strand_a_write(cluster, conflicts)
    for _ in range(2):
        with pytest.raises(NotReady, match="when n1 is back"):
            delete(db, "key")
    assert db.delete("old") and not db.delete("absent")

    cluster.start(1)
    delete(db, "key")
    cluster.sleep(3)
    assert not list(db.scan())


def strand_a_copy(cluster):
    """Return a client whose put of "key" was executed at n1, which is down, and again at another leader."""
    client = cluster.async_client(zone=cluster.zone_of(1))
    cluster.run(client.create_keyspace("own", mode="multileader", partitions=1))
    db = client.keyspace("own")
    cluster.run(db.get("connected"))
    cluster.sleep(1)

    async def put_during_crash():
        cluster.partition([1], [2, 3])
        put = asyncio.ensure_future(db.write("key", b"valid", write=2))
        await asyncio.sleep(0.05)
        cluster.kill(1)
        return await put

    assert cluster.run(put_during_crash()).receipt.repeated
    cluster.heal()
    return db


@pytest.mark.detects("deletes-cover-both-copies")
def test_a_delete_covers_both_copies_of_a_retried_put(cluster):
    db = strand_a_copy(cluster)
    assert cluster.run(db.expire("key", 600))
    with pytest.raises(NotReady, match="when n1 is back"):
        cluster.run(db.delete("key"))

    cluster.start(1)
    assert cluster.run(db.delete("key"))
    cluster.settle()
    assert not list(cluster.client().keyspace("own").scan())


def test_a_retried_put_does_not_block_its_delete_in_a_later_outage(cluster):
    db = strand_a_copy(cluster)
    cluster.start(1)
    for number in range(20):
        cluster.sleep(0.5)
        cluster.run(db.put(f"later {number}", b"", write="all"))
    cluster.kill(1)
    assert cluster.run(db.delete("key"))


def test_a_write_that_was_lost_with_its_disk_does_not_block_deletes_for_good(cluster):
    db = strand_a_write(cluster)
    assert db.get("key") is None
    cluster.wipe(1)
    cluster.start(1)
    assert not db.delete("key")


def test_a_leader_that_is_back_but_refuses_reads_has_not_lost_the_write(cluster, monkeypatch):
    def read_unless_at_n1(partition, *args):
        if partition.replica.state.me == "n1":
            raise NotReady("n1 is starting")
        read(partition, *args)

    db = strand_a_write(cluster)
    assert db.get("key") is None
    read = MultileaderPartition.read
    monkeypatch.setattr(MultileaderPartition, "read", read_unless_at_n1)
    cluster.partition([1], [2, 3])
    cluster.start(1, wait=False)
    for _ in range(3):
        with pytest.raises(NotReady, match="when n1 is back"):
            db.delete("key")

    monkeypatch.undo()
    cluster.heal()
    assert db.delete("key")


def test_a_short_silence_does_not_move_a_client_to_a_leader_without_its_write(cluster):
    db = client_of(cluster, 1)
    cluster.partition([1], [2, 3])
    db.put("key", b"only at n1")
    cluster.slow(1, 300)
    assert db.get("key") == b"only at n1"


def test_a_program_can_choose_a_leader_without_its_write(cluster):
    db = client_of(cluster, 1)
    cluster.partition([1], [2, 3])
    db.put("key", b"only at n1")
    db.route_to(zone=cluster.zone_of(2))
    assert db.get("key") is None


@pytest.mark.cluster
def test_direct_calls_to_real_nodes_follow_their_writes(patient_clients):
    with LocalCluster(mode="multileader", conflicts="lww", partitions=1) as cluster:
        db = client_of(cluster, 1, write=2, timeout=60)
        db.put("total", b"0", write="all")
        cluster.partition([1], [2, 3])
        count(cluster, db, 10)
        assert db.get("total") == b"10"


def test_a_delete_does_not_miss_the_own_causal_commit_at_a_crashed_leader(cluster):
    client = cluster.client()
    client.create_keyspace("claims", mode="multileader", partitions=1)
    db = client.keyspace("claims")
    cluster.sleep(1)
    cluster.partition([1], [2], [3])
    first_leader = db.write("claim", b"ann", if_absent=True, level="causal").receipt.node
    cluster.kill(first_leader)
    cluster.heal()
    with pytest.raises(NotReady, match=f"when {first_leader} is back"):
        db.delete("claim")

    cluster.start(first_leader)
    assert db.delete("claim")


def test_a_causal_transaction_does_not_miss_the_own_write_at_a_crashed_leader(cluster):
    db = strand_a_write(cluster, "siblings")
    cluster.sleep(3)
    with pytest.raises(NotReady):  # only the commit finds that the leader is gone
        delete_in_transaction(db, "key")
    with pytest.raises(NotReady, match="when n1 is back"):
        delete_in_transaction(db, "key")
    delete_in_transaction(db, "old")

    cluster.start(1)
    delete_in_transaction(db, "key")
    cluster.sleep(3)
    assert not list(db.scan())


def test_a_causal_transaction_does_not_miss_the_own_member_of_a_set(cluster):
    client = client_of(cluster, 1)
    client.create_keyspace("sets", mode="multileader", conflicts="crdt", partitions=1)
    db = client.keyspace("sets")
    assert db.get("admins") is None
    cluster.partition([1], [2, 3])
    db.set("admins").add("ann")
    cluster.kill(1)
    cluster.heal()

    def remove(tx):
        tx.set("admins").remove("ann")

    with pytest.raises(NotReady, match="when n1 is back"):
        db.run_transaction(remove, level="causal")
    cluster.start(1)
    db.run_transaction(remove, level="causal")
    cluster.sleep(3)
    assert not list(db.scan())
