"""`bench large` on real nodes, with a few keys."""

import json

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.scenarios.large import PHASES

pytestmark = pytest.mark.cluster


def phases_of(command):
    done = CliRunner().invoke(main, ["large", "--keys", "400", "-o", "json", *command.split()])
    assert done.exit_code == 0, done.output
    lines = json.loads(done.stdout)
    assert all(line["heap_mb"] > 10 for line in lines)
    return [line["phase"] for line in lines]


def test_a_repair_finds_the_writes_that_a_stopped_node_has_missed():
    assert phases_of("--mode leaderless --phase fill --phase repair")[-2:] == ["fill to 400", "repair"]


@pytest.mark.heavy
def test_later_phases_continue_on_kept_data(tmp_path):
    kept = f"--mode multileader --keep --folder {tmp_path}"
    phases_of(f"{kept} --phase fill")
    assert phases_of(" --phase ".join([kept, *PHASES[1:]])) == list(PHASES[1:])
