"""Which node takes a scheduled backup, and when."""

from kvstore.client.backup.schedule_state import RETRY_MS_MAX, Lease, ScheduleState, Settings
from kvstore.gateway.backups import turns
from kvstore.gateway.backups.messages import Outcome

HOUR_MS = 3_600_000
NODES = ("n1", "n2", "n3")
NEW = ScheduleState(Settings("/backups", HOUR_MS, 48 * HOUR_MS, 24 * HOUR_MS), origin=1, set_ms=0)
GOOD = Outcome("name")
BAD = Outcome(error_code="BackupError", error="full")


def first_turn(state, now_ms, running=NODES):
    return min((turns.turn_ms(state, node, NODES, now_ms), node) for node in running)


def after(state, node, now_ms, outcome):
    lease = Lease(node, now_ms, now_ms)
    return turns.ended(turns.claimed(state, lease), lease, outcome, now_ms + 100)


def test_the_node_of_the_last_success_continues_unless_it_is_down():
    state = after(NEW, "n2", 0, GOOD)
    assert first_turn(state, 200) == (HOUR_MS, "n2")
    assert first_turn(state, 200, ["n1", "n3"]) == (HOUR_MS + turns.TURN_MS, "n3")
    assert [state.is_overdue(hours * HOUR_MS) for hours in (2, 3)] == [False, True]


def test_after_failures_all_nodes_try_with_growing_pauses():
    state, now_ms, tried = NEW, 0, []
    for _ in range(12):
        now_ms, node = first_turn(state, now_ms)
        state = after(state, node, now_ms, BAD)
        tried.append(node)
    assert tried == [*NODES] * 4 and state.failure.count == 12
    assert state.due_ms(now_ms) == now_ms + 100 + RETRY_MS_MAX
    assert after(state, "n1", now_ms, GOOD).failure is None


def test_a_failed_prune_causes_no_extra_backups():
    assert after(NEW, "n1", 0, Outcome("name", error_code="BackupError")).due_ms(200) >= HOUR_MS


def test_an_expired_lease_passes_to_the_next_node():
    lease = Lease("n3", 0, 0)
    state = turns.renewed(turns.claimed(NEW, lease), lease, 9_000)
    assert turns.holds(state, lease) and first_turn(state, 9_000) == (9_000 + turns.LEASE_MS, "n1")
    state = turns.claimed(state, Lease("n1", 30_000, 30_000))
    assert not turns.holds(state, lease) and (state.failure.node, state.failure.code) == ("n3", "Interrupted")


def test_a_clock_that_was_far_ahead_does_not_stop_the_backups():
    future_ms = 10_000 * HOUR_MS
    for state in (after(NEW, "n1", future_ms, GOOD), turns.claimed(NEW, Lease("n1", future_ms, future_ms))):
        assert turns.turn_ms(state, "n2", NODES, HOUR_MS) <= HOUR_MS
