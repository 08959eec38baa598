"""The cases of another implementation of add-wins sets, some found by its fuzzer, transcribed from its tests.

A step is [operation, name of the result, name of what it starts from, actor, element]; `merge` names two sets.
"""

from typing import Any

import pytest

from kvstore.crdt.state import EMPTY_STATE, State, applied, merged, value_of
from kvstore.crdt.updates import Type, Update, Verb
from tests.support.outside_data.cases import transcribed_cases, transcription

CASES = [pytest.param(case, id=case["id"]) for case in transcription("causality/orswot_scenarios.json")]


def played(steps: list[list[Any]]) -> dict[str, State]:
    made: dict[str, State] = {}
    for step in steps:
        match step:
            case ["merge", result, one, other]:
                made[result] = merged(made[one], made[other])
            case ["copy", result, one]:
                made[result] = made[one]
            case ["add", result, before, actor, element]:
                made[result] = updated(made[before] if before else EMPTY_STATE, Verb.ADD, actor, element)
            case ["remove", result, before, actor, element]:
                made[result] = updated(made[before], Verb.REMOVE, actor, element)
            case ["remove_with_context", result, before, actor, element, held]:
                # A node that lacks what the client has seen merges it first: it removes only what it has.
                known = merged(made[before], made[held])
                made[result] = updated(known, Verb.REMOVE, actor, element, made[held])
            case _:
                raise AssertionError(f"no such step: {step}")
    return made


def updated(state: State, verb: Verb, actor: str, element: str, held: State | None = None) -> State:
    number = int.from_bytes(actor.encode(), "big")
    dot = (number, state.seen.get(number, 0) + 1)
    return applied(state, Update(Type.SET, verb, (element,)), dot, 0, held.seen if held is not None else None)


@pytest.mark.parametrize("case", transcribed_cases(CASES, 3))
def test_a_scenario(case: dict[str, Any]) -> None:
    made = played(case["steps"])
    for name, expected in case["expect"].items():
        assert sorted(value_of(made[name]) or ()) == expected, name
