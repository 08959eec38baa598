"""Transactions that only read, beside writers, with the real client on simulated nodes."""

import asyncio

import pytest

from kvstore import independent
from kvstore.core.errors import TransactionConflict
from kvstore.faults import ClockJump, NetworkFaults, Weather, between
from kvstore.testing import SimCluster

KEYS = [b"key:%d" % i for i in range(12)]


@pytest.fixture
def db():
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        db.put_many(dict.fromkeys(KEYS, b"old"))
        yield db


def read_during_write(db, *, scans=False, also=None):
    with db.transaction() as tx, independent():
        tx.get(KEYS[0])
        db.put_many(dict.fromkeys(KEYS, b"new"))
        if also is not None:
            tx.keyspace(also).get("other")
        return {value for _, value in tx.scan("key:")} if scans else {tx.get(key) for key in KEYS}


@pytest.mark.parametrize("scans", [False, True])
def test_reads_in_a_keyspace_of_one_group_do_not_conflict(db, scans):
    assert read_during_write(db, scans=scans) == {b"old"}


def test_reads_are_validated_after_get_for_update(db):
    with pytest.raises(TransactionConflict), db.transaction() as tx, independent():
        tx.get_for_update(KEYS[0])
        tx.get(KEYS[1])
        db.put(KEYS[0], b"new")


def test_reads_in_two_keyspaces_are_validated(db):
    db.create_keyspace("second")
    with pytest.raises(TransactionConflict):
        read_during_write(db, also="second")


@pytest.mark.detects("reads-are-confirmed")
def test_reads_in_two_groups_are_validated(db):
    moved = db.where(KEYS[1])
    db.hand_over(moved.group, moved.replicas[1].id)
    with pytest.raises(TransactionConflict):
        read_during_write(db)


@pytest.mark.parametrize("partitions", [1, 8])
def test_reads_whose_locks_were_lost_are_validated_although_the_transaction_has_a_snapshot(partitions):
    async def work(client):
        await client.create_keyspace("k", partitions=partitions)
        db = client.keyspace("k")
        await db.put_many(dict.fromkeys(KEYS, b"old"))
        async with db.transaction(strategy="pessimistic") as tx:
            with independent():
                attempt, deadline = tx._attempt, tx._view.deadline(None)
                await attempt.now_ms(await db._view.route(deadline), KEYS[0], deadline)
                await tx.get(KEYS[0])
                place = await db.where(KEYS[0])
                await client.transfer_leader(place.group, place.replicas[1].id)
                await db.put_many(dict.fromkeys(KEYS, b"new"))
                await tx.get(KEYS[1])

    with SimCluster(seed=1) as cluster, pytest.raises(TransactionConflict):
        cluster.run(work(cluster.async_client()))


@pytest.mark.parametrize("how", ["get", "spanning", "scan"])
@pytest.mark.detects("snapshots-await-expiries")
def test_a_value_that_a_snapshot_found_expired_does_not_return_with_a_slower_clock(how):
    async def work(cluster):
        db = cluster.async_client()
        await db.put("lease", b"mine", ttl=1)
        place = await db.where("lease")
        slow = next(name for name in cluster.nodes if name != place.leader)
        cluster.inject(ClockJump(slow, -1_500))  # a larger distance would be corrected
        await asyncio.sleep(0.9)
        async with db.transaction() as tx:  # the log is closed beyond the expiry
            await tx.get(KEYS[0])
        await db.put("short", b"", ttl=0.05)  # after its expiry, the next entry for the time is not due at once
        await asyncio.sleep(0.11)
        async with db.transaction() as tx:
            if how == "scan":
                assert [key async for key, _ in tx.scan("lease", limit=1)] == []
            else:
                await tx.get(KEYS[0])
                assert not any(await asyncio.gather(*map(tx.get, ["lease", *(KEYS if how == "spanning" else ())])))
        await db.transfer_leader(place.group, slow)
        return await db.get("lease")

    with SimCluster(seed=1) as cluster:
        assert cluster.run(work(cluster)) is None


def test_reads_in_one_partition_do_not_conflict_although_the_keyspace_has_two_groups(db):
    moved = db.where(KEYS[1])
    db.hand_over(moved.group, moved.replicas[1].id)
    same = [key for key in (b"near:%d" % i for i in range(100)) if db.where(key).partition == moved.partition]
    with db.transaction() as tx, independent():
        tx.get(same[0])
        db.put_many(dict.fromkeys(same, b"new"))
        assert not any(map(tx.get, same))


