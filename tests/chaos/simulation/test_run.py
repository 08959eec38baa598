"""Whole runs: a few seeds of every kind, and those that ever failed."""

from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.simulation.command import seeds_of
from chaos.simulation.config.run_config import KEYSPACE, ClientBehavior, draw_config
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import Report, SimulationRun, run_seed
from kvstore.partitioning.keyspaces import Settings
from kvstore.sim.cluster import SimSettings
from tests.support.seeds import heavy_after

ROOT = Path(__file__).parents[3]
QUICK_SECONDS = 6
KINDS_OF_CALLS = (
    "get",
    "put",
    "cas",
    "delete",
    "many",
    "pair",
    "pair read",
    "follower read",
    "leader read",
    "weak put",
)


def play(seed: int, seconds: int) -> Report:
    with forbid_nondeterminism():
        return run_seed(seed, seconds)


@pytest.mark.parametrize("seed", heavy_after(2, range(1_000, 1_012)))
def test_a_run_with_faults_passes(seed: int) -> None:
    report = play(seed, QUICK_SECONDS)
    assert report.valid, report.message
    assert report.seconds > QUICK_SECONDS, "it ended early"


def test_every_kind_of_call_succeeds_without_faults() -> None:
    """With faults, it may be that no call succeeds."""
    config = replace(draw_config(1_000), fault_kinds=(), cluster=SimSettings(seed="good"), keyspace=Settings(KEYSPACE))
    load = replace(
        config.load, mix=tuple((kind, 1) for kind in KINDS_OF_CALLS), behavior=ClientBehavior(), reader_pause_ms=20
    )
    with forbid_nondeterminism():
        report = SimulationRun(replace(config, load=load)).execute(3)
    assert report.valid, report.message
    assert {f"{kind} ok" for kind in ("get", "put", "cas", "delete", "weak put", "follower read")} <= {*report.outcomes}
    assert not [outcome for outcome in report.outcomes if not outcome.endswith(" ok")]


def test_the_command_ends_with_a_verdict() -> None:
    result = CliRunner().invoke(main, ["sim", "--seeds", "1000,1001", "--seconds", "2", "--verbose"])
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-1].startswith("valid")
    assert "seed 1000: " in result.output and "faults: " in result.output


def test_the_command_prints_the_trace_of_a_seed() -> None:
    result = CliRunner().invoke(main, ["sim", "--seed", "1000", "--seconds", "1", "--trace"])
    assert result.exit_code == 0, result.output
    lines = result.output.splitlines()
    assert lines[-1] == "valid" and lines[-2].startswith("trace ")
    assert any(" -> " in line for line in lines)


def test_seeds_can_be_named_in_ranges() -> None:
    assert seeds_of("7") == [7]
    assert seeds_of("0-3,9") == [0, 1, 2, 3, 9]
    result = CliRunner().invoke(main, ["sim", "--seeds", "many"])
    assert result.exit_code == 2 and "ranges" in result.output
