"""The register's calls; the model as a whole is tried in checkers/test_linearizable.py."""

from collections.abc import Hashable

import pytest

from chaos.checkers.model import REFUSED, Effect
from chaos.history import Operation, Outcome
from chaos.models.register import RegisterModel, is_write, written_value


def operation(kind: str, asked: Hashable, answer: Hashable = None, outcome: Outcome = Outcome.OK) -> Operation:
    return Operation("c", kind, "k", asked, answer, 1, None if outcome is Outcome.UNKNOWN else 2, outcome)


def test_step() -> None:
    model = RegisterModel()
    assert model.step(1, ("is", 1)) == 1 and model.step(2, ("is", 1)) is REFUSED
    assert model.step(2, ("is not", 1)) == 2 and model.step(1, ("is not", 1)) is REFUSED
    assert model.step(1, ("put", 5)) == 5
    assert model.step(1, ("swap", 1, 2)) == 2 and model.step(3, ("swap", 1, 2)) is REFUSED


@pytest.mark.parametrize(
    "silent",
    (
        operation("get", None, outcome=Outcome.UNKNOWN),
        operation("get", None, outcome=Outcome.FAILED),
        operation("put", 1, outcome=Outcome.FAILED),
        operation("cas", (1, 1), outcome=Outcome.UNKNOWN),
    ),
)
def test_operations_without_information(silent: Operation) -> None:
    assert list(RegisterModel().calls([silent])) == []


def test_a_swap_for_the_same_value_only_looks() -> None:
    (call,) = RegisterModel().calls([operation("cas", (1, 1), True)])
    assert (call.effect, call.demands) == (Effect.NOTHING, 1)


@pytest.mark.parametrize("asked", (None, 3, (1, 2, 3)))
def test_a_swap_needs_two_values(asked: Hashable) -> None:
    with pytest.raises(ValueError, match="needs two values"):
        list(RegisterModel().calls([operation("cas", asked, True)]))


def test_writes() -> None:
    assert [is_write(operation(kind, (1, 2))) for kind in ("get", "put", "delete", "cas")] == [False, True, True, True]
    assert not is_write(operation("cas", (1, 2), False))
    written = [written_value(operation(*asked)) for asked in (("put", 7), ("delete", None), ("cas", (1, 2)))]
    assert written == [7, None, 2]