@pytest.mark.parametrize("scans", [False, True])
@pytest.mark.detects("covered-partitions-have-nothing-prepared")
def test_reads_in_one_partition_are_validated_if_a_two_phase_commit_is_open_there(scans):
    async def commit(db, key):
        async with db.transaction() as tx:
            await tx.keyspace("far").put(key, b"")
            await tx.put(key, b"")

    async def write_in_order(db):
        await asyncio.sleep(0.04)
        await commit(db, "key:first")  # its timestamp is ahead, and its decision arrives after the next write
        await db.put("key:second", b"")

    async def read(db):
        await asyncio.sleep(0.12)  # between the two preparations: it waits only for the earlier one
        async with db.transaction() as tx:
            if scans:
                return [key async for key, _ in tx.scan("key:")]
            await tx.get("earlier")  # a get waits only for the decision about its own key
            return [key for key in (b"key:first", b"key:second") if await tx.get(key) is not None]

    async def work(cluster):
        db, reader = cluster.async_client(), cluster.async_client()
        await db.create_keyspace("far", partitions=1)
        far = (await db.keyspace("far").where("any")).leader
        assert far != (await reader.where("any")).leader
        await read(reader)
        cluster.inject(ClockJump(far, 2_000))
        others = [name for name in cluster.nodes if name != far]
        cluster.inject(Weather(NetworkFaults(delay_us_min=100_000, delay_us_max=101_000), between([far], others)))
        return await asyncio.gather(commit(db, "earlier"), write_in_order(db), read(reader), return_exceptions=True)

    with SimCluster(seed=1, partitions=1) as cluster:
        *written, found = cluster.run(work(cluster))
    assert written == [None, None] and isinstance(found, TransactionConflict), found


def read_before_a_decision_arrives(keys, **options):
    """Read keys in a transaction just after a commit of `written` has returned, whose primary's clock is ahead.

    Return the values, the seconds that the first read took, and the number of attempts.
    """

    async def read(tx):
        began = cluster.now
        values = [await tx.get(keys[0])]
        waits.append(cluster.now - began)
        return values + [await tx.get(key) for key in keys[1:]]

    async def work():
        db, reader = cluster.async_client(), cluster.async_client()
        await db.create_keyspace("far", partitions=1)
        far = (await db.keyspace("far").where("any")).leader
        assert far != (await reader.where("any")).leader
        others = [name for name in cluster.nodes if name != far]
        cluster.inject(ClockJump(far, 2_000))
        cluster.inject(Weather(NetworkFaults(delay_us_min=100_000, delay_us_max=101_000), between([far], others)))
        async with db.transaction() as tx:
            await tx.keyspace("far").put("written", b"new")
            await tx.put("written", b"new")
        return await reader.run_transaction(read, **options)

    waits = []
    with SimCluster(seed=1, partitions=1) as cluster:
        return cluster.run(work()), waits[0], len(waits)


def test_a_serializable_transaction_waits_for_no_decision_about_other_keys():
    values, waited_s, attempts = read_before_a_decision_arrives(["other", "written"])
    assert waited_s < 0.05
    assert values == [None, b"new"] and attempts > 1, "its first snapshot lacks the commit, and is not valid"


@pytest.mark.detects("first-reads-await-their-keys")
def test_a_single_read_has_a_commit_whose_decision_is_on_its_way():
    values, _, attempts = read_before_a_decision_arrives(["written"])
    assert (values, attempts) == ([b"new"], 1)


@pytest.mark.detects("unvalidated-snapshots-await-all-decisions")
def test_the_level_snapshot_has_a_commit_of_other_keys_whose_decision_is_on_its_way():
    values, _, attempts = read_before_a_decision_arrives(["other", "written"], level="snapshot")
    assert (values, attempts) == ([None, b"new"], 1)


@pytest.mark.detects("later-single-reads-are-validated")
def test_a_single_read_is_validated_if_another_request_has_begun_the_snapshot():
    def read(tx):
        assert list(tx.scan(start="same", end="same")) == []  # it chooses the snapshot, but leaves nothing to validate
        return tx.keyspace("far").get("written")

    with SimCluster(seed=1, partitions=1) as cluster:
        writer = cluster.client()
        reader = cluster.client()
        writer.create_keyspace("far", partitions=1)
        far = writer.keyspace("far")
        assert far.where("any").leader != reader.where("any").leader

        cluster.inject(ClockJump(far.where("any").leader, 2_000))
        far.put("written", b"new")

        assert reader.run_transaction(read) == b"new"
