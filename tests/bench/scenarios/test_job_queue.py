"""`bench queue` on a real node, for a moment."""

import json

import pytest
from click.testing import CliRunner

from bench.__main__ import main

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]


def test_the_command():
    done = CliRunner().invoke(main, ["queue", "--nodes", "1", "--jobs", "100", "--seconds", "0.1", "-o", "json"])
    assert done.exit_code == 0, done.output
    lines = json.loads(done.stdout)
    assert [line["workers"] for line in lines] == [1, 8] * 4
    assert all(line["jobs_per_s"] > 0 for line in lines)
