"""The real client against a simulated cluster: what an application can test, and that a seed decides everything."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

import kvstore
from kvstore import AsyncClient
from kvstore.core.errors import DeadlineExceeded, InvalidRequest, KvError, LockHeld, UnknownKeyspace
from kvstore.core.ids import METADATA_GROUP
from kvstore.faults import LeaderTransfer
from kvstore.faults.units import SECOND
from kvstore.server.admin.api import AdminApi
from kvstore.testing import SimCluster, Stuck, sim_transport

ROOT = Path(__file__).parents[2]


def test_values_versions_and_scans() -> None:
    with SimCluster(seed=1) as cluster:
        db = cluster.client()
        version = db.put("a", b"1")
        db.put("a", b"2", if_version=version)
        db.put_many({f"row:{i}": b"x" for i in range(20)})
        assert db.get("a") == b"2" and len(list(db.scan("row:"))) == 20
        assert db.status().healthy and [node.id for node in db.nodes()] == cluster.nodes


def test_both_sides_of_a_cut_write_and_nothing_is_lost() -> None:
    with SimCluster(nodes=5, seed=7, mode="leaderless") as cluster:
        left, right = cluster.client(near="n1"), cluster.client(near="n5")
        cluster.partition(["n1", "n2"])
        left.put("cart", b"milk", write=1)
        right.put("cart", b"tea", write=1)
        cluster.heal()
        assert {sibling.value for sibling in left.read("cart", read="all").siblings} == {b"milk", b"tea"}


def test_a_client_of_the_minority_cannot_write_until_the_partition_heals() -> None:
    with SimCluster(seed=3) as cluster:
        alone, others = cluster.client(near="n1"), cluster.client(near="n2")
        alone.put("a", b"1")
        cluster.partition(["n1"])
        with pytest.raises(KvError) as refused:
            alone.put("a", b"late", timeout=3)
        others.put("a", b"2")
        cluster.heal()
        cluster.sleep(1)
        assert alone.get("a") == (b"late" if refused.value.maybe_applied else b"2")


def test_a_killed_leader_is_replaced_and_comes_back() -> None:
    with SimCluster(seed=4) as cluster:
        db = cluster.client()
        for victim in cluster.nodes:
            cluster.kill(victim)
            assert cluster.state(victim) == "killed"
            db.put("a", victim.encode())
            cluster.start(victim)
            assert db.get("a") == victim.encode()


def test_a_paused_node_is_waited_for_or_passed_by() -> None:
    with SimCluster(seed=5) as cluster:
        db = cluster.client()
        db.put("a", b"1")
        cluster.pause(2)
        db.put("a", b"2")
        cluster.resume("n2")
        assert db.get("a") == b"2" and cluster.state("n2") == "up"
        with pytest.raises(InvalidRequest, match="there is no node n9"):
            cluster.pause("n9")


def test_coroutines_run_in_virtual_time() -> None:
    async def main(db: AsyncClient) -> bytes | None:
        await db.put("a", b"1", ttl=60)
        await asyncio.gather(*(db.put(f"k{i}", b"v") for i in range(100)), asyncio.sleep(30))
        async with asyncio.timeout(5):
            assert await db.get("a") == b"1"
        await asyncio.sleep(31)
        return await db.get("a")

    with SimCluster(seed=6) as cluster:
        assert cluster.run(main(cluster.async_client())) is None
        assert cluster.now > 61


def test_a_hang_raises_an_error_that_names_the_waiting_task() -> None:
    async def forever() -> None:
        await asyncio.get_running_loop().create_future()

    with SimCluster(seed=8) as cluster:
        with pytest.raises(Stuck, match=r"no event can wake them: .*forever at .*test_sim_cluster"):
            cluster.run(forever())
        with pytest.raises(Stuck, match="still waiting"):
            cluster.run(asyncio.sleep(100), patience=10)
        assert cluster.client().put("a", b"goes on")


def test_a_client_fails_at_once_in_another_event_loop() -> None:
    with SimCluster() as cluster:

        async def main() -> None:
            with pytest.raises(RuntimeError, match="plain function"):
                await cluster.async_client().put("a", b"1")
            with pytest.raises(RuntimeError, match="plain function"):
                cluster.client().put("a", b"1")

        asyncio.run(main())


def test_a_slow_node_is_slow_until_it_is_healed() -> None:
    with SimCluster(seed=10, mode="leaderless") as cluster:
        db = cluster.client()
        db.put("a", b"1")

        def reading() -> float:
            began = cluster.now
            assert db.get("a", read="all") == b"1"
            return cluster.now - began

        usual = reading()
        cluster.slow("n3", ms=100)
        assert usual < 0.1 < 0.2 < reading() < 0.9
        with pytest.raises(DeadlineExceeded), kvstore.timeout(0.1):
            db.get("a", read="all")
        cluster.heal()
        cluster.sleep(0.3)  # new frames queue behind those that are still delayed
        assert reading() < 0.1


@kvstore.merge_function("most", form="json", samples=[1, 2])
def most(one: int, other: int) -> int:
    return max(one, other)


def test_concurrent_values_are_merged_by_the_applications_functions() -> None:
    settings = {"mode": "leaderless", "conflicts": "merge:most@1", "partitions": 1}
    with SimCluster(seed=10, merge_functions=[most], **settings) as cluster:
        left, right = cluster.client(near=1), cluster.client(near=2)
        cluster.partition([1])
        left.put("score", b"7", write=1)
        right.put("score", b"5", write=1)
        cluster.heal()
        assert right.get("score", read="all") == b"7"


def test_all_client_methods_work() -> None:
    with SimCluster(seed=11) as cluster:
        db = cluster.client()
        first = db.put("user:1", b"Ada")
        db.put("user:1", b"Eve")
        cluster.sleep("20s")
        assert db.get("user:1", as_of=first) == b"Ada" and db.get("user:1", as_of="10s") == b"Eve"
        with db.session() as session:
            session.put("x", b"1")
            assert session.get("x") == b"1"
        with db.watch(prefix="user:") as events:
            db.put("user:2", b"Grace")
            assert next(events).value == b"Grace"
        with db.batch() as batch:
            batch.put("a", b"1")
            batch.put("b", b"2")

        @db.transactional
        def swap(tx: kvstore.Transaction[bytes]) -> None:
            one, other = tx.get("a"), tx.get("b")
            tx.put("a", other)
            tx.put("b", one)

        swap()
        assert db.get_many(["a", "b"]) == {"a": b"2", "b": b"1"}
        with db.lock("lock", ttl=10) as lock, pytest.raises(LockHeld):
            db.lock("lock", timeout=1).acquire()
        assert lock.fence and db.outcome(db.write("y", b"1").operation).written
        db.create_keyspace("baskets", mode="leaderless", conflicts="crdt")
        db.keyspace("baskets").set("1").add("milk")
        assert db.keyspace("baskets").set("1").value() == {"milk"} and len(db.repair("baskets", check=True)) == 3
        assert db.explain("baskets") and not db.keyspace("baskets").conflicts.list().values


PROGRAM = """
import asyncio
from kvstore.core.ids import METADATA_GROUP
from kvstore.faults import LeaderTransfer
from kvstore.faults.units import SECOND
from kvstore.testing import SimCluster

