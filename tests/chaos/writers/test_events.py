"""One order for all that happens, and no process with two open calls."""

from random import Random

from chaos.history import Operation, Outcome
from chaos.writers.events import to_events
from tests.chaos.made_histories import Recipe, atomic_history, on_a_coarse_clock


def histories_of(*calls: tuple[str, int, int | None]) -> str:
    """A call is its process, its begin and its end."""
    history = [
        Operation(client, "get", None, None, None, begun, ended, Outcome.OK if ended is not None else Outcome.UNKNOWN)
        for client, begun, ended in calls
    ]
    return " ".join(
        f"{event.operation.process}{event.process}{')' if event.is_return else '('}" for event in to_events(history)
    )


def test_touching_intervals_are_concurrent() -> None:
    assert histories_of(("a", 1, 2), ("b", 2, 3)) == "a0( b1( a0) b1)"


def test_a_process_that_continues_at_once_keeps_its_number() -> None:
    assert histories_of(("a", 1, 2), ("b", 1, 2), ("a", 2, 3)) == "a0( b1( a0) a0( b1) a0)"


def test_of_two_processes_that_continue_at_once_one_gets_another_number() -> None:
    """Otherwise one of them would seem to have begun after the other one had returned."""
    assert histories_of(("a", 1, 2), ("b", 1, 2), ("a", 2, 3), ("b", 2, 3)) == "a0( b1( b2( a0) a0( b1) a0) b2)"


def test_a_call_that_never_returns_keeps_its_number() -> None:
    assert histories_of(("a", 1, None), ("a", 2, 3)) == "a0( a1( a1)"


def test_intervals_overlap_as_before() -> None:
    for seed in range(20):
        made = atomic_history(Random(seed), Recipe(operations=30, clients=5, unknown=0.1))
        history = on_a_coarse_clock(made, 0.5)
        begun, ended, busy = {}, {}, set()
        for now, event in enumerate(to_events(history)):
            if event.is_return:
                busy.remove(event.process)
                ended[event.operation] = now
            else:
                assert event.process not in busy
                busy.add(event.process)
                begun[event.operation] = now
        for one in history:
            for other in history:
                is_before = one.returned_at is not None and one.returned_at < other.invoked_at
                seems_before = one in ended and ended[one] < begun[other]
                assert seems_before == is_before or one.process == other.process
