"""A failing seed is shrunk to a few faults, and to a file that reproduces it.

Delta debugging returns a sufficient and minimal subset.
"""

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.shrinking.case import Case, read, to_toml
from chaos.shrinking.shrink import Shrinker, minimize
from chaos.shrinking.summary import summarize
from chaos.simulation.run import config_of


def _shrinker_of_many_faults() -> Shrinker:
    """Return the first seed of three nodes that fails early, after many faults. It changes with the code."""
    for seed in (seed for seed in range(100) if config_of(seed, "leader").cluster.nodes == 3):
        shrinker = Shrinker(Case(mode="leader", seed=seed, seconds=4, rule="vote-for-longer-logs"), runs=100)
        case = shrinker.case
        if not (case.check and case.seconds < 4 and 15 < len(case.actions or ()) < 200):
            continue

        # A failure that needs lucky delays vanishes with any change, so it takes far more runs to shrink.
        if replace(case, random_stream=1).run(ending=False).report.check == case.check:
            return shrinker
    raise AssertionError("no seed fails")


@pytest.mark.heavy
def test_most_faults_of_a_failing_seed_are_removed(tmp_path: Path) -> None:
    shrinker = _shrinker_of_many_faults()
    case = shrinker.shrink()
    assert len(case.actions or ()) < shrinker.actions_before / 2

    file = tmp_path / "case.toml"
    file.write_text(to_toml(case), "utf-8")
    assert read(file) == case
    reported = "\n".join(summarize(case))
    assert case.check in reported and "faults and requests" in reported and "last events" in reported
    result = CliRunner().invoke(main, ["sim", "--play", str(file)])
    assert result.exit_code == 1
    assert case.check in result.output


def test_a_passing_seed_is_not_shrunk() -> None:
    result = CliRunner().invoke(main, ["shrink", "--seed", "1000", "--seconds", "1"])
    assert result.exit_code == 0, result.output
    assert result.output.startswith("valid")


@pytest.mark.parametrize("needed", [set(), {0}, {99}, {7, 31}, {0, 1, 2, 50, 98, 99}])
def test_exactly_the_needed_items_are_left(needed: set[int]) -> None:
    assert set(minimize(range(100), lambda rest: needed <= set(rest))) == needed


def test_the_result_is_minimal() -> None:
    rng = Random(5)
    for _ in range(50):
        sets = [set(rng.sample(range(30), rng.randint(1, 5))) for _ in range(4)]

        def does_it(rest: list[int], sets: list[set[int]] = sets) -> bool:
            return any(each <= set(rest) for each in sets)

        left = list(minimize(range(30), does_it))
        assert does_it(left)
        assert not any(does_it([other for other in left if other != each]) for each in left)


def test_few_needed_items_take_few_tries() -> None:
    tries = 0

    def does_it(rest: list[int]) -> bool:
        nonlocal tries
        tries += 1
        return 500 in rest

    assert minimize(range(1000), does_it) == [500]
    assert tries < 40
