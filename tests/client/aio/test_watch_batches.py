"""`batches` returns the events that have arrived, and a group confirms them only at the next request."""

import pytest

from kvstore.codecs import json
from kvstore.errors import CodecError, InvalidRequest
from kvstore.testing import SimCluster
from tests.support.client.split_watches import drain, keys_of, pairs

ROWS = pairs(b"row", 40)


@pytest.fixture
def cluster():
    with SimCluster(1, partitions=4) as cluster:
        yield cluster


def remaining(db, **options):
    with db.watch(group="view", progress=1, **options) as events:
        return keys_of(drain(events))


def test_a_batch_has_the_events_of_all_partitions_and_waits_for_no_more(cluster):
    db = cluster.client()
    with db.watch(progress=1) as events:
        batches = events.batches(30)
        assert [event.kind for event in next(batches)] == ["progress"]
        db.put_many(ROWS)
        cluster.sleep(1)
        began = cluster.now
        first, second = next(batches), next(batches)
        assert (len(first), keys_of(first + second)) == (30, list(ROWS))
        assert cluster.now - began < 0.1


@pytest.mark.detects("batches-are-confirmed-whole")
@pytest.mark.parametrize("snapshot", [False, True])
def test_a_batch_whose_handler_fails_comes_again_and_earlier_ones_do_not(cluster, snapshot):
    db = cluster.client()
    if not snapshot:
        remaining(db)
    db.put_many(ROWS)
    with pytest.raises(RuntimeError), db.watch(group="view", snapshot=snapshot) as events:
        batches = events.batches(7)
        handled = keys_of(next(batches) + next(batches))
        assert len(next(batches)) > 1
        cluster.sleep(5)  # the positions are stored meanwhile
        raise RuntimeError("the handler has failed")
    assert remaining(db, snapshot=snapshot) == sorted(ROWS.keys() - handled)


@pytest.mark.detects("leaving-confirms-nothing")
@pytest.mark.parametrize("confirms", [False, True])
def test_the_last_batch_comes_again_unless_it_is_confirmed(cluster, caplog, confirms):
    async def first_batch(db):
        async with db.watch(group="view") as events:
            async for batch in events.batches(5):
                keys = keys_of(batch)
                batch.clear()
                if confirms:
                    await events.confirm()
                return keys

    db = cluster.client()
    remaining(db)
    db.put_many(ROWS)
    received = cluster.run(first_batch(cluster.async_client()))
    assert len(received) == 5 and remaining(db) == sorted(ROWS.keys() - (received if confirms else []))
    assert ("call events.confirm()" in caplog.text) != confirms


def test_only_a_member_of_a_group_can_confirm(cluster):
    db = cluster.client()
    with db.watch() as events, pytest.raises(InvalidRequest, match="watch with group="):
        events.confirm()
    with db.watch(group="view") as events:
        events.confirm()  # there is nothing to confirm yet
    with pytest.raises(InvalidRequest, match="confirm inside the block"):
        events.confirm()


def test_an_error_follows_the_events_before_it(cluster):
    db = cluster.client()
    other = next(key for key in ROWS if db.where(key).group != db.where("good").group)
    with db.space("", codec=json).watch(progress=1) as events:
        batches = events.batches(10)
        next(batches)
        db.put("good", b"1")
        db.put(other, b"{")
        cluster.sleep(1)
        assert keys_of(next(batches)) == [b"good"]
        with pytest.raises(CodecError):
            next(batches)


@pytest.mark.parametrize("size", [0, -1, 1.5, True, None])
def test_a_wrong_size_is_refused(cluster, size):
    with cluster.client().watch() as events, pytest.raises(InvalidRequest, match="size of a batch"):
        next(events.batches(size))


@pytest.mark.parametrize("options", [{}, {"group": "view", "snapshot": True}])
def test_only_a_group_without_a_snapshot_skips_gaps(cluster, options):
    with pytest.raises(InvalidRequest, match="skip_gaps"):
        cluster.client().watch(skip_gaps=True, **options)
