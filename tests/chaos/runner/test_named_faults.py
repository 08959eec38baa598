"""Each kind of fault that `--nemesis` names is injected and counted, or the verdict says that it was not."""

import re

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.workloads.workload import Workload
from tests.support.seeds import heavy_after


@pytest.fixture(autouse=True)
def light_runs(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(Workload, "pause_s", 0.2)


def verdict(*options):
    result = CliRunner().invoke(main, ["sim", "--nodes", "3", *options])
    assert result.exit_code == 0, result.output
    return result.output.splitlines()[-1]


@pytest.mark.parametrize("seed", heavy_after(1, "123"))
def test_every_named_kind_has_its_turn(seed):
    line = verdict("--nemesis", "partition,loss,reorder", "--seconds", "21", "--seed", seed)
    assert re.search(r"; injected: partition ×\d, loss ×\d, reorder ×\d", line)
    assert "NOT injected" not in line


def test_a_run_that_is_too_short_names_what_it_left_out():
    line = verdict("--nemesis", "loss,reorder", "--seconds", "2", "--seed", "1")
    found = re.search(r"; injected: (\w+) ×1; NOT injected: (\w+)", line)
    assert sorted(found.groups()) == ["loss", "reorder"]


def test_a_fault_that_the_mode_leaves_out_does_not_count():
    line = verdict("--mode", "multileader", "--nemesis", "client-duplicate", "--seconds", "2", "--seed", "1")
    assert "NOT injected: client-duplicate" in line