async def main(db):
    async with db.lock("lock", ttl=5):
        await asyncio.gather(*(db.counter("sum").add() for _ in range(20)))
    @db.transactional
    async def more(tx):
        await tx.put("x", b"%d" % (int(await tx.get("x", b"0")) + 1))
    await asyncio.gather(*(more() for _ in range(5)))

with SimCluster(nodes=5, seed={seed!r}) as cluster:
    db = cluster.client(near=1)
    db.put_many({{f"k{{i}}": b"v" for i in range(50)}})
    cluster.partition([1, 2])
    cluster.run(main(cluster.async_client(near=3)))
    cluster.kill(4)
    cluster.heal()
    print(db.get("x"), db.counter("sum").value(), cluster.now, cluster.digest)
"""


def _output(seed: int, hash_seed: str) -> str:
    return subprocess.run(
        [sys.executable, "-c", PROGRAM.format(seed=seed)],
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=True,
    ).stdout


def test_one_seed_is_one_run_whatever_python_hashes() -> None:
    first = _output(7, "1")
    assert first.startswith("b'5' 20 ")
    assert first == _output(7, "2")
    assert first != _output(8, "1")


def test_a_node_that_missed_a_keyspace_does_not_deny_it() -> None:
    with SimCluster(seed=5) as cluster:
        cluster.sleep(5)
        cluster.partition(["n3"])
        cluster.client(near="n1").create_keyspace("carts")
        cut_off = cluster.client(near="n3", keyspace="carts", timeout=2)
        with pytest.raises(KvError) as raised:
            cut_off.get("a")
        assert raised.value.retryable and not isinstance(raised.value, UnknownKeyspace)
        cluster.heal()
        assert cut_off.get("a", timeout=10) is None
        with pytest.raises(UnknownKeyspace):
            cut_off.describe_keyspace("cards")


def test_a_view_follows_a_keyspace_that_its_client_creates_again_before_the_ring_arrives(monkeypatch) -> None:
    with SimCluster(seed=5) as cluster:
        db = cluster.client()
        db.create_keyspace("carts")
        carts = db.keyspace("carts")
        carts.put("a", b"old")
        with monkeypatch.context() as patch:
            patch.setattr(sim_transport, "RING_INTERVAL", SECOND)
            cluster.sleep(1)
            cluster.client().drop_keyspace("carts")
            db.create_keyspace("carts")
        cluster.sleep(2)
        carts.put("a", b"new")
        assert carts.get("a") == b"new"


def test_a_late_answer_to_a_drop_does_not_hide_a_newer_keyspace_of_that_name(monkeypatch) -> None:
    async def drop_and_create(self, request, deadline_ms, drop=AdminApi.drop_keyspace):
        await drop(self, request, deadline_ms)
        await cluster.async_client().create_keyspace("carts")
        await asyncio.sleep(1)

    monkeypatch.setattr(AdminApi, "drop_keyspace", drop_and_create)
    with SimCluster(seed=5) as cluster:
        db = cluster.client()
        db.create_keyspace("carts")
        db.drop_keyspace("carts")
        assert [info.name for info in db.list_keyspaces()] == ["carts", "default"]


def test_a_replaced_leader_of_the_metadata_does_not_deny_a_keyspace() -> None:
    with SimCluster(seed=5) as cluster:
        cluster.sleep(1)
        simulator = cluster._cluster
        old = simulator.leader_of(METADATA_GROUP)
        new = next(node for node in cluster.nodes if node != old)
        cluster.inject(LeaderTransfer(METADATA_GROUP, new))
        replica = simulator.machines[new].node.replicas.metadata_group.raft
        term = replica.term
        assert simulator.run_for(SECOND, lambda: replica.term > term)
        cluster.partition([old])
        cut_off = cluster.client(near=old, keyspace="carts", timeout=0.3)
        with pytest.raises(KvError) as raised:
            cut_off.get("a")
        assert not isinstance(raised.value, UnknownKeyspace), "the majority may have created it"


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
@pytest.mark.parametrize("how", ["delete", "erase", "batch"])
def test_a_delete_with_the_context_of_an_empty_read_keeps_a_later_value(mode: str, how: str) -> None:
    with SimCluster(nodes=1, seed=1, mode=mode) as cluster:
        db = cluster.client()
        nothing = db.read("cart")
        db.put("cart", b"milk")
        if how == "batch":
            with db.batch() as batch:
                batch.delete("cart", context=nothing)
        else:
            getattr(db, how)("cart", context=nothing)
        assert db.get("cart") == b"milk"


def test_a_node_is_added_and_serves_clients():
    with SimCluster(seed=1) as cluster:
        cluster.client().put("key", b"value")
        assert cluster.add_node() == "n4"
        db = cluster.client(near="n4")
        assert db.get("key") == b"value" and [node.id for node in db.nodes()] == cluster.nodes
