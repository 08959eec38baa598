"""Random runs of replicas, judged by the checkers of chaos: mixed quorums, retries elsewhere, deletes, lost disks."""

import pytest

from chaos.checkers import leaderless_durability, regular, siblings
from chaos.checkers.verdict import Answer
from chaos.models.causal_register import key_histories
from kvstore.clocks.causality import EMPTY_VERSIONS
from tests.support.leaderless.causal_run import CausalRun, N, reported
from tests.support.seeds import heavy_after


def judge(run: CausalRun) -> list[str]:
    histories = key_histories(run.history.operations(), 0 if run.collects else None, replicas=N)
    verdicts = [
        siblings.check(histories, lww=run.lww),
        regular.check(histories, N, lww=run.lww),
        regular.check_monotonic(histories, N, 2, lww=run.lww),
        leaderless_durability.check(histories, {"k": reported(run.known)}, lww=run.lww),
    ]
    return [str(verdict) for verdict in verdicts if verdict.answer is not Answer.VALID]


@pytest.mark.parametrize("seed", heavy_after(27, range(80)))
def test_siblings_are_the_concurrent_writes_and_nothing_is_lost(seed: int) -> None:
    run = CausalRun(seed)
    run.go(200)
    assert judge(run) == []


@pytest.mark.parametrize("seed", heavy_after(17, range(100)))
def test_deleted_keys_are_collected_and_do_not_come_back(seed: int) -> None:
    run = CausalRun(seed, collects=True)
    run.go(300)
    assert judge(run) == []
    assert run.known == EMPTY_VERSIONS or not run.known.is_deleted, "a tombstone that is kept for ever"


@pytest.mark.parametrize("seed", range(40))
def test_where_the_last_writer_wins(seed: int) -> None:
    run = CausalRun(seed, lww=True)
    run.go(200)
    assert judge(run) == []
