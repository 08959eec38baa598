"""Plans on whole nodes in the simulator, through the real client, which keeps writing and reading."""

import asyncio

import pytest

from kvstore.core.errors import InvalidRequest, QuorumNotMet
from kvstore.planning.disk_room import NEARLY_FULL_BYTES
from kvstore.testing import SimCluster
from tests.support.sim.changing_cluster import MODES, ChangingCluster


def run(scenario, nodes=3, modes=MODES):
    with SimCluster(nodes, partitions=1) as cluster:
        changing = ChangingCluster(cluster, modes, keys=12, partitions=2, pause=0.4)
        changing.run(scenario)
        assert changing.errors == {}


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr("kvstore.node.metadata.plan_executor.JOIN_WAIT_MS", 500)


def test_three_nodes_grow_to_five_and_the_founders_leave():
    async def scenario(changing):
        await changing.join(2)
        plan = await changing.admin.wait(timeout=60)
        assert all(member.is_voter for member in plan.members)
        assert [member.replicas for member in plan.members] == [4, 4, 7, 3, 3], "n3 is alone in its zone"
        await changing.admin.leave("n1")
        await changing.admin.leave("n2")
        plan = await changing.commit()
        assert [member.state for member in plan.members] == ["gone", "gone", "up", "up", "up"]
        assert sorted(group.replicas[0] for group in changing.sim.ring.groups) == ["n3", "n4", "n5"]
        await asyncio.sleep(1)
        assert changing.sim.machines["n1"].is_removed

    run(scenario)


def test_a_replacement_gets_the_data_of_a_lost_node():
    async def scenario(changing):
        with pytest.raises(InvalidRequest, match="n1 is up"):
            await changing.admin.replace("n1", "n2")
        await asyncio.sleep(6)  # until the rows are flushed, and can be measured
        await changing.retire("n1")
        await changing.admin.replace("n1", *await changing.join())
        await asyncio.sleep(0.5)
        plan = await changing.admin.plan()
        assert {(move.source, move.target) for move in plan.moves} == {("n1", "n4")}
        assert 12 * 100 * len(MODES) <= plan.bytes == plan.members[3].bytes_after
        assert (await changing.commit()).members[0].state == "gone"

    run(scenario)


def test_one_node_grows_to_three_with_three_replicas():
    async def scenario(changing):
        await changing.join(2)
        await asyncio.sleep(0.3)
        for mode in MODES:
            await changing.admin.set_replicas(mode, 3)
        await changing.commit()
        assert all(changing.held(mode) == {"n1": 2, "n2": 2, "n3": 2} for mode in MODES)

    run(scenario, nodes=1)


def test_a_drained_node_leads_nothing_until_it_is_undrained():
    async def scenario(changing):
        await changing.admin.drain("n2")
        await asyncio.sleep(1)
        assert changing.sim.machines["n2"].node.leads_nothing
        assert (await changing.admin.plan()).members[1].leads == 0
        await changing.admin.undrain("n2")
        await asyncio.sleep(12)
        assert not changing.sim.machines["n2"].node.leads_nothing

    run(scenario, modes=())


@pytest.mark.detects("leaving-takes-no-hints")
def test_a_node_that_leaves_takes_no_hints():
    settings = {"partitions": 1, "replicas": 2, "read_quorum": 1, "write_quorum": 2, "sloppy": True}
    with SimCluster(3, mode="leaderless", **settings) as cluster:
        db = cluster.client(timeout=2)
        first, second = db.partitions()[0].replicas
        (fallback,) = set(cluster.nodes) - {first, second}
        db.cluster.pause()
        db.cluster.leave(fallback)
        db.cluster.commit()
        cluster.kill(second)
        cluster.sleep(2)
        with pytest.raises(QuorumNotMet):
            db.put("key", b"value")
        db.cluster.cancel()
        cluster.sleep(0.5)
        db.put("key", b"value")


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_writes_to_all_replicas_continue_while_their_number_falls(mode):
    with SimCluster(4, seed=1, partitions=1) as cluster:
        db = cluster.client()
        db.create_keyspace("carts", mode=mode, replicas=4, partitions=8)
        db.cluster.set_replicas("carts", 3)
        db.cluster.commit()
        disks = []
        for number in range(200):
            disks.append(db.keyspace("carts").write(f"k{number}", b"v", write="all").receipt.on_disk)
            cluster.sleep(0.05)
        assert (disks[0], min(disks), disks[-1]) == (4, 3, 3)


def test_a_new_node_reports_its_small_disk_and_gets_only_what_fits():
    with SimCluster(3) as cluster:
        db = cluster.client()
        db.put_many({f"key:{number}": bytes(10_000) for number in range(400)})
        cluster.sleep(6)
        engine = cluster._cluster.machines[cluster.add_node()].disk.engine
        engine.size_bytes_max = NEARLY_FULL_BYTES + (4 << 20)
        plan = db.cluster.wait(timeout=120)
        assert 0 < plan.members[-1].replicas < 4
        assert db.status().healthy
