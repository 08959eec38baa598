"""When a leader may serve a snapshot read: the log must close its timestamp first."""

import pytest

from kvstore.clocks.hybrid_clock import HybridClock, timestamp_at
from kvstore.core.ids import Millis, Term
from kvstore.node.leader.group.closed_timestamps import AHEAD_MS, IN_USE_MS, WAIT_MS_MAX, ClosedTimestamps

NOW = Millis(50_000)


def test_one_entry_closes_the_requested_timestamp_and_a_little_more() -> None:
    snapshots = ClosedTimestamps(HybridClock())
    as_of = snapshots.now(NOW, 0)
    assert not snapshots.can_serve(as_of, 0, NOW) and snapshots.needs_entry
    allowed = snapshots.next_to_close(NOW)
    assert allowed > as_of
    assert not snapshots.can_serve(as_of, 0, NOW) and not snapshots.needs_entry, "it is in flight"
    assert snapshots.can_serve(as_of, allowed, NOW)
    assert snapshots.next_to_close(Millis(NOW + IN_USE_MS)) == 0, "no client has read a snapshot for a while"


def test_an_entry_that_a_full_log_refused_is_proposed_again() -> None:
    snapshots = ClosedTimestamps(HybridClock())
    as_of = snapshots.now(NOW, 0)
    snapshots.can_serve(as_of, 0, NOW)
    snapshots.next_to_close(NOW)
    snapshots.on_entry_refused()
    assert not snapshots.can_serve(as_of, 0, NOW) and snapshots.needs_entry


@pytest.mark.detects("told-binds-successors", "snapshots-after-the-log")
def test_a_new_leader_continues_after_closed_and_written_timestamps() -> None:
    clock = HybridClock()
    snapshots = ClosedTimestamps(clock)
    written, reported = timestamp_at(Millis(NOW + 100)), timestamp_at(Millis(NOW + 200))
    assert snapshots.now(NOW, written) == written
    snapshots.begin_term(Term(1), reported)
    assert clock.reserve(NOW, 1) > reported


def test_a_new_leader_waits_until_its_clock_is_beyond_the_closed_timestamp() -> None:
    clock = HybridClock()
    snapshots = ClosedTimestamps(clock)
    closed, now = timestamp_at(Millis(NOW + AHEAD_MS)), NOW
    wait_ms = snapshots.wait_ms(Term(1), closed, now)
    assert wait_ms == AHEAD_MS + 1
    now = Millis(NOW + wait_ms)
    assert snapshots.wait_ms(Term(1), closed, now) == 0
    snapshots.begin_term(Term(1), closed)
    assert clock.reserve(now, 1) == timestamp_at(now), "the clock was not set forward"
    assert snapshots.wait_ms(Term(1), timestamp_at(Millis(now + AHEAD_MS)), now) == 0, "its own closed timestamp"


def test_a_new_leader_does_not_wait_for_a_clock_that_is_wrong() -> None:
    assert ClosedTimestamps(HybridClock()).wait_ms(Term(1), timestamp_at(Millis(NOW + WAIT_MS_MAX + 1)), NOW) == 0
