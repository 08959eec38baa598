"""`bench celery` on a real cluster, for a moment."""

import json

import pytest
from click.testing import CliRunner

from bench.__main__ import main

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]


def test_the_command():
    done = CliRunner().invoke(main, ["celery", "--tasks", "20", "--no-valkey", "-o", "json"])
    assert done.exit_code == 0, done.output
    (line,) = json.loads(done.stdout)
    assert line["tasks_per_s"] > 0 and line["p50_ms"] > 0
