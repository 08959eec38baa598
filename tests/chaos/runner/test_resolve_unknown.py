"""Writes of unknown outcome are resolved only as far as the servers' verdict proves."""

from random import Random

import pytest

from chaos.history import Operation, Outcome
from chaos.runner.resolve_unknown import resolve_operation
from chaos.workloads.registry import workload_for
from chaos.workloads.workload import WorkloadConfig
from kvstore.client.records import Verdict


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
    workload = workload_for("register", WorkloadConfig(mode, 3, Random(1)))
    open_end = Operation("c1", kind, "k", ("a", "b"), None, 1.0, None, Outcome.UNKNOWN)
    operation = resolve_operation(workload, open_end, verdict, now=9.0)
    assert (operation.outcome, operation.output) == (outcome, output)
    assert (operation.process == "c1") is (outcome is not Outcome.OK), "its client went on long before that"
    assert operation.returned_at == (None if outcome is Outcome.UNKNOWN else 9.0)
