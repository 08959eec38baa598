"""One order for all that happens, and no process with two open calls.

Histories that are exported to other checkers' formats and read back get the same verdict.
"""

from random import Random

import pytest

from chaos.checkers.linearizable import check
from chaos.history import Operation, Outcome
from chaos.models.kv import KvModel
from chaos.models.mutex import MutexModel
from chaos.models.register import RegisterModel
from chaos.readers import read_history
from chaos.writers import knossos, porcupine
from chaos.writers.events import NotExpressible, to_events
from tests.support.chaos.made_histories import Recipe, atomic_history, on_a_coarse_clock, with_a_wrong_answer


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


def histories(kinds: tuple[str, ...], start: str | None = None) -> list[list[Operation]]:
    """Half of them atomic, half with a wrong answer, on fine clocks and on such that many things happen at once."""
    made = []
    for seed in range(60):
        rng = Random(seed)
        recipe = Recipe(operations=30, clients=4, kinds=kinds, values=None if seed % 3 else 4, unknown=0.1)
        history = atomic_history(rng, recipe, start)
        if seed % 2:
            history = with_a_wrong_answer(rng, history)
        made.append(on_a_coarse_clock(history, 0.5) if seed % 4 > 1 else history)
    return made


def test_registers_through_porcupines_log() -> None:
    verdicts = set()
    for history in histories(("get", "get", "put", "cas", "delete")):
        reading = read_history("\n".join(porcupine.register_lines(history)))
        result = check(reading.operations, RegisterModel(reading.initial_value)).answer
        assert result is check(history, RegisterModel()).answer
        verdicts.add(result)
    assert len(verdicts) == 2


def test_registers_through_knossos_events() -> None:
    """Without compare-and-sets that find another value: there they say nothing."""
    verdicts = set()
    for history in histories(("get", "get", "put", "cas", "delete")):
        history = [one for one in history if one.output is not False]
        reading = read_history("\n".join(knossos.lines(history)))
        result = check(reading.operations, RegisterModel(reading.initial_value)).answer
        assert result is check(history, RegisterModel()).answer
        verdicts.add(result)
    assert len(verdicts) == 2


def test_strings_through_porcupines_log() -> None:
    verdicts = set()
    for history in histories(("get", "get", "put", "append", "append"), start=""):
        reading = read_history("\n".join(porcupine.string_lines(history)))
        result = check(reading.operations, KvModel()).answer
        assert result is check(history, KvModel()).answer
        verdicts.add(result)
    assert len(verdicts) == 2


def test_a_lock_through_knossos_events() -> None:
    for outcome, valid in ((Outcome.OK, False), (Outcome.FAILED, True)):
        history = [
            Operation("a", "acquire", None, None, None, 1, 2, Outcome.OK),
            Operation("b", "acquire", None, None, None, 3, 4, outcome),
        ]
        reading = read_history("\n".join(knossos.lines(history)))
        assert check(reading.operations, MutexModel()).answer.value == ("valid" if valid else "invalid")


def test_the_output_has_the_format_of_each_checker() -> None:
    """Porcupine's parsers compare whole lines."""
    swap = Operation("c", "cas", "k", (None, "v"), False, 1, 2, Outcome.OK)
    assert list(porcupine.register_lines([swap]))[2:] == [
        "INFO  jepsen.util - 0\t:invoke\t:cas\t[0 1]",
        "INFO  jepsen.util - 0\t:fail\t:cas\t[0 1]",
    ]
    read = Operation("c", "get", "k", None, None, 1, 2, Outcome.OK)
    assert list(porcupine.string_lines([read])) == [
        '{:process 0, :type :invoke, :f :get, :key "k", :value nil}',
        '{:process 0, :type :ok, :f :get, :key "k", :value ""}',
    ]
    assert list(knossos.lines([read]))[1] == "{:process 0, :type :ok, :f :read, :value 0}"


def test_what_is_no_register_is_refused() -> None:
    with pytest.raises(NotExpressible, match="'dance'"):
        list(knossos.lines([Operation("c", "dance", "k", None, None, 1, 2, Outcome.OK)]))
    with pytest.raises(NotExpressible, match="'cas'"):
        list(porcupine.string_lines([Operation("c", "cas", "k", (1, 2), True, 1, 2, Outcome.OK)]))
