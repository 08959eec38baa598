"""Functions that do not terminate are stopped, always at the same step."""

import itertools
import json
import sys
import textwrap
from collections.abc import Callable
from typing import Any

import pytest

from kvstore.crdt.merge_functions.budget import InstructionBudget, OutOfSteps


def in_a_loop(one: Any, other: Any) -> Any:
    while True:
        pass


def in_a_list(one: Any, other: Any) -> Any:
    return [each + 1 for each in itertools.count()]


def in_calls_from_c(one: Any, other: Any) -> Any:
    return sum(iter(lambda: one, None))


def catching_exceptions(one: Any, other: Any) -> Any:
    while True:
        try:
            one = one + 1
        except Exception:
            one = 0


def hiding_that_it_was_ended(one: Any, other: Any) -> Any:
    try:
        in_a_loop(one, other)
    except BaseException:
        return one


ENDLESS = (in_a_loop, in_a_list, in_calls_from_c, catching_exceptions, hiding_that_it_was_ended)


@pytest.mark.parametrize("function", ENDLESS)
def test_an_endless_function_is_stopped(function: Callable[[Any, Any], Any]) -> None:
    tracing = sys.gettrace()
    steps = InstructionBudget(5_000)
    with pytest.raises(OutOfSteps):
        steps.call(function, 1, 2)
    assert steps.remaining < 0 and sys.gettrace() is tracing


def test_steps_are_the_same_each_time_and_the_result_is_that_of_the_function() -> None:
    def work(one: int, other: int) -> int:
        return sum(number * other for number in range(one))

    used = []
    for _ in range(3):
        steps = InstructionBudget(100_000)
        assert steps.call(work, 100, 2) == 9_900
        used.append(steps.remaining)
    assert len(set(used)) == 1 and 0 < used[0] < 100_000 - 100


def with_loops(one: Any, other: Any) -> Any:
    total = 0
    for number in range(one):
        if number % 3:
            total += number
    return total


def with_comprehensions(one: Any, other: Any) -> Any:
    squares = {number: number * number for number in range(one)}
    return [squares[number] for number in sorted({*squares, other})[:one] if number != other]


def with_calls(one: Any, other: Any) -> Any:
    def larger(number: int) -> int:
        return max(number, other)

    return sorted(map(larger, range(one)), key=lambda number: -number)


def with_the_standard_library(one: Any, other: Any) -> Any:
    for number in range(one):
        try:
            json.loads(textwrap.dedent(" [1, 2" + "]" * (number % 2)))
        except ValueError:
            other += 1
    return other


COUNTED = {with_loops: 270, with_comprehensions: 203, with_calls: 403, with_the_standard_library: 403}
"""A version of Python that counts otherwise needs a line in the changelog."""


@pytest.mark.parametrize("function", COUNTED)
def test_steps_are_the_same_in_every_python_version(function: Callable[[Any, Any], Any]) -> None:
    steps = InstructionBudget(10_000)
    steps.call(function, 100, 7)
    assert 10_000 - steps.remaining == COUNTED[function]


def test_several_calls_share_one_budget() -> None:
    steps = InstructionBudget(1_000)
    with pytest.raises(OutOfSteps):
        for _ in range(1_000):
            steps.call(lambda one, other: one + other, 1, 2)


def test_an_exception_of_the_function_is_passed_on() -> None:
    tracing = sys.gettrace()
    with pytest.raises(ZeroDivisionError):
        InstructionBudget(1_000).call(lambda one, other: one / other, 1, 0)
    assert sys.gettrace() is tracing
