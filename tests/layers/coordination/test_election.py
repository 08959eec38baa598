"""Candidates lead one after the other, and observers see each of them once."""

import asyncio
from contextlib import closing, suppress

import pytest

from kvstore import Leader, codecs
from kvstore.errors import ClientClosed, InvalidRequest, LockHeld, LockLost
from kvstore.faults import ClientWeather, NetworkFaults
from kvstore.testing import SimCluster


@pytest.fixture
def cluster():
    with SimCluster(1) as cluster:
        yield cluster


def test_an_observer_sees_each_leader_once_with_its_token(cluster):
    db = cluster.client()
    dying = cluster.client()
    with db.election("boss", 3) as second, closing(second.observe()) as leaders:
        assert next(leaders) is None
        first = dying.election("boss", 3)
        token = first.campaign(b"\xff\x00first")
        assert not first.wait_lost(7)
        assert next(leaders) == second.leader() == Leader(b"\xff\x00first", token)
        with pytest.raises(LockHeld):
            second.campaign(b"second", timeout=0)
        with pytest.raises(InvalidRequest, match="already leads"):
            first.campaign(b"again")
        dying.close()
        closed_at = cluster.now
        assert not first.is_leader
        assert next(leaders) is None
        assert cluster.now - closed_at < 5
        assert second.campaign(b"second") > token
        assert next(leaders) == Leader(b"second", second.token)
        second.resign()
        assert next(leaders) is None


def test_a_deposed_leader_campaigns_through_an_outage(cluster):
    db = cluster.async_client().space(codec=codecs.json)

    async def scenario():
        async with db.election("boss", 3) as election:
            token = await election.campaign({"port": 1})
            cluster.kill("n1")
            assert await election.wait_lost(3)
            campaign = asyncio.create_task(election.campaign({"port": 2}))
            await asyncio.sleep(90)
            cluster.start("n1")
            assert await campaign > token
            assert not await election.wait_lost(5)
            assert await election.leader() == Leader({"port": 2}, election.token)
            assert [key async for key, _ in db.space(codec=codecs.stored).scan()] == [b"boss"]
        assert not await db.exists("boss")

    cluster.run(scenario())


@pytest.mark.parametrize("resigns", [False, True])
def test_a_campaign_that_ends_at_any_step_leaves_no_leader(cluster, resigns):
    db = cluster.async_client()
    cluster.inject(ClientWeather(NetworkFaults(delay_us_min=20_000, delay_us_max=20_001)))
    election = db.election("boss", 600)

    async def scenario():
        for step in range(12):
            campaign = asyncio.create_task(election.campaign(b"me"))
            await asyncio.sleep(0.01 + step * 0.02)
            if resigns or not campaign.cancel():
                await election.resign()
            with suppress(LockLost if resigns else asyncio.CancelledError):
                await campaign
            await asyncio.sleep(0.5)
            assert not election.is_leader
            assert not await db.exists("boss")
        assert election.token

    cluster.run(scenario())


def test_closing_the_client_ends_a_campaign(cluster):
    cluster.client().election("boss").campaign(b"first")
    db = cluster.async_client()

    async def scenario():
        campaign = asyncio.create_task(db.election("boss").campaign(b"second"))
        await asyncio.sleep(3)
        await db.close()
        with pytest.raises(ClientClosed):
            await campaign

    cluster.run(scenario())


def test_a_campaign_with_a_timeout_of_none_has_no_limit(cluster):
    with cluster.client() as dying:
        token = dying.election("boss", 5).campaign(b"first")
    with cluster.client().with_options(timeout=1).election("boss") as second:
        assert second.campaign(b"second", timeout=None) > token
