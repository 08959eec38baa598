"""Lost values through the client: listed over pages, shown, restored with the current context, counted."""

from datetime import UTC, datetime, timedelta

import pytest

from kvstore.client.api.client import AsyncClient
from kvstore.client.values import codecs
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.errors import InvalidRequest, NotFound, Unavailable
from kvstore.core.ids import ClientId, Millis, OperationId
from kvstore.testing import SimCluster
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.fake_leaderless import FakeLeaderlessCluster
from tests.support.client.lost_values import WALL, lost
from tests.support.client.virtual_client import play


def test_the_newest_come_first_each_once_over_all_pages() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        cluster.lost = [lost(number) for number in range(9, 0, -1)] + [lost(7)]  # noted later by another node
        cluster.lost[-1].noted = timestamp_at(Millis(WALL))
        cluster.lost_per_page = 2
        everything = await db.conflicts.list(limit=None)
        assert [each.id.sequence for each in everything] == list(range(9, 0, -1)) and not everything.more
        some = await db.conflicts.list(limit=3)
        assert [each.id.sequence for each in some] == [9, 8, 7] and some.more and len(some) == 3
        assert not (await db.conflicts.list("nobody:")).values
        with pytest.raises(InvalidRequest):
            await db.conflicts.list(limit=-1)

    play(scenario)


def test_a_space_sees_its_own_keys_through_its_codec() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        cluster.lost = [lost(1, b"user:1", b'{"a": 1}'), lost(2, b"cart:1")]
        cluster.lost[0].winner.value = b"[]"
        users = db.space("user:", codec=codecs.json)
        (found,) = await users.conflicts.list()
        assert (found.key, found.value, found.winner and found.winner.value) == (b"1", {"a": 1}, [])
        assert found.id == OperationId(ClientId(0x7F3A), 1) and (found.partition, found.node) == (2, "n3")
        assert found.written == datetime.fromtimestamp((WALL - 5_000) / 1000, UTC) < found.noted
        assert await users.conflicts.show(found) == await users.conflicts.show("7f3a-1") == found
        assert (await users.conflicts.count()).total == 1
        assert (await db.conflicts.count()).reasons == {"lww": 2}

    play(scenario)


def test_nodes_that_do_not_answer_are_named() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        cluster.lost, cluster.silent = [lost(1)], ["n2"]
        assert (await db.conflicts.list()).silent == (await db.conflicts.count()).silent == ("n2",)
        assert (await db.conflicts.show("7f3a-1")).value == b"old"
        with pytest.raises(Unavailable, match="n2 did not respond and may have 7f3a-2"):
            await db.conflicts.show("7f3a-2")
        cluster.silent = []
        with pytest.raises(NotFound, match="no node has a lost value 7f3a-2"):
            await db.conflicts.restore("7f3a-2")
        with pytest.raises(InvalidRequest):
            await db.conflicts.show("nonsense")

    play(scenario)


def test_a_restored_value_replaces_all_siblings() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        cluster.lost = [lost(2, value=None), lost(1)]
        for value in (b"a", b"b"):
            await db.put("user:1", value)
        written = await db.space("user:").conflicts.restore("7f3a-1")
        assert written.key == b"1" and await db.get("user:1") == b"old"
        assert (await db.conflicts.restore("7f3a-2")).found
        assert await db.get("user:1") is None, "a delete was lost"

    play(scenario, FakeLeaderlessCluster())


def test_in_leader_mode_a_restore_keeps_the_time_of_the_expiry() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        soon = datetime.now(UTC) + timedelta(hours=1)
        cluster.lost = [
            lost(1, expires_ms=round(soon.timestamp() * 1000)),
            lost(2, expires_ms=WALL),
        ]
        await db.put("user:1", b"now")
        await db.conflicts.restore("7f3a-1")
        assert await db.get("user:1") == b"old"
        assert cluster.partition_of(b"user:1").ttls[b"user:1"] == round(soon.timestamp() * 1000)
        with pytest.raises(InvalidRequest, match="expired at 2023-11-14"):
            await db.conflicts.restore("7f3a-2")

    play(scenario)


def test_values_that_were_dropped_before_a_split_are_still_listed_and_restored() -> None:
    with SimCluster(3, mode="multileader", partitions=1, conflicts="lww") as cluster:
        clients = [cluster.client(near=node) for node in ("n1", "n2")]
        cluster.partition(["n1"], ["n2", "n3"])
        for db, value in zip(clients, (b"loser", b"winner"), strict=True):
            db.put("k", value)
            cluster.sleep(1)
        cluster.heal()
        cluster.sleep(5)
        db.alter_keyspace("default", partitions=8)
        (found,) = db.conflicts.list()
        assert found.partition == db.where("k").partition and db.conflicts.count().total == 1
        db.conflicts.restore(found)
        assert db.get("k") == b"loser"


@pytest.mark.parametrize("mode", ["multileader", "leaderless"])
def test_a_restored_value_without_an_expiry_is_spared_the_default_ttl(mode: str) -> None:
    with SimCluster(seed=1, partitions=1) as cluster:
        cluster.client().create_keyspace("w", mode=mode, conflicts="lww", ttl=60, partitions=1)
        options = {"read": 1, "write": 1} if mode == "leaderless" else {}
        db, other = (cluster.client(near=node).keyspace("w").with_options(**options) for node in ("n1", "n3"))
        other.get("k")
        cluster.settle()
        cluster.partition(["n3"])
        db.put("k", b"lasting")
        db.persist("k")
        cluster.sleep(1)
        other.put("k", b"winner")
        cluster.heal()
        cluster.settle()

        (found,) = db.conflicts.list()
        db.conflicts.restore(found)
        record = db.read("k")
        assert (record.value, record.expires) == (b"lasting", None)
