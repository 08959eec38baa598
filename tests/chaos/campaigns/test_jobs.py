"""A job on real processes returns its totals."""

from pathlib import Path

import pytest

from chaos.campaigns.jobs import Live

pytestmark = pytest.mark.cluster


@pytest.mark.heavy
def test_a_live_run_is_counted(tmp_path: Path) -> None:
    outcome = Live("leader", "register", "kill", 1, 2, tmp_path).apply()
    assert not outcome.violation and not outcome.unknown_reason, outcome
    assert outcome.figures.live_runs == {"leader": 1}
    assert outcome.figures.operations > 0
    assert outcome.figures.live_seconds > outcome.figures.live_client_seconds["leader"] > 2
    assert outcome.command.startswith("kvstore chaos live --mode leader --workload register --nemesis kill")
    assert not list(tmp_path.iterdir())


def test_a_run_that_cannot_start_is_inconclusive(tmp_path: Path) -> None:
    outcome = Live("leader", "no such thing", "kill", 1, 2, tmp_path).apply()
    assert outcome.unknown_reason and not outcome.violation
    (log,) = tmp_path.iterdir()
    assert str(log) in outcome.unknown_reason and "no such thing" in log.read_text()
