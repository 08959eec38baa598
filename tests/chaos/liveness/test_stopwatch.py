"""What counts as a stall."""

import pytest

from chaos.liveness.stopwatch import Stopwatch
from kvstore.core.errors import NoLeader


def findings(began_at, ended_at, error=None):
    """Time one call beside a fault that lasts from 10 s to 20 s. The next fault begins at 60 s."""
    now = 0
    stopwatch = Stopwatch(lambda: now)
    for now in range(100):
        if now in (10, 60):
            stopwatch.on_fault(f"the fault at {now}")
        if now == 20:
            stopwatch.on_healed()
        if now == began_at:
            wait = stopwatch.begin("put")
        if now == ended_at:
            stopwatch.end(wait, error)
    return list(stopwatch.violations.values())


@pytest.mark.parametrize("call", [(8, 25), (30, 35), (15, 24, NoLeader()), (24, 25, NoLeader()), (58, 90)])
def test_a_call_may_wait_or_fail_during_a_fault_and_shortly_after_it(call):
    assert findings(*call) == []


@pytest.mark.parametrize(
    ("call", "finding"),
    [
        ((15, 26), "after the fault at 10: put took 6.0 s without a fault"),
        ((30, 37), "after the fault at 10: put took 7.0 s without a fault"),
        ((15, 70), "after the fault at 10: put has not ended after 40.0 s without a fault"),
        ((15, 45, NoLeader("none")), "NoLeader('none') after 25.0 s without a fault"),
        ((26, 26, NoLeader("none")), "NoLeader('none'), 6.0 s after the healing"),
    ],
)
def test_a_late_answer_or_a_late_error_is_a_violation(call, finding):
    (found,) = findings(*call)
    assert found.endswith(finding)
