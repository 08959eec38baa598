"""Clocks: drift, jumps, and when an instant comes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.ids import Millis
from kvstore.faults.units import TRUE_RATE
from kvstore.sim.scheduler import WALL_EPOCH, SimClock

RATES = st.integers(TRUE_RATE // 2, TRUE_RATE * 2)


def test_the_wall_clock_jumps_and_the_other_one_does_not() -> None:
    clock = SimClock()
    before = clock.instant(1_000_000)
    clock.wall_offset -= 60_000_000
    after = clock.instant(1_000_000)
    assert after.monotonic == before.monotonic == 1_000
    assert before.wall - after.wall == 60_000
    assert before.wall == WALL_EPOCH // 1_000 + 1_000


@given(RATES, RATES, st.integers(0, 10**9), st.integers(0, 10**9))
def test_a_change_of_rate_never_moves_the_clock(first: int, second: int, start: int, at: int) -> None:
    clock = SimClock(start, first)
    before = clock.monotonic(at)
    clock.set_rate(second, at)
    assert clock.monotonic(at) == before
    assert clock.monotonic(at + 1_000_000) >= before + 499


@given(RATES, st.integers(0, 10**9), st.integers(0, 10**9), st.integers(0, 100_000))
def test_when_returns_the_first_instant_at_which_the_clock_shows_that_time(
    rate: int, start: int, now: int, ahead: int
) -> None:
    clock = SimClock(start, rate)
    wanted = Millis(clock.monotonic(now) + ahead)
    at = clock.when(wanted, now)
    assert at >= now
    assert clock.monotonic(at) >= wanted
    assert at == now or clock.monotonic(at - 1) < wanted


@pytest.mark.detects("leases-count-suspension", "clock-after-inbox")
def test_a_process_reads_the_present_time_also_after_a_suspension() -> None:
    clock = SimClock()
    clock.suspended(500_000)
    assert [clock.instant(ms * 1_000).monotonic for ms in range(1_000, 1_020)] == list(range(1_000, 1_020))
