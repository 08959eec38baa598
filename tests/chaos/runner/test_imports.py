"""Bulk writes over distant and thin links, under the verdict on progress."""

import pytest

from chaos.checkers.verdict import Answer
from chaos.runner.imports import MAKES_PROGRESS
from chaos.runner.run_config import RunPlan
from chaos.runner.sim_run import run_simulated


@pytest.mark.parametrize(
    "mode", ["multileader", *(pytest.param(mode, marks=pytest.mark.heavy) for mode in ("leader", "leaderless"))]
)
def test_an_import_causes_no_election_and_fails_no_small_call(mode):
    recording, _ = run_simulated(RunPlan("sim", mode, "register", "imports", seconds=6.0, seed=1, nodes=3))
    assert recording.answer is Answer.VALID
    assert dict(recording.injected) == {"regions": 1, "thin-links": 1}


def test_the_verdict_objects_if_heartbeats_wait_behind_data():
    recording, _ = run_simulated(
        RunPlan("sim", "leader", "register", "imports", 2.0, 1, 3, broken="heartbeats-overtake-data")
    )
    (verdict,) = (each.verdict for each in recording.check_results if each.check == MAKES_PROGRESS)
    assert verdict.answer is Answer.INVALID and "elections without a fault" in str(verdict)


def test_real_nodes_need_real_packets():
    with pytest.raises(ValueError, match="add --below-tcp"):
        RunPlan("live", "leader", "register", "imports", 6.0, 1, 3).check()
