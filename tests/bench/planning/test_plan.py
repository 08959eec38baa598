"""Service times, limits and input of `bench plan`. The queueing network is tested in tests/examples."""

from dataclasses import replace

import msgspec
import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.planning.plan_costs import Cost, bottleneck_of, changes_of, fit, fit_errors, knee_of, system_of
from tests.support.synthetic_plan import SYSTEM, measurements

HUGE_STAGE = {"offered_per_s": 1e10, "served_per_s": 1, "p50_ms": 1, "p99_ms": 1, "errors": 0}


def test_the_costs_are_found_again_whichever_node_leads():
    system = system_of(measurements())
    for name in ("client", "leader", "follower", "threads", "fsync"):
        assert getattr(system, name) == pytest.approx(getattr(SYSTEM, name))
    assert max(fit_errors(measurements(), system).values()) < 1e-9
    assert fit_errors(measurements(), replace(system, fsync=SYSTEM.fsync.times(1.5)))["fsync"] == pytest.approx(0.5)


def test_an_error_in_a_large_batch_leaves_the_fixed_part():
    assert fit([1, 8, 64, 512], [110, 180, 740, 5_220 * 1.3]).fixed_us == pytest.approx(100, rel=0.05)


def test_no_cost_is_negative():
    assert fit([1, 100], [500, 400]).per_op_us == 0
    assert fit([1, 100], [1, 1_000]).fixed_us == 0


@pytest.mark.parametrize(
    ("system", "name", "us_per_put"),
    [
        (SYSTEM, "the cores", (100.2 + 80.8 + 2 * 60.4 + 3 * 20.1) / 2),
        (replace(SYSTEM, cores=8), "the client", 100.2),
        (replace(SYSTEM, cores=8, client=Cost(0, 0)), "the leader's event loop", 80.8),
        (replace(SYSTEM, cores=8, client=Cost(0, 0), nodes=4), "a node's event loop", (80.8 + 2 * 60.4) / 4),
        (replace(SYSTEM, fsync=Cost(500_000, 0)), "a disk", 500),
    ],
)
def test_the_bottleneck(system, name, us_per_put):
    assert bottleneck_of(system) == (name, pytest.approx(1e6 / us_per_put))


def test_only_a_core_adds_capacity_where_the_cores_are_the_bottleneck():
    gains = {name: bottleneck_of(each)[1] / bottleneck_of(SYSTEM)[1] for name, each in changes_of(SYSTEM, 300).items()}
    assert gains["another core"] == pytest.approx(1.5)
    assert gains["a disk twice as fast"] == gains["another node on this machine"] == 1


def test_the_knee_of_mm1_is_at_half_its_capacity():
    rates = range(5, 100, 5)
    assert knee_of(rates, [1 / (100 - rate) for rate in rates]) == 50


@pytest.mark.parametrize(
    ("changed", "arguments", "message"),
    [
        ({"cores": 0}, [], "$.cores"),
        ({"quorum": 4}, [], "no larger quorum"),
        ({"calibrations": []}, [], "of size 1"),
        ({"nodes": 5}, [], "unknown field `nodes`"),
        ({"mode": "raft"}, [], "one of the modes"),
        ({"curve": [{"stage": HUGE_STAGE, "busy_cores": 1, "other_cpu_share": 0}]}, [], "more than 1,000,000"),
        ({}, ["--save", "plan.png"], "the same file"),
        ({}, ["--mode", "leaderless"], "measurements of mode leader"),
        ({}, ["--picture", "plan.txt"], ".png"),
        ({}, ["--save", "no/such/folder.json"], "not a writable folder"),
    ],
)
def test_bad_input_is_wrong_usage(tmp_path, changed, arguments, message):
    (file := tmp_path / "saved.json").write_bytes(msgspec.json.encode(msgspec.to_builtins(measurements()) | changed))
    done = CliRunner().invoke(main, ["plan", "--from", str(file), *arguments])
    assert done.exit_code == 2 and message in done.output


def test_a_missing_package_is_named_before_anything_is_measured(monkeypatch):
    monkeypatch.setattr("bench.planning.plan.find_spec", lambda _: None)
    monkeypatch.setattr("bench.planning.plan.KvstoreCluster", None)
    done = CliRunner().invoke(main, ["plan"])
    assert done.exit_code == 2 and "needs ciw" in done.output and "[examples]" in done.output
