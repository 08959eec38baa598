"""Writes of unknown outcome are resolved only as far as the servers' verdict proves."""

import asyncio
from random import Random

import pytest

from chaos.history import Operation, Outcome
from chaos.runner.recording_client import Calls, RecordingClient
from chaos.runner.resolve_unknown import resolve_operation
from chaos.workloads.registry import kind_for
from chaos.workloads.workload import WorkloadConfig
from kvstore.client.values.records import Verdict
from kvstore.core.errors import PreconditionFailed, TransactionConflict


@pytest.mark.parametrize(
    "mode, kind, verdict, outcome, output",
    [
        ("leader", "put", Verdict.WRITTEN, Outcome.OK, None),
        ("leader", "cas", Verdict.WRITTEN, Outcome.OK, True),
        ("leader", "cas", Verdict.REFUSED, Outcome.OK, False),
        ("leader", "put", Verdict.NOT_SEEN, Outcome.FAILED, None),
        ("leaderless", "write", Verdict.NOT_SEEN, Outcome.UNKNOWN, None),
    ],
)
def test_a_verdict_settles_an_operation(
    mode: str, kind: str, verdict: Verdict, outcome: Outcome, output: object
) -> None:
    workload = kind_for("register", mode)(WorkloadConfig(mode, 3, Random(1)))
    open_end = Operation("c1", kind, "k", ("a", "b"), None, 1.0, None, Outcome.UNKNOWN)
    operation = resolve_operation(workload, open_end, verdict, now=9.0)
    assert (operation.outcome, operation.output) == (outcome, output)
    assert (operation.process == "c1") is (outcome is not Outcome.OK), "its client went on long before that"
    assert operation.returned_at == (None if outcome is Outcome.UNKNOWN else 9.0)


@pytest.mark.parametrize("verdict, output", [(Verdict.WRITTEN, (("append", "l1", 7),)), (Verdict.REFUSED, ())])
def test_only_a_committed_transaction_has_appended(verdict: Verdict, output: object) -> None:
    workload = kind_for("append", "leader")(WorkloadConfig("leader", 3, Random(1)))
    parts = (("r", "l0", None), ("append", "l1", 7))
    open_end = Operation("c1", "txn", None, parts, None, 1.0, None, Outcome.UNKNOWN)
    assert resolve_operation(workload, open_end, verdict, now=9.0).output == output


@pytest.mark.parametrize(
    "error, repeats, outcome",
    [
        (TransactionConflict("a key is locked", operation="1.2"), True, Outcome.UNKNOWN),
        (TransactionConflict("a key is locked", operation="1.2"), False, Outcome.FAILED),
        (TransactionConflict("a key has changed", key=b"k"), True, Outcome.FAILED),
        (PreconditionFailed(operation="1.2"), True, Outcome.FAILED),
    ],
)
def test_a_late_copy_may_commit_only_what_was_refused_without_a_log_entry(error, repeats, outcome) -> None:
    async def refuse():
        raise error

    calls = Calls(lambda: 1.0, repeats_requests=repeats)
    asyncio.run(RecordingClient("c1", None, "default", Random(1), calls).call("txn", None, (), refuse()))
    assert [operation.outcome for operation in calls.history.operations()] == [outcome]
