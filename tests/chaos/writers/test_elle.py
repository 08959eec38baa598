"""Transactions through Elle's events get the same verdict."""

from random import Random

import pytest

from chaos.checkers.isolation.check import check_lists, check_registers
from chaos.history import Operation, Outcome
from chaos.readers import read_history
from chaos.writers import elle
from chaos.writers.events import NotExpressible


def history(rng: Random, writing: str) -> list[Operation]:
    """Transactions that see a drawn state: mostly the newest, now and then an older one."""
    states: list[dict[str, tuple[int, ...]]] = [{}]
    made = []
    for number in range(12):
        seen = dict(states[-1 if rng.random() < 0.8 else rng.randrange(len(states))])
        newest, parts = dict(states[-1]), []
        for key in rng.sample(("x", "y", "z"), 2):
            held = seen.get(key, ())
            parts.append(("r", key, held if writing == "append" else (held or (None,))[-1]))
            if rng.random() < 0.5:
                parts.append((writing, key, number))
                seen[key], newest[key] = (*held, number), (*newest.get(key, ()), number)
        asked = tuple((kind, key, None if kind == "r" else value) for kind, key, value in parts)
        outcome = rng.choice((Outcome.OK,) * 8 + (Outcome.UNKNOWN, Outcome.FAILED))
        answer = tuple(parts) if outcome is Outcome.OK else None
        begun, ended = number * 2, None if outcome is Outcome.UNKNOWN else number * 2 + rng.randrange(6)
        made.append(Operation(number, "txn", None, asked, answer, begun, ended, outcome))
        if outcome is not Outcome.FAILED:
            states.append(newest)
    return made


@pytest.mark.parametrize("writing", ["append", "w"])
def test_the_verdict_stays(writing: str) -> None:
    judge = check_lists if writing == "append" else check_registers
    verdicts = set()
    for seed in range(150):
        made = history(Random(seed), writing)
        result = judge(read_history("\n".join(elle.lines(made))).operations)
        expected = judge(made)
        assert result.answer is expected.answer, seed
        assert {one.name for one in result.anomalies} == {one.name for one in expected.anomalies}
        verdicts.add(result.answer)
    assert len(verdicts) > 1


def test_the_events_have_the_format_of_elle() -> None:
    parts = (("r", "x", (1, 2)), ("append", "x", 3))
    asked = (("r", "x", None), ("append", "x", 3))
    assert list(elle.lines([Operation("c", "txn", None, asked, parts, 1, 2, Outcome.OK)])) == [
        '{:index 0, :type :invoke, :process 0, :f :txn, :value [[:r "x" nil] [:append "x" 3]]}',
        '{:index 1, :type :ok, :process 0, :f :txn, :value [[:r "x" [1 2]] [:append "x" 3]]}',
    ]


def test_other_operations_than_transactions_are_refused() -> None:
    with pytest.raises(NotExpressible, match="kind txn"):
        list(elle.lines([Operation("c", "get", "k", None, None, 1, 2, Outcome.OK)]))
