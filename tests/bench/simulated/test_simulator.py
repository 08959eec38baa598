"""`bench simulator`: the same program with the packages of two checkouts."""

import json

import pytest
from click.testing import CliRunner

from bench.simulated import simulator

pytestmark = pytest.mark.heavy


def run(*arguments):
    return CliRunner().invoke(simulator.command, ["--mode", "leader", "--rounds", "1", *arguments])


def test_each_load_has_its_calls_and_its_cpu_time():
    result = run("--seconds", "4", "-o", "json")
    costs = json.loads(result.stdout)
    assert [(cost["load"], cost["calls"]) for cost in costs] == [("idle", 0), ("calls", 400), ("faults", 400)]
    assert all(cost["cpu_s"] > 0 and cost["ratio"] is None for cost in costs)


def test_the_other_checkout_runs_its_own_package(tmp_path):
    (tmp_path / "kvstore").mkdir()
    (tmp_path / "kvstore" / "__init__.py").write_text("raise SystemExit('the other package')")
    result = run("--seconds", "1", "--beside", str(tmp_path))
    assert result.exit_code == 1
    assert "the other package" in result.stderr


def test_a_folder_without_the_package_is_refused(tmp_path):
    result = run("--beside", str(tmp_path))
    assert result.exit_code == 2
    assert "has no package kvstore" in result.stderr
