"""Several workloads run at once, are checked separately, and share one recording."""

from pathlib import Path
from random import Random

import pytest

from chaos.checkers.verdict import Answer
from chaos.runner import run as run_module
from chaos.runner.parallel_runs import recording_of, run_together
from chaos.runner.run import Run
from chaos.workloads.crdt import Carts
from chaos.workloads.register import Registers
from chaos.workloads.workload import LEADER, MULTILEADER, WorkloadConfig
from kvstore.core.ids import NodeId
from kvstore.faults import Pause
from tests.support.chaos.one_node import OneNode


async def test_all_workloads_run_during_the_faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_module, "QUIET_PHASE_S", 0.05)
    testbed = OneNode(tmp_path)
    async with testbed.database:
        runs = [
            Run(testbed, Registers(WorkloadConfig(LEADER, 1, Random(1))), seed=7),
            Run(testbed, Carts(WorkloadConfig(MULTILEADER, 1, Random(1))), seed=7),
        ]
        keyspaces: list[str] = []

        async def disturb() -> None:
            await runs[1].injector.inject(Pause(NodeId("n1")))
            keyspaces.extend(info.name for info in await testbed.database.list_keyspaces())

        played = await run_together(runs, disturb)
    assert {"register-leader", "carts-multileader"} <= set(keyspaces)
    judgements = [
        judgement
        for run, what in zip(runs, played, strict=True)
        for judgement in run.workload.check_history(what.history, lambda: False)
    ]
    recording = recording_of(runs, played, judgements, again="", began_at=0.0, notes=["one", "one"])
    assert recording.answer is Answer.VALID
    assert (recording.mode, recording.workload, recording.seed) == ("leader, multileader", "register, carts", 7)
    assert len(recording.history) == sum(len(what.history) for what in played)
    assert list(recording.history) == sorted(recording.history, key=lambda each: each.invoked_at)
    assert [(interval.what, interval.ended is not None) for interval in recording.faults] == [("Pause", True)]
    assert recording.notes == ("one",)


async def test_a_failing_nemesis_ends_all_runs(tmp_path: Path) -> None:
    testbed = OneNode(tmp_path)
    async with testbed.database:

        async def disturb() -> None:
            raise ZeroDivisionError

        with pytest.raises(ExceptionGroup) as raised:
            await run_together([Run(testbed, Registers(WorkloadConfig(LEADER, 1, Random(1))), seed=7)], disturb)
    assert raised.group_contains(ZeroDivisionError)
