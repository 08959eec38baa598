"""Consumers of one group that watch different keys never miss events in silence."""

import asyncio

import pytest

from kvstore.client.aio.group_subscription import Subscription, SubscriptionGuard
from kvstore.client.aio.group_watch import AsyncGroupWatch
from kvstore.core.errors import InvalidRequest
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.testing import SimCluster
from tests.support.client.split_watches import Reader, drain, keys_of, pairs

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
        with pytest.raises(InvalidRequest, match=r"has a consumer of the prefix 'mail:'.*use another group name"):
            consume(cluster.client(), **other)
        db.put_many(MAILS | TEXTS)
        assert keys_of(drain(events)) == list(MAILS)
    assert not [key for key in db.keyspace(WATCH_GROUPS).scan(keys_only=True) if b"/subscriber/" in key]


@pytest.mark.each_value_once
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("former_prefix", [None, "mail:", "fax:"])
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


def test_a_stopped_group_continues_with_other_keys_and_warns(cluster, caplog):
    async def scenario(db):
        readers = [Reader(db.watch(prefix="text:", group="sender")) for _ in range(2)]
        await asyncio.sleep(LEASE_S)
        return {key for reader in readers for key in await reader.stop()}

    consume(cluster.client(), prefix="mail:")
    cluster.client().put_many(TEXTS)
    assert cluster.run(scenario(cluster.async_client())) == TEXTS.keys()
    assert "now watches the prefix 'text:', but continues where it stopped watching the prefix 'mail:'" in caplog.text


@pytest.mark.parametrize(
    ("before", "after", "warnings"),
    [
        ({}, {"prefix": "a"}, 0),
        ({"prefix": "a"}, {"key": "a"}, 0),
        ({"key": "a", "expirations": True}, {"key": "a"}, 0),
        ({"prefix": "a"}, {}, 1),
        ({"key": "a"}, {"prefix": "a"}, 1),
        ({"key": "a"}, {"key": "ab"}, 1),
        ({}, {"expirations": True}, 1),
    ],
)
def test_only_additional_events_cause_a_warning(cluster, caplog, before, after, warnings):
    for watched in (before, after, after):
        consume(cluster.client(), **watched)
    assert caplog.text.count("skips earlier events") == warnings


def test_a_consumer_that_is_busy_during_a_split_keeps_its_group():
    with SimCluster(1, mode="multileader", partitions=1) as cluster:
        db = cluster.client()
        with db.watch(prefix="mail:", group="sender", progress=LEASE_S) as busy:
            db.alter_keyspace("default", partitions=2)
            with pytest.raises(InvalidRequest, match="has a consumer of"):
                consume(cluster.client(), prefix="mail:1")
            db.put_many(MAILS)
            assert keys_of(drain(busy)) == list(MAILS)


def test_a_consumer_fails_if_its_group_has_changed_keys_during_its_absence(cluster):
    db = cluster.client()
    rows = db.keyspace(WATCH_GROUPS)
    with db.watch(prefix="mail:", group="sender", progress=LEASE_S) as absent:
        rows.delete(next(key for key in rows.scan(keys_only=True) if b"/subscriber/" in key))  # as if it had expired
        with db.watch(prefix="text:", group="sender"), pytest.raises(InvalidRequest, match=r"^the group sender has a "):
            drain(absent)


def test_a_consumer_that_joins_during_a_change_of_keys_prevents_it(cluster, monkeypatch):
    rows = cluster.async_client().space("state/")
    mails, texts = [
        SubscriptionGuard(rows, "sender", name, Subscription(name.encode(), is_key=False, expirations=False), LEASE_S)
        for name in ("mail:", "text:")
    ]
    has_subscriber = texts._has_subscriber

    async def overtaken(subscription):
        found = await has_subscriber(subscription)
        await mails.renew()
        return found

    cluster.run(mails.renew())
    cluster.run(mails.release())
    monkeypatch.setattr(texts, "_has_subscriber", overtaken)
    with pytest.raises(InvalidRequest, match="has a consumer of"):
        cluster.run(texts.renew())
