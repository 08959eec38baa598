"""A counterexample blames the first operation that cannot be linearized, not an earlier one."""

from random import Random

from chaos.checkers.linearizable import check
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.models.register import RegisterModel
from tests.chaos import naive
from tests.chaos.made_histories import Recipe, atomic_history, with_a_wrong_answer


def test_the_prefix_is_valid_without_the_blamed_operation_and_invalid_with_it() -> None:
    rng = Random(11)
    result = 0
    while result < 60:
        recipe = Recipe(operations=rng.randrange(4, 12), clients=rng.randrange(2, 6), unknown=0.2)
        history = with_a_wrong_answer(rng, atomic_history(rng, recipe))
        verdict = check(history, RegisterModel())
        if verdict.answer is Answer.VALID:
            continue
        result += 1
        assert verdict.counterexample is not None
        stuck = verdict.counterexample.stuck
        assert stuck.returned_at is not None
        assert naive.has_order(naive.beginning(history, stuck.returned_at), naive.register, None)
        assert not naive.has_order(naive.beginning(history, stuck.returned_at, stuck), naive.register, None)
        naive.assert_is_order(verdict.counterexample.placed, naive.register, None)


def test_a_stale_read_is_reported_with_nearby_operations() -> None:
    writes = [Operation("w", "put", "k", value, None, 10 * value, 10 * value + 5, Outcome.OK) for value in (1, 2)]
    lost = Operation("x", "put", "k", 3, None, 21, None, Outcome.UNKNOWN)
    beside = Operation("y", "get", "k", None, 3, 26, 40, Outcome.OK)
    stale = Operation("z", "get", "k", None, 1, 27, 30, Outcome.OK)
    verdict = check([*writes, lost, beside, stale], RegisterModel())
    assert verdict.counterexample is not None
    assert verdict.counterexample.stuck == stale
    assert verdict.counterexample.placed == tuple(writes)
    assert verdict.counterexample.states == (2,)
    assert set(verdict.counterexample.concurrent) == {lost, beside}


def test_a_counterexample_may_have_an_empty_prefix() -> None:
    verdict = check([Operation("c", "get", "k", None, 1, 1, 2, Outcome.OK)], RegisterModel())
    assert verdict.counterexample is not None
    assert (verdict.counterexample.placed, verdict.counterexample.states, verdict.counterexample.concurrent) == (
        (),
        (None,),
        (),
    )
