"""The clock of a node counts the time for which the machine was suspended, and so does that of a client."""

import time

import pytest

from kvstore.client.basics.deadlines import MACHINE
from kvstore.server.process import clock

PASSED_S = {time.CLOCK_MONOTONIC: 100, time.CLOCK_BOOTTIME: 160}
"""The machine was suspended for a minute."""


def test_leases_deadlines_and_locks_use_the_clock_that_counts_suspension(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "clock_gettime_ns", lambda which: PASSED_S[which] * 1_000_000_000)
    monkeypatch.setattr(time, "clock_gettime", lambda which: PASSED_S[which])
    assert clock.Clock().monotonic() == clock.Clock().now().monotonic == 160_000
    assert clock.seconds() == 160


def test_a_client_measures_its_locks_on_the_same_clock() -> None:
    before = time.clock_gettime(time.CLOCK_BOOTTIME)
    assert before <= MACHINE.monotonic() <= time.clock_gettime(time.CLOCK_BOOTTIME)
