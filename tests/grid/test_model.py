"""A sequential client gets the results of a dictionary, in each kind of keyspace (tests/support/model)."""

import pytest

from tests.support.grid.features import KINDS
from tests.support.model.worlds import kind_of, run_simulated


@pytest.mark.parametrize("seed", range(2 * len(KINDS)), ids=lambda seed: f"{seed}-{kind_of(seed)}")
def test_results_are_those_of_a_dictionary(seed):
    assert run_simulated(seed).world.slow_steps <= 2
