"""Named workloads run under the same invariants as drawn seeds."""

import asyncio

import pytest

from chaos.checkers.verdict import Answer
from chaos.runner import run
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_cluster import PinnedTransport
from chaos.runner.sim_run import run_simulated
from chaos.simulation.checks import intent_invariants
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.driver import CHECK_INVARIANTS, Driver
from chaos.workloads.registry import WORKLOADS
from kvstore.faults import Heal, isolated
from kvstore.node.config import ReplacementConfig
from kvstore.sim.cluster import SimSettings

QUICK = {"leader counter", "leader edit", "leader seats", "leaderless append", "multileader causal"}
"""They have what no drawn seed has: updates and edits in a log, locks on expiring values, intents and digests."""
CASES = [
    pytest.param(mode, kind.name, marks=() if f"{mode} {kind.name}" in QUICK else pytest.mark.heavy)
    for kind in WORKLOADS
    for mode in kind.modes
]


@pytest.fixture(autouse=True)
def short(monkeypatch):
    monkeypatch.setattr(run, "QUIET_PHASE_S", 0.3)


def verdicts_of(mode, workload, broken="", seed=1):
    recording, _ = run_simulated(RunPlan("sim", mode, workload, "kill", seconds=1.0, seed=seed, nodes=3, broken=broken))
    return {each.check: each.verdict for each in recording.check_results}


@pytest.mark.parametrize("mode, workload", CASES)
def test_a_workload_passes_under_the_invariants(mode, workload):
    verdicts = verdicts_of(mode, workload)
    assert {check: str(each) for check, each in verdicts.items() if each.answer is not Answer.VALID} == {}
    assert verdicts[CHECK_INVARIANTS].checked.count > 100
    assert [check for check, each in verdicts.items() if each.checked is None] == []


def test_a_weak_publication_is_found_and_the_run_goes_on():
    # About one seed in four kills no node at the right time, and any change of the messages makes those others.
    runs = (verdicts_of("leaderless", "append", "publications-reach-a-majority", seed) for seed in range(1, 9))
    verdicts = next(each for each in runs if intent_invariants.CHECK in each)
    assert verdicts[intent_invariants.CHECK].answer is Answer.INVALID
    assert verdicts[run.CHECK_SERVING].answer is Answer.VALID


@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_write_counts_as_stored_at_a_cut_off_node_whose_replica_was_rebuilt(mode):
    driver = Driver(SimSettings(nodes=4, replacement=ReplacementConfig(after_s=1)), mode)

    async def write_after_the_rebuild():
        await driver.testbed.wait_ready()
        db = driver.testbed.client()
        await db.create_keyspace("notes", mode=mode, replicas=3, partitions=1)
        victim = (await db.keyspace("notes").write("first", b"", write="all")).receipt.node
        lonely = driver.testbed.new_client(victim, transport=PinnedTransport).keyspace("notes")
        await lonely.get("first")

        await driver.testbed.inject(isolated(victim, list(driver.testbed.nodes)))
        await asyncio.sleep(15)
        receipt = (await lonely.write("second", b"kept", write=1)).receipt
        assert receipt.node == victim and victim not in driver.cluster.ring.replica_set(receipt.group).nodes

        # The checkers may count that disk only because the node delivers its writes when it returns.
        await driver.testbed.inject(Heal())
        await asyncio.sleep(30)
        replica = driver.cluster.ring.replica_set(receipt.group).nodes[0]
        other = driver.testbed.new_client(replica, transport=PinnedTransport).keyspace("notes")
        assert await other.get("second") == b"kept"

    assert driver.execute(lambda: driver.testbed.run(write_after_the_rebuild(), patience_s=90)) is None


def test_a_violation_in_a_task_keeps_its_name():
    def script():
        raise ExceptionGroup("tasks", [Violation("log matching", "n1 differs")])

    assert Driver(SimSettings(nodes=1), "leader").execute(script).check == "log matching"
