"""Hedged reads in the simulator: they cut the tail latency and stay within their budget."""

import json

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.simulated.hedging import SCENARIOS, measure
from kvstore.replication.leaderless.hedging import RESERVE


def test_reads_do_not_wait_for_a_node_that_pauses() -> None:
    without, hedged = (measure("stops", budget, reads=2_000, seed=1) for budget in (0, 10))
    assert hedged.p99_ms < without.p99_ms / 2 and hedged.p50_ms < without.p50_ms * 1.1
    assert without.asked == 0 < hedged.won <= hedged.asked


def test_the_budget_holds_if_all_nodes_are_slow() -> None:
    figure = measure("all slow", 5, reads=3_000, seed=1)
    assert figure.refused > 0 and figure.asked <= 2 * RESERVE + 3_000 * 5 / 100, "two nodes take reads"


def test_the_same_seed_measures_the_same() -> None:
    assert measure("calm", 10, reads=300, seed=4) == measure("calm", 10, reads=300, seed=4)


@pytest.mark.parametrize("output", ["table", "json"])
def test_the_command(output: str) -> None:
    done = CliRunner().invoke(main, ["hedging", "--reads", "100", "-o", output])
    assert done.exit_code == 0
    if output == "json":
        assert [line["scene"] for line in json.loads(done.stdout)] == [
            scenario for scenario in SCENARIOS for _ in (0, 1)
        ]
    else:
        head, *lines, _facts = done.stdout.splitlines()
        assert head.split()[:2] == ["scene", "budget"] and len(lines) == 2 * len(SCENARIOS)
