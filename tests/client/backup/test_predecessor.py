"""A restored keyspace keeps the promises of the one that it replaces: to holders of locks, and to consumer groups."""

import asyncio
from contextlib import suppress

import pytest

from kvstore.errors import DeadlineExceeded, FeedCompacted, KvError
from kvstore.testing import SimCluster


def fences(space):
    found = []
    for number in range(12):  # in several partitions
        with space.lock(f"report:{number}") as lock:
            found.append(lock.fence)
    return found


@pytest.mark.detects("switches-pass-on-timestamps")
@pytest.mark.parametrize(("ahead_s", "drop_first"), [(5, False), (5, True), (3_600, False)])
@pytest.mark.usefixtures("followed_jumps")
def test_fencing_tokens_rise_although_the_former_leader_was_ahead(tmp_path, ahead_s, drop_first):
    with SimCluster(3, seed=1, partitions=1) as cluster:
        db = cluster.client(timeout=60)
        db.put("setting", b"1")
        db.backup(tmp_path)
        shifted = cluster.nodes if ahead_s > 10 else [db.where("setting").leader]
        for node in shifted:
            cluster.shift_clock(node, ahead_s)
        cluster.sleep(1)
        before = max(fences(db))
        if ahead_s > 10:  # all clocks were wrong, and are corrected
            for node in shifted:
                cluster.shift_clock(node, -ahead_s)
            cluster.sleep(40)  # until the nodes believe it

        restored = db.restore(tmp_path, replace=True, partitions=32, drop_first=drop_first)

        assert min(fences(db)) > before
        assert not restored.warnings and db.get("setting") == b"1"


def test_a_busy_lock_gets_rising_tokens_through_the_switch(tmp_path):
    tokens = []

    async def take_turns(db):
        while True:
            with suppress(KvError):
                async with db.lock("report", ttl=0.2, timeout=0.2) as lock:
                    tokens.append(lock.fence)

    async def restore_beside_holders():
        holder = asyncio.create_task(take_turns(cluster.async_client()))
        await asyncio.sleep(0.2)
        await cluster.async_client().restore(tmp_path, replace=True, partitions=32)
        count = len(tokens)
        await asyncio.sleep(1)
        holder.cancel()
        assert len(tokens) > count + 1

    with SimCluster(3, seed=1, partitions=1) as cluster:
        db = cluster.client()
        db.backup(tmp_path)
        former_leader = db.where("report").leader
        cluster.shift_clock(former_leader, 5)
        cluster.run(restore_beside_holders())
        assert cluster.client().where("report").leader != former_leader
    assert len(tokens) > 20 and tokens == sorted(set(tokens))


def consume(space, group, **options):
    seen = []
    with space.watch(group=group, timeout=2, **options) as events, suppress(DeadlineExceeded):
        for event in events:
            seen.append((event.kind, event.key))
    return sorted(seen)


@pytest.mark.detects("switches-pass-on-groups", "restores-are-gaps")
@pytest.mark.parametrize("drop_first", [False, True])
@pytest.mark.parametrize("mode", ["leader", "leaderless", "multileader"])
def test_groups_are_told_of_a_restore_and_get_every_write_after_it(tmp_path, mode, drop_first):
    with SimCluster(3, seed=1, mode=mode, partitions=2) as cluster:
        db = cluster.client(timeout=30)
        db.put("restored", b"1")
        consume(db, "mailer")
        consume(db, "cache", snapshot=True)
        db.backup(tmp_path)

        for _ in range(2):  # the groups do not run between the two
            db.restore(tmp_path, replace=True, drop_first=drop_first)
        keys = [b"after:%d" % number for number in range(8)]
        db.put_many(dict.fromkeys(keys, b"1"))
        cluster.sleep(90)  # the rows of the former keyspaces are deleted

        assert [group.state for group in db.cluster.consumer_groups()] == ["lost events"] * 2
        for _ in range(2):
            with pytest.raises(FeedCompacted, match=r"was replaced.*skip_gaps=True"):
                consume(db, "mailer")
        with pytest.raises(RuntimeError), db.watch(group="cache", snapshot=True) as events:
            raise RuntimeError(f"the handler has failed at {next(events)}")

        gap = ("compacted", b"")
        assert consume(db, "mailer", skip_gaps=True) == [gap, *(("put", key) for key in keys)]
        assert consume(db, "cache", snapshot=True) == [gap, *(("snapshot", key) for key in [*keys, b"restored"])]
        assert consume(db, "cache", snapshot=True) == []
        assert consume(db, "mailer") == consume(db, "new") == []


def test_the_start_of_a_group_outlasts_a_split(tmp_path):
    with SimCluster(3, seed=1, mode="leaderless", partitions=1) as cluster:
        db = cluster.client(timeout=30)
        db.put("restored", b"1")
        consume(db, "mailer")
        db.backup(tmp_path)
        db.restore(tmp_path, replace=True)
        db.put("after", b"1")
        db.alter_keyspace("default", partitions=4)
        assert consume(db, "mailer", skip_gaps=True) == [("compacted", b""), ("put", b"after")]
