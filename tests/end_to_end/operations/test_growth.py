"""Real nodes: a keyspace that was created with defaults on three nodes is spread over six, under recorded load."""

import asyncio
from random import Random

import pytest

from chaos.checkers.verdict import Answer
from chaos.history import Outcome
from chaos.runner.live_cluster import LiveTestbed
from chaos.runner.run import Run
from chaos.workloads.causal_register import CausalRegisters
from chaos.workloads.workload import RequestMix, WorkloadConfig
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]

TIMEOUT_S = 180.0
REQUESTS = RequestMix(keys=100, mix=(("read", 4), ("write", 3), ("update", 3), ("blind write", 1), ("many", 1)))
UNTOUCHED = {f"before:{number}": b"%d" % number for number in range(3_000)}


class RegistersWithDefaults(CausalRegisters):
    pause_s = 0.04

    @property
    def settings(self):
        return {}


async def holders(space):
    return {node for partition in await space.partitions() for node in partition.replicas}


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_keyspace_with_defaults_grows_from_three_nodes_to_six(mode, tmp_path, monkeypatch):
    monkeypatch.setattr("chaos.runner.live_cluster.TIMEOUT_S", TIMEOUT_S)
    workload = RegistersWithDefaults(WorkloadConfig(mode, 3, Random(0), REQUESTS))

    async def grow(run):
        db = run.observer
        space = db.keyspace(workload.keyspace)
        await space.put_many(UNTOUCHED)
        for _ in range(3):
            await asyncio.to_thread(cluster.add_node)
        await db.cluster.wait(timeout=TIMEOUT_S)
        assert len(await holders(space)) == 3
        await db.alter_keyspace(workload.keyspace, partitions=8, timeout=TIMEOUT_S)
        await db.cluster.wait(timeout=TIMEOUT_S)
        assert len(await holders(space)) == 6
        assert await space.get_many(list(UNTOUCHED)) == UNTOUCHED

    with ProcessCluster.create(Topology.plain(3, name="growth"), folder=tmp_path / "growth") as cluster:
        run = Run(LiveTestbed(cluster), workload, seed=0)
        result = asyncio.run(run.execute(grow))

    checks = [*result.checks, *workload.check_history(result.history, lambda: False)]
    assert [each for each in checks if each.verdict.answer is not Answer.VALID] == []
    assert set(run.calls.errors) <= {"NotFound"}, "only deletes of absent keys fail"
    writes = [each for each in result.history if each.kind == "write" and each.outcome is Outcome.OK]
    assert len({dict(each.receipt)["partition"] for each in writes if each.receipt}) > 1, "the children had clients"
