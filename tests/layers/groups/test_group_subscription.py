"""Consumers of one group that watch different keys never miss events in silence."""

import asyncio

import msgspec
import pytest

from kvstore.core.errors import InvalidRequest
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.layers.groups.group_watch import AsyncGroupWatch
from kvstore.testing import SimCluster
from tests.support.client.split_watches import drain, keys_of, pairs

LEASE_S = AsyncGroupWatch.lease_s
MAILS = pairs(b"mail:", 20)
TEXTS = pairs(b"text:", 20)


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


def consume(db, **watched):
    with db.watch(group="sender", progress=1, **watched) as events:
        return keys_of(drain(events))


@pytest.mark.detects("groups-have-one-subscription")
@pytest.mark.parametrize(
    "other", [{"prefix": "text:"}, {"prefix": "mail:1"}, {}, {"key": "mail:"}, {"prefix": "mail:", "expirations": True}]
)
def test_a_consumer_of_other_keys_is_refused_and_the_running_one_misses_nothing(cluster, other):
    db = cluster.client()
    with db.watch(prefix="mail:", group="sender", progress=1) as events:
        with pytest.raises(InvalidRequest, match=r"watches the prefix 'mail:'.*use another group name"):
            consume(cluster.client(), **other)
        db.put_many(MAILS | TEXTS)
        assert keys_of(drain(events)) == list(MAILS)


@pytest.mark.each_value_once
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("former_prefix", [None, "mail:"])
def test_one_of_two_subscriptions_that_begin_together_gets_all_its_events(former_prefix, seed):
    async def receive(db, prefix, written):
        async with db.watch(prefix=prefix, group="sender") as events, asyncio.timeout(LEASE_S):
            await db.put_many(written)
            return {(await anext(events)).key for _ in written} == written.keys()

    async def scenario(db):
        return await asyncio.gather(receive(db, "mail:", MAILS), receive(db, "text:", TEXTS), return_exceptions=True)

    with SimCluster(3, seed=seed) as cluster:
        if former_prefix:
            consume(cluster.client(), prefix=former_prefix)
        results = cluster.run(scenario(cluster.async_client()))
    results.remove(True)
    assert isinstance(results[0], InvalidRequest)


def test_a_space_and_a_prefix_of_the_same_keys_agree(cluster):
    db = cluster.client()
    with db.watch(prefix="mail:", group="sender"):
        assert consume(db.space("mail:")) == []


@pytest.mark.parametrize(
    ("first", "other"),
    [
        ({"prefix": "mail:"}, {"prefix": "text:"}),
        ({"prefix": "mail:"}, {"prefix": "mail:1"}),
        ({"prefix": "mail:"}, {}),
        ({"prefix": "mail:", "expirations": True}, {"prefix": "mail:"}),
    ],
)
def test_a_stopped_group_keeps_its_keys_until_it_is_deleted(cluster, first, other):
    db = cluster.client()
    consume(db, **first)
    db.put_many(MAILS | TEXTS)
    cluster.sleep(2 * LEASE_S)
    with pytest.raises(InvalidRequest, match="consumers --delete"):
        consume(db, **other)
    assert consume(db, **first) == list(MAILS)

    assert db.cluster.delete_consumer_group("default", "sender")
    assert consume(db, **other) == []


def test_a_group_keeps_its_keys_through_a_restore(cluster, tmp_path):
    db = cluster.client()
    consume(db, prefix="mail:")
    db.backup(tmp_path)
    db.restore(tmp_path, replace=True)
    with pytest.raises(InvalidRequest, match="watches the prefix 'mail:'"):
        consume(db, prefix="text:", snapshot=True)


def test_a_consumer_that_is_busy_during_a_split_keeps_its_group():
    with SimCluster(1, mode="multileader", partitions=1) as cluster:
        db = cluster.client()
        with db.watch(prefix="mail:", group="sender", progress=LEASE_S) as busy:
            db.alter_keyspace("default", partitions=2)
            with pytest.raises(InvalidRequest, match="watches the prefix"):
                consume(cluster.client(), prefix="mail:1")
            db.put_many(MAILS)
            assert keys_of(drain(busy)) == list(MAILS)


def test_a_consumer_fails_if_a_client_of_release_0_9_changes_the_keys_of_its_group(cluster):
    db = cluster.client()
    with db.watch(prefix="mail:", group="sender", progress=LEASE_S) as events:
        rows = db.keyspace(WATCH_GROUPS)
        key = next(key for key in rows.scan(keys_only=True) if key.endswith(b"/subscription"))
        rows.put(key, msgspec.msgpack.encode([b"text:", False, False]))
        with pytest.raises(InvalidRequest, match=r"^the group sender watches the prefix 'text:'"):
            drain(events)
