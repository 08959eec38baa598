"""A run records a valid history of a correct store, and an invalid one of a faulty store."""

import asyncio
from collections.abc import Callable
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from chaos.checkers.verdict import Answer
from chaos.history import Outcome
from chaos.runner import run as run_module
from chaos.runner.background_load import BackgroundLoad
from chaos.runner.run import Run, RunResult
from chaos.workloads.registry import kind_for
from chaos.workloads.workload import WorkloadConfig
from kvstore.core.errors import NotReady
from kvstore.faults import Heal, Pause, WipeDisk
from tests.support.chaos.one_node import OneNode, UnclosedClient

OPERATIONS = 300


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_module, "QUIET_PHASE_S", 0.05)


class Liar(UnclosedClient):
    """Now and then a read gives what was there long ago."""

    def keyspace(self, name: str) -> Any:
        return LyingSpace(self._database.keyspace(name))


class LyingSpace(UnclosedClient):
    first: dict[str, Any] = {}  # noqa: RUF012  # of all clients
    reads = 0

    async def read(self, key: str) -> Any:
        record = await self._database.read(key)
        LyingSpace.reads += 1
        first = self.first.setdefault(key, record)
        return first if LyingSpace.reads % 5 == 0 else record


async def played(folder: Path, client: Callable[[Any], Any] = UnclosedClient) -> tuple[Run, RunResult]:
    """Some registers."""
    testbed = OneNode(folder)
    testbed.client = lambda near=None: client(testbed.database)  # type: ignore[method-assign]
    enough, lines = asyncio.Event(), count()

    def on_line(line: str) -> None:
        if next(lines) > 2 * OPERATIONS:
            enough.set()

    run = Run(testbed, kind_for("register", "leader")(WorkloadConfig("leader", 1, Random(1))), seed=1, on_line=on_line)

    async def disturb(run: Run) -> None:
        await run.injector.inject(Pause(testbed.nodes[0]), WipeDisk(testbed.nodes[0]))
        await enough.wait()

    async with testbed.database:
        return run, await run.execute(disturb)


def answer(run: Run, what: RunResult) -> Answer:
    (judgement,) = run.workload.check_history(what.history, lambda: False)
    return judgement.verdict.answer


async def test_a_correct_store_is_valid(tmp_path: Path) -> None:
    run, what = await played(tmp_path)
    assert len(what.history) > OPERATIONS
    assert answer(run, what) is Answer.VALID
    assert [type(planned.fault) for planned in what.faults] == [Pause, Heal]
    assert what.notes == ("WipeDisk: not here",)


async def test_a_store_that_returns_a_wrong_value_is_invalid(tmp_path: Path) -> None:
    run, what = await played(tmp_path, Liar)
    assert answer(run, what) is Answer.INVALID


async def test_background_load_comes_at_its_times_and_is_kept_apart(tmp_path: Path) -> None:
    testbed, enough = OneNode(tmp_path), asyncio.Event()
    run = Run(
        testbed,
        kind_for("counter", "leader")(WorkloadConfig("leader", 1, Random(1))),
        seed=1,
        load=BackgroundLoad(500.0, "f"),
    )
    outcomes = []

    def on_end(outcome: Outcome, error: str) -> None:
        outcomes.append(outcome)
        if len(outcomes) > OPERATIONS:
            enough.set()

    run.calls.on_end = on_end
    async with testbed.database:
        what = await run.execute(lambda run: enough.wait())
    kinds = {operation.kind for operation in what.background}
    assert kinds == {"get", "rmw"} and not kinds & {operation.kind for operation in what.history}
    begun = [operation.invoked_at for operation in what.background]
    assert begun == sorted(begun)


async def test_a_node_that_does_not_restart_fails_a_check(tmp_path: Path) -> None:
    testbed = OneNode(tmp_path)

    async def whole() -> None:
        raise NotReady("node n1 ended before it was ready")

    testbed.wait_ready, testbed.crash_logs = whole, lambda: ["n1 ended by itself"]  # type: ignore[method-assign]
    run = Run(testbed, kind_for("counter", "leader")(WorkloadConfig("leader", 1, Random(1))), seed=1)
    async with testbed.database:
        what = await run.execute(lambda run: asyncio.sleep(0))
    (returned,) = (each.verdict for each in what.checks if each.check == "every node serves again")
    assert returned.answer is Answer.INVALID and "ended before" in str(returned)
