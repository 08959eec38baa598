"""Every workload runs in each of its modes, and a correct store passes all its checks."""

import asyncio
from itertools import count
from pathlib import Path
from random import Random

import pytest

from chaos.checkers.verdict import Answer
from chaos.runner import run as run_module
from chaos.runner.run import Run
from chaos.workloads.leaderless_transactions import LeaderlessTransactions
from chaos.workloads.registry import WORKLOADS, kind_for
from chaos.workloads.workload import WorkloadConfig
from tests.support.chaos.one_node import OneNode

LINES = 400
FEW_LINES = 40
"""For workloads whose clients mostly sleep."""


@pytest.mark.parametrize("name, mode", [(kind.name, mode) for kind in WORKLOADS for mode in kind.modes])
async def test_a_correct_store_is_valid(name: str, mode: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_module, "QUIET_PHASE_S", 0.0)
    monkeypatch.setattr(LeaderlessTransactions, "pause_s", 0.01)
    testbed, enough, lines = OneNode(tmp_path), asyncio.Event(), count()

    def on_line(line: str) -> None:
        if next(lines) > (
            FEW_LINES
            if name in ("lock", "queue", "election", "waiting", "mirror", "renewals", "expiring-crdts")
            else LINES
        ):
            enough.set()

    run = Run(testbed, kind_for(name, mode)(WorkloadConfig(mode, 1, Random(1))), 1, on_line)
    async with testbed.database:
        played = await run.execute(lambda run: enough.wait())
    judgements = [*run.workload.check_history(played.history, lambda: False), *played.checks]
    assert len(judgements) > 1
    assert [each for each in judgements if each.verdict.answer is not Answer.VALID] == []


def test_the_right_workload_is_named_where_another_is_wrong() -> None:
    with pytest.raises(ValueError, match="bank is for mode leader; for mode leaderless there are: register, counter"):
        kind_for("bank", "leaderless")
    with pytest.raises(ValueError, match="there is no workload bnak"):
        kind_for("bnak", "leader")
