"""Totals accumulate over campaigns."""

from pathlib import Path

import pytest

from chaos.campaigns.totals import Bug, CampaignTotals, add_to_file, read_totals
from kvstore.core.errors import ConfigError

ONE = CampaignTotals(campaigns=1, seeds={"leader": 2}, virtual_seconds=7200.0, faults={"Crash": 3})
OTHER = CampaignTotals(
    campaigns=1,
    seeds={"leader": 1, "crdt": 4},
    live_runs={"leader": 1},
    live_seconds=60.0,
    bugs=[Bug("2026-12-17", "leader seed 7: lost", "kvstore chaos sim --seed 7")],
)


def test_figures_accumulate_over_campaigns(tmp_path: Path) -> None:
    file = tmp_path / "there" / "figures.json"
    add_to_file(file, ONE)
    both = add_to_file(file, OTHER)
    assert both == read_totals(file)
    assert (both.campaigns, both.seeds, both.bugs) == (2, {"leader": 3, "crdt": 4}, OTHER.bugs)
    result = "\n".join(both.lines())
    assert "7 seeds (crdt 4, leader 3), 2.0 virtual hours" in result
    assert "1 runs (leader 1), 1.0 minutes" in result and "violations: 1" in result


def test_a_malformed_totals_file_is_refused_and_kept(tmp_path: Path) -> None:
    file = tmp_path / "figures.json"
    file.write_text("important")
    with pytest.raises(ConfigError, match="not a file of campaign totals"):
        add_to_file(file, ONE)
    assert file.read_text() == "important"
