"""Events for values that expire, through the client on simulated clusters."""

import asyncio
from collections import defaultdict
from random import Random

import pytest

from kvstore.core.errors import FeedCompacted, InvalidRequest, NotYetAvailable, WrongMode
from kvstore.node.feeds import change_search
from kvstore.node.feeds.expiry_watermark import ExpiryWatermark
from kvstore.testing import SimCluster
from tests.support.node.single_groups import in_single_groups
from tests.support.seeds import heavy_after

FLUSH = {"storage": {"flush_interval_ms": 300}}


async def events_until_quiet(watch):
    events = []
    async with watch:
        async for event in watch:
            if event.kind == "progress":
                return events
            events += [event] if event.key else []


def by_key(events):
    found = defaultdict(list)
    for event in events:
        found[event.key].append((str(event.kind), event.version, event.expires))
    return found


def with_expirations(writes):
    """The model: a version expires unless the next write of its key comes first."""
    for (kind, version, expires), after in zip(writes, [*writes[1:], None], strict=True):
        yield kind, version, expires
        if expires is not None and (after is None or round(expires.timestamp() * 1000) <= after[1].wall):
            yield "expire", version, expires


async def write_at_random(db, rng, count):
    for _ in range(count):
        key, ttl = f"{rng.randrange(6)}-a-longer-key", rng.choice([0.01, 0.05, 0.4])
        writes = (db.put, key, b"1"), (db.expire, key, ttl), (db.increment, key), (db.delete, key), (db.persist, key)
        call, *arguments = rng.choice(writes)
        await (db.put(key, b"1", ttl=ttl) if rng.random() < 0.5 else call(*arguments))
        await asyncio.sleep(rng.random() * 0.03)


@pytest.mark.parametrize("seed", heavy_after(1, range(2)))
@pytest.mark.detects("replaced-values-expire-first")
def test_every_watch_gets_each_expiration_once_and_in_the_order_of_its_key(seed, monkeypatch):
    monkeypatch.setattr(change_search, "EXAMINED_MAX", 3)

    async def scenario(cluster):
        db, rng = cluster.async_client(timeout=30), Random(seed)
        async with db.watch(expirations=True) as start:
            since = start.cursor

        def read(since, expirations=True):
            return events_until_quiet(db.watch(since=since, expirations=expirations, progress=4))

        live = asyncio.create_task(read(since))
        await write_at_random(db, rng, 40)
        cluster.kill((await db.where("0-a-longer-key")).leader)
        await write_at_random(db, rng, 30)
        await db.put_many({f"together-{number}": b"" for number in range(8)}, ttl=0.1)
        live, late, plain = await live, await read(since), await read(since, expirations=False)
        expected = {key: list(with_expirations(writes)) for key, writes in by_key(plain).items()}
        assert sum(event.kind == "expire" for event in live) > 20 and "expire" not in {each.kind for each in plain}
        assert by_key(live) == expected and by_key(late) == expected
        assert by_key(late[:-3] + await read(late[-4].cursor)) == expected

    with SimCluster(seed=seed, partitions=2, history_versions=100, settings=FLUSH) as cluster:
        cluster.run(scenario(cluster))


def test_a_waiting_watch_gets_its_key_after_many_commands_of_which_one_has_no_effect(monkeypatch):
    monkeypatch.setattr(change_search, "EXAMINED_MAX", 20)

    async def scenario(cluster):
        db = cluster.async_client(timeout=30)
        await db.put("first", b"")
        watch = asyncio.create_task(events_until_quiet(db.watch("last", expirations=True, progress=4)))
        await asyncio.sleep(1)
        await asyncio.gather(db.delete("absent"), *(db.put(key, b"") for key in [*map(str, range(30)), "last"]))
        assert [event.kind for event in await watch] == ["put"]

    with SimCluster(nodes=1, partitions=1) as cluster:
        cluster.run(scenario(cluster))


@pytest.mark.detects("removed-expirations-are-reported")
def test_a_cursor_is_too_old_only_if_an_expired_value_was_removed():
    with SimCluster(nodes=1, partitions=1, history_seconds=1, settings=FLUSH) as cluster:
        db = cluster.client()

        def write_for_a_while():
            for _ in range(4):
                cluster.sleep(1)
                db.put("other", b"")

        with db.watch("k", expirations=True) as events:
            since = events.cursor
        write_for_a_while()
        db.put("k", b"", ttl=0.1)
        with db.watch("k", since=since, expirations=True) as events:
            assert [next(events).kind, next(events).kind] == ["put", "expire"]
        write_for_a_while()
        cluster.stop("n1")
        cluster.start("n1")
        with pytest.raises(FeedCompacted, match="have expired since the cursor"):
            next(db.watch("k", since=since, expirations=True))
        assert next(db.watch("k", since=events.cursor, expirations=True, progress=1)).kind == "progress"


def test_keyspaces_that_cannot_have_expirations_refuse(monkeypatch):
    with SimCluster(nodes=1, partitions=1, history_versions=0) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", mode="leaderless", partitions=1)
        with pytest.raises(InvalidRequest, match="keeps history"):
            next(db.watch(expirations=True))
        with pytest.raises(WrongMode, match="watch without expirations"):
            next(db.keyspace("carts").watch(expirations=True))
    with in_single_groups(), SimCluster(nodes=1, partitions=1) as cluster, pytest.raises(NotYetAvailable):
        next(cluster.client().watch(expirations=True))


def test_a_watermark_survives_its_position():
    for watermark in (
        ExpiryWatermark(5),
        ExpiryWatermark(5, b"\0"),
        ExpiryWatermark(5, b"\0" * 7 + b"\1\xff"),
        ExpiryWatermark(5, b"\xff" * 480),
    ):
        assert ExpiryWatermark.of(watermark.added_to({0: 7, 1: 2}), now=9) == watermark
    assert ExpiryWatermark.of({0: 7}, now=9) == ExpiryWatermark.of({0: 7, 2: 2**64 - 1}, now=9) == ExpiryWatermark(9)
    for wrong in ({2: -1}, {2: 1, 3: -1}, dict.fromkeys(range(200), 257)):
        with pytest.raises(InvalidRequest):
            ExpiryWatermark.of(wrong, now=9)
