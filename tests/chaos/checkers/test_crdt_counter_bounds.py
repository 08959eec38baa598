"""What reads of counters may say: one pass over a history finds what trying all choices for each read finds."""

from itertools import chain, combinations

from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers import crdt
from chaos.history import Operation, Outcome
from chaos.models.crdt import KeyHistory

N = 3
INSTANTS = st.integers(0, 12)


@st.composite
def counts(draw: st.DrawFn) -> Operation:
    begun, outcome = draw(INSTANTS), draw(st.sampled_from([Outcome.OK, Outcome.OK, Outcome.UNKNOWN]))
    asked = draw(st.integers(-3, 5)), draw(st.integers(1, N)), draw(st.booleans())
    ended = begun + draw(INSTANTS) if outcome is Outcome.OK else None
    return Operation("c", "count", "k", asked, None, begun, ended, outcome)


@st.composite
def reads(draw: st.DrawFn) -> Operation:
    begun, output = draw(INSTANTS), draw(st.integers(-6, 12))
    return Operation("c", "read", "k", draw(st.integers(1, N)), output, begun, begun + draw(INSTANTS), Outcome.OK)


def explained(read: Operation, adds: list[Operation]) -> bool:
    """Whether some choice of adds makes what was read: each that it must know, and any of the others."""
    certain, possible = 0, list[int]()
    for add in adds:
        assert isinstance(add.input, tuple) and isinstance(read.input, int) and read.returned_at is not None
        amount, quorum, is_sloppy = add.input
        is_met = not is_sloppy and quorum + read.input > N
        if is_met and add.returned_at is not None and add.returned_at < read.invoked_at:
            certain += amount
        elif add.invoked_at <= read.returned_at:
            possible.append(amount)
    choices = chain.from_iterable(combinations(possible, size) for size in range(len(possible) + 1))
    return any(certain + sum(choice) == read.output for choice in choices)


@given(st.lists(counts(), max_size=7), st.lists(reads(), max_size=5))
def test_one_pass_finds_what_trying_every_choice_finds(adds: list[Operation], result: list[Operation]) -> None:
    wrong = list(crdt.impossible_reads(KeyHistory("k", counts=adds, reads=result), N))
    expected = [read for read in result if not explained(read, adds)]
    assert len(wrong) == len(expected)
    assert all(any(line.startswith(f"{read}: ") for line in wrong) for read in expected)
