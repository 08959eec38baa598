"""Delta debugging returns a sufficient and minimal subset."""

from random import Random

import pytest

from chaos.shrinking.delta_debugging import minimize


@pytest.mark.parametrize("needed", [set(), {0}, {99}, {7, 31}, {0, 1, 2, 50, 98, 99}])
def test_exactly_the_needed_items_are_left(needed: set[int]) -> None:
    assert set(minimize(range(100), lambda rest: needed <= set(rest))) == needed


def test_the_result_is_minimal() -> None:
    rng = Random(5)
    for _ in range(50):
        sets = [set(rng.sample(range(30), rng.randint(1, 5))) for _ in range(4)]

        def does_it(rest: list[int], sets: list[set[int]] = sets) -> bool:
            return any(each <= set(rest) for each in sets)

        left = list(minimize(range(30), does_it))
        assert does_it(left)
        assert not any(does_it([other for other in left if other != each]) for each in left)


def test_few_needed_items_take_few_tries() -> None:
    tries = 0

    def does_it(rest: list[int]) -> bool:
        nonlocal tries
        tries += 1
        return 500 in rest

    assert minimize(range(1000), does_it) == [500]
    assert tries < 40
