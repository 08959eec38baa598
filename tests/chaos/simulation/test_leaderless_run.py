"""Whole leaderless days: a few seeds, every kind of call."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.leaderless_config import LEADERLESS_FAULT_KINDS, QUORUMS, draw_leaderless_config
from chaos.simulation.run import Report, Run, run_seed
from chaos.simulation.run_config import KEYSPACE, ClientBehavior
from kvstore.node.config import LeaderlessConfig
from kvstore.placement.keyspaces import Settings
from kvstore.sim.cluster import SimSettings

KINDS_OF_CALLS = ("read", "write", "update", "delete", "many", "many read", "blind write", "sweep", "scan")


def play(seed: int, seconds: int) -> Report:
    with forbid_nondeterminism():
        return run_seed(seed, seconds, mode="leaderless")


@pytest.mark.parametrize("seed", range(1_000, 1_008))
def test_a_bad_day_is_survived(seed: int) -> None:
    report = play(seed, 5)
    assert report.valid, report.message
    assert report.seconds > 5, "it ended early"


@pytest.mark.parametrize("conflicts", ("siblings", "lww"))
def test_clients_get_answers_of_every_kind_on_a_good_day(conflicts: str) -> None:
    keyspace = Settings(KEYSPACE, mode="leaderless", conflicts=conflicts)
    cluster = SimSettings(seed="good", leaderless=LeaderlessConfig(exchange_interval_ms=500))
    day = replace(draw_leaderless_config(1_000), fault_kinds=(), cluster=cluster, keyspace=keyspace)
    load = replace(
        day.load, mix=tuple((kind, 1) for kind in KINDS_OF_CALLS), behavior=ClientBehavior(), reader_pause_ms=20
    )
    with forbid_nondeterminism():
        report = Run(replace(day, load=replace(load, own_quorums_per_mille=300, pause_ms=20))).execute(3)
    assert report.valid, report.message
    assert {f"{kind} ok" for kind in ("read", "write", "delete", "sweep", "scan")} <= {*report.outcomes}


def test_flipped_bits_are_mended_by_the_other_replicas() -> None:
    keyspace = Settings(KEYSPACE, mode="leaderless")
    day = draw_leaderless_config(1_000)
    load = replace(day.load, value_bytes=100, keys=30, behavior=ClientBehavior())
    day = replace(
        day,
        fault_kinds=("bitflip",),
        fault_gap_ms=50,
        cluster=SimSettings(seed="bitflip"),
        keyspace=keyspace,
        load=load,
    )
    run = Run(day)
    with forbid_nondeterminism():
        report = run.execute(5)
    assert report.valid, report.message
    assert report.faults["BitRot"] > 20
    assert not any(machine.wipes or machine.has_bit_rot for machine in run.cluster.machines.values())


def test_days_are_drawn_from_all_there_is() -> None:
    days = [draw_leaderless_config(seed) for seed in range(600)]
    assert draw_leaderless_config(17) == days[17] != days[18]
    assert {kind for day in days for kind in day.fault_kinds} == {*LEADERLESS_FAULT_KINDS}
    assert {(day.keyspace.read_quorum, day.keyspace.write_quorum) for day in days} == {
        pair for pairs in QUORUMS.values() for pair in pairs
    }
    assert {day.keyspace.conflicts for day in days} == {"siblings", "lww"}
    assert "R 2 W 2" in " ".join(map(str, days))


def test_the_command_plays_leaderless_days() -> None:
    result = CliRunner().invoke(main, ["sim", "--mode", "leaderless", "--seeds", "1000", "--seconds", "1", "--verbose"])
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-1].startswith("valid")
    result = CliRunner().invoke(main, ["sim", "--mode", "leaderless", "--seed", "1000", "--seconds", "1", "--trace"])
    assert result.exit_code == 0 and " -> " in result.output
