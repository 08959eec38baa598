"""After a write of unknown outcome, a holder tells its own version from a successor's with the same value."""

import asyncio

import pytest

from kvstore.client.foundation.foundation import Foundation
from kvstore.errors import DeadlineExceeded, LockLost
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.layers.coordination.owned_key import OwnedKey
from kvstore.testing import SimCluster

ONE_WAY_S = 0.195
"""A timeout in which a request arrives, but not its response. With much less time, the node would refuse it."""


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        cluster.inject(ClientWeather(NetworkFaults(delay_us_min=100_000, delay_us_max=100_001)))
        yield cluster


@pytest.fixture
def db(cluster):
    db = cluster.async_client().space("locks/")
    cluster.run(db.get("a"))
    return db


def location_of(db):
    return Foundation(db._view).durable("locks")


@pytest.mark.parametrize("has_successor", [False, True])
def test_a_renewal_without_a_response(cluster, db, has_successor):
    key = OwnedKey(location_of(db), b"a", b"same", 60)
    first = cluster.run(key.create(None))
    with pytest.raises(DeadlineExceeded):
        cluster.run(key.renew(ONE_WAY_S))
    assert cluster.run(db.read("a")).version != first
    if has_successor:
        cluster.run(db.put("a", b"same"))
        with pytest.raises(LockLost):
            cluster.run(key.renew(None))
    else:
        cluster.run(key.renew(None))
        assert cluster.run(db.read("a")).version == key.version


@pytest.mark.parametrize("is_taken", [False, True])
def test_a_creation_without_a_response_is_undone(cluster, db, is_taken):
    if is_taken:
        cluster.run(db.put("a", b"same"))
    key = OwnedKey(location_of(db), b"a", b"same", 60)
    with pytest.raises(DeadlineExceeded):
        cluster.run(key.create(ONE_WAY_S))
    assert cluster.run(db.exists("a"))
    cluster.run(key.clean_up())
    assert cluster.run(db.exists("a")) == is_taken


def test_renewals_overlap_with_each_other_and_with_the_deletion(cluster, db):
    async def scenario():
        key = OwnedKey(location_of(db), b"a", b"same", 60)
        await key.create(None)
        await asyncio.gather(*(key.renew(None) for _ in range(3)))
        renewal = asyncio.create_task(key.renew(None))
        await asyncio.sleep(0.01)
        renewal.cancel()
        await key.delete(None)
        assert not await db.exists("a")

    cluster.run(scenario())
