"""`bench fairness` on a real node, for a moment."""

import json

import pytest
from click.testing import CliRunner

from bench.__main__ import main

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]


def test_the_quiet_client_is_served_beside_a_flood():
    done = CliRunner().invoke(main, ["fairness", "--flood", "calls", "--seconds", "1", "-o", "json"])
    assert done.exit_code == 0, done.output
    alone, flooded = json.loads(done.stdout)
    assert (alone["flood"], alone["flood_per_s"], flooded["flood"]) == ("none", 0, "calls")
    assert flooded["flood_per_s"] > 0 and flooded["requests"] > 0 and flooded["failed"] == 0
