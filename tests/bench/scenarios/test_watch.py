"""`bench watch` on a real cluster, for a moment."""

import json

import pytest
from click.testing import CliRunner

from bench.__main__ import main

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]


def test_the_command() -> None:
    done = CliRunner().invoke(
        main, ["watch", "--nodes", "1", "--rate", "100", "--idle", "20", "--seconds", "0.5", "-o", "json"]
    )
    assert done.exit_code == 0, done.output
    unwatched, *lines = json.loads(done.stdout)
    assert (unwatched["writes_per_s"], unwatched["events"]) == (100, 0)
    assert [(line["writes_per_s"], line["idle_watchers"]) for line in lines] == [(0, 0), (0, 20), (100, 0), (100, 20)]
    assert all(line["events"] == 0 for line in lines[:2]) and all(line["p99_ms"] > 0 for line in lines[2:])
