"""Liveness seeds: no call stalls after lost messages, and a run notices if one does."""

import pytest

from chaos.campaigns.jobs import LivenessSeed
from chaos.liveness.run import run_liveness_seed
from chaos.simulation.determinism_guard import forbid_nondeterminism


@pytest.mark.detects("admin-requests-are-repeated")
@pytest.mark.parametrize("seed", [0, 1, 2])
def test_every_kind_of_call_answers_soon_after_a_loss_of_messages(seed):
    with forbid_nondeterminism():
        report = run_liveness_seed(seed, rounds=2, faults=("loss",))
    assert report.violations == [] and report.calls > 100


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(12))
def test_seeds_of_all_modes_and_sizes_are_valid(seed):
    result = LivenessSeed(seed).apply()
    assert not result.violation and sum(result.figures.faults.values()) >= 4
