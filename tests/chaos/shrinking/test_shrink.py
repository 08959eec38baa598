"""A failing seed is shrunk to a few faults, and to a file that reproduces it."""

from pathlib import Path

from click.testing import CliRunner

from chaos.__main__ import main
from chaos.nemesis.recorder import ScenarioRequest
from chaos.shrinking.case import Case, read, to_toml
from chaos.shrinking.shrink import Shrinker
from chaos.shrinking.summary import summarize


def _shrinker_of_many_faults() -> Shrinker:
    """Which seeds fail after many faults changes with the code."""
    for seed in range(6, 40):
        shrinker = Shrinker(Case(mode="leader", seed=seed, seconds=10, rule="vote-for-longer-logs"), runs=100)
        faults = [action for action in shrinker.case.actions or () if not isinstance(action.what, ScenarioRequest)]
        if shrinker.case.check and len(faults) > 50:
            return shrinker
    raise AssertionError("no seed fails")


def test_of_more_than_fifty_faults_fewer_than_ten_are_left(tmp_path: Path) -> None:
    case = _shrinker_of_many_faults().shrink()
    assert len(case.actions or ()) < 10
    assert case.seconds < 8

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
