"""A subscription to the expirations of a database that is dropped, on simulated nodes."""

from types import SimpleNamespace

import pytest

from kvstore.core.errors import UnknownKeyspace
from kvstore.gateway.redis.channels import Feed
from kvstore.gateway.redis.keys import Database
from kvstore.testing import SimCluster


def test_a_watch_that_begins_after_a_drop_does_not_create_the_database_again():
    async def work(db):
        database = Database(db, "redis-1", {})
        await database.route()
        feed = Feed(SimpleNamespace(keyspace="redis-1", prefix=b""), database)
        await db.drop_keyspace("redis-1")

        with pytest.raises(UnknownKeyspace):
            await feed.present_timestamp()
        with pytest.raises(UnknownKeyspace):
            await db.describe_keyspace("redis-1")

    with SimCluster(seed=1) as cluster:
        cluster.run(work(cluster.async_client()))
