""" "More up-to-date" is just `>`."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.ids import Index, NodeId, Term
from kvstore.data_model.log_entries import INITIAL_HARD_STATE, LOG_START, Entry, HardState, LogPosition

ENDS = st.builds(LogPosition, st.integers(0, 9), st.integers(0, 9))


@given(ENDS, ENDS)
def test_a_later_term_wins_then_a_longer_log(ours: LogPosition, theirs: LogPosition) -> None:
    """Raft §5.4.1, word for word."""
    if ours.term != theirs.term:
        assert (ours > theirs) is (ours.term > theirs.term)
    else:
        assert (ours > theirs) is (ours.index > theirs.index)
    assert ours >= LOG_START


def test_field_names_hide_the_methods_of_tuples() -> None:
    entry = Entry(Term(2), Index(7), b"payload")
    assert (entry.term, entry.index, entry.payload) == (2, 7, b"payload")
    assert str(LogPosition(Term(2), Index(7))) == "7@2"


def test_the_initial_hard_state_is_empty() -> None:
    assert HardState(Term(0), None) == INITIAL_HARD_STATE
    assert HardState(Term(1), NodeId("n1")) != HardState(Term(1), None)
