"""Bursts that wait in a leader's queues, on three real processes: every call takes effect once."""

import asyncio

import pytest

import kvstore
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("patient_clients")]


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    async def with_client(main):
        async with kvstore.AsyncClient(cluster.url, timeout=60) as db:
            return await main(db)

    with ProcessCluster.create(Topology.plain(3, name="bursts"), folder=tmp_path_factory.mktemp("c") / "c") as cluster:
        yield lambda main: asyncio.run(with_client(main))


def test_increments_of_one_key_succeed_with_the_default_retries(run):
    async def increment(tx):
        await tx.put("hot", b"%d" % (int(await tx.get("hot", b"0")) + 1))

    async def main(db):
        await asyncio.gather(*[db.run_transaction(increment) for _ in range(150)])
        return await db.get("hot")

    assert run(main) == b"150"


def test_two_phase_commits_beyond_the_coordinators_limit_all_commit(run):
    async def write_both(tx, key):
        await tx.keyspace("one").put(key, b"")
        await tx.keyspace("other").put(key, b"")

    async def main(db):
        for name in ("one", "other"):
            await db.create_keyspace(name, partitions=1)
        (one,), (other,) = [await db.keyspace(name).partitions() for name in ("one", "other")]
        assert one.replicas[0] != other.replicas[0], "they are in different Raft groups"
        await asyncio.gather(*[db.run_transaction(lambda tx, at=at: write_both(tx, f"key:{at}")) for at in range(400)])
        return [len([row async for row in db.keyspace(name).scan("key:")]) for name in ("one", "other")]

    assert run(main) == [400, 400]


def test_updates_of_a_large_set_all_count(run):
    async def main(db):
        large = db.set("large")
        await large.add(*[f"{number:0100}" for number in range(2_000)])
        await asyncio.gather(*[large.add(number) for number in range(200)])
        await asyncio.gather(*[large.remove(number) for number in range(100, 200)])
        return {each for each in await large.value() if isinstance(each, int)}

    assert run(main) == set(range(100))
