"""Partitions are read as of one instant, from any replica. These tests need no engine."""

import asyncio
import sys
from dataclasses import replace

import pytest

import kvstore
from kvstore import errors
from kvstore.client.rpc import scan
from kvstore.client.rpc.read_requests import ScanPageCall
from kvstore.client.snapshots.partitions import plan_read, read_chunks, read_records
from kvstore.faults import ClockJump
from kvstore.testing import SimCluster
from kvstore.v1 import kv_pb2 as pb

OLD = {b"k%02d" % number: b"old" for number in range(40)}


@pytest.fixture
def served_by(monkeypatch):
    """The nodes that served pages with values. Pages are small, so that a read takes many."""
    nodes, settle = [], ScanPageCall.settle

    def recorded(self, reply):
        if not self.page.keys_only:
            nodes.append(reply.receipt.node)
        settle(self, reply)

    monkeypatch.setattr(ScanPageCall, "settle", recorded)
    monkeypatch.setattr(scan, "PAGE_BYTES_MAX", 60)
    return nodes


def plan_of(db, snapshot=None):
    return db._thread.run(plan_read(db._inner._view, "", snapshot))


def content(db, plan):
    return {key: row.value for _, rows in read_chunks(db, plan) for key, row in rows}


def follower_of(db):
    partition = db.partitions()[0]
    return next(node for node in partition.replicas if node != partition.leader)


def client_in_zone_of(cluster, node):
    """A client that prefers the node, and that partitions do not affect."""
    return cluster.client(zone=next(each.zone for each in cluster.client().nodes() if each.id == node))


@pytest.mark.detects("instant-is-from-all-leaders")
def test_the_nearest_replica_serves_the_snapshot_and_others_continue_when_it_is_killed(served_by):
    with SimCluster(partitions=4) as cluster:
        cluster.client().put_many(OLD)
        db = client_in_zone_of(cluster, "n3")
        plan = plan_of(db)
        db.put_many(dict.fromkeys([*OLD, b"added"], b"new"))
        db.delete("k07")
        cluster.sleep(0.2)
        assert content(db, plan) == OLD and set(served_by) == {"n3"}
        found = {}
        for number, (_, rows) in enumerate(read_chunks(db, plan)):
            found |= {key: row.value for key, row in rows}
            if number == 0:
                cluster.kill("n3")
        assert found == OLD and served_by[-1] != "n3"


@pytest.mark.detects("snapshot-pages-need-the-position")
def test_a_replica_that_lags_does_not_serve_the_snapshot(served_by):
    with SimCluster(partitions=1) as cluster:
        db = cluster.client()
        db.put("k00", b"older")
        behind = follower_of(db)
        reader = client_in_zone_of(cluster, behind)
        cluster.partition([behind])
        db.put_many(OLD)
        assert content(reader, plan_of(reader)) == OLD and behind not in served_by


def test_a_snapshot_outlasts_the_hand_over_of_its_partition():
    with SimCluster(partitions=1) as cluster:
        db = cluster.client()
        db.put_many(OLD)
        plan, other = plan_of(db), follower_of(db)
        db.put_many(dict.fromkeys(OLD, b"new"))
        db.hand_over(db.partitions()[0].group, other)
        assert content(db, plan) == OLD


def test_the_instant_includes_the_writes_of_all_leaders_whatever_their_clocks_are():
    with SimCluster(partitions=4) as cluster:
        cluster.inject(ClockJump("n2", 150))
        reader = cluster.client().connect()
        cluster.client().put_many(OLD)
        assert content(reader, plan_of(reader)) == OLD


@pytest.mark.parametrize("seed", range(2))
def test_a_snapshot_has_whole_transactions(seed):
    async def move(db, number):
        async with db.transaction() as tx:
            for key in OLD:
                await tx.put(key, b"%d" % number)

    async def plans_during_writes(writer, reader):
        plans = []
        for number in range(8):
            writing = asyncio.ensure_future(move(writer, number))
            await asyncio.sleep(number * 0.002)
            plans.append(await plan_read(reader._view, "", None))
            await writing
        return plans

    with SimCluster(partitions=4, seed=seed) as cluster:
        db = cluster.client()
        db.put_many(OLD)
        for plan in cluster.run(plans_during_writes(cluster.async_client(), cluster.async_client())):
            found = content(db, plan)
            assert len(found) == len(OLD) and len(set(found.values())) == 1


def test_a_snapshot_is_refused_after_its_history_or_its_keyspace_has_gone():
    with SimCluster(1, partitions=1, history_seconds=1) as cluster:
        db = cluster.client()
        db.put("a", b"1")
        plan = plan_of(db)
        cluster.sleep(2)
        db.put("a", b"2")
        with pytest.raises(errors.HistoryGone, match=r"history_seconds=1 .* snapshot=False"):
            content(db, plan)
        assert content(db, plan_of(db, snapshot=False)) == {b"a": b"2"}
        with pytest.raises(errors.InvalidRequest, match="cannot be combined"):
            plan_of(db.with_options(as_of=plan.instant), snapshot=False)
        db.drop_keyspace("default")
        db.create_keyspace("default", partitions=1)
        with pytest.raises(errors.UnknownKeyspace, match="created again"):
            content(db, plan)


def test_a_follower_refuses_a_page_of_the_past_without_a_position():
    async def ask(db):
        route = await db._view.route(db._view.deadline(None))
        call = ScanPageCall(
            route, route.partition_ids[0], db._view.deadline(None), pb.Page(level=pb.READ_LEVEL_FOLLOWER, as_of=1)
        )
        answer = call.create_future(db._runtime.loop)
        db._runtime.dispatcher.enqueue(call)
        await answer

    with SimCluster(1, partitions=1) as cluster, pytest.raises(errors.InvalidRequest, match="level SNAPSHOT"):
        cluster.run(ask(cluster.async_client()))


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_the_other_modes_have_no_snapshot(mode):
    with SimCluster(1, mode=mode, partitions=2) as cluster:
        db = cluster.client()
        db.put_many({"a": b"1", "b": b"2"})
        db.delete("b")
        assert plan_of(db).instant is None
        assert [(record.key, record.value) for record in read_records(db, b"", None)] == [(b"a", b"1")]
        with pytest.raises(errors.WrongMode):
            plan_of(db, snapshot=True)


def test_without_pyarrow_the_error_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with kvstore.Client("kv://127.0.0.1:1") as db, pytest.raises(errors.InvalidRequest, match="pip install pyarrow"):
        db.to_arrow()


@pytest.mark.usefixtures("served_by")
@pytest.mark.parametrize("mode", ["leader", "leaderless"])
def test_the_parts_of_a_plan_have_each_key_once_after_a_split(mode):
    with SimCluster(1, mode=mode, partitions=2) as cluster:
        db = cluster.client()
        db.put_many(OLD)
        plan = plan_of(db)
        running, later = (read_chunks(db, replace(plan, positions=dict([each]))) for each in plan.positions.items())
        first = next(running)
        db.alter_keyspace("default", partitions=8)
        assert sorted(key for _, rows in [first, *running, *later] for key, _ in rows) == list(OLD)
