"""What each write had seen."""

import pytest

from chaos.history import Operation, Outcome
from chaos.models.causal_register import KeyHistory, key_histories, members
from tests.support.chaos.leaderless_histories import read, seen, unknown, write

HISTORY = KeyHistory(
    "k",
    (
        write("a", 1),
        write("b", 2, read=("a",)),
        write("c", 3),
        write("d", 4, after="b"),
        write("e", 5, read=("c", "d")),
        unknown("u", 6),
        read(7, seen("u", 6)),
    ),
)


def names(writes: int) -> set[str]:
    return {HISTORY.writes[number].name for number in members(writes)}


def test_a_write_replaces_what_its_client_read_and_what_that_replaced() -> None:
    assert names(HISTORY.must[1]) == {"a"}
    assert names(HISTORY.must[2]) == set(), "a blind write"
    assert names(HISTORY.must[4]) == {"a", "c", "d"}


def test_the_context_of_an_answer_may_leave_the_write_out() -> None:
    assert names(HISTORY.must[3]) == {"a"}
    assert names(HISTORY.may[3]) == {"a", "b"}
    assert names(HISTORY.may[4]) == {"a", "b", "c", "d"}


def test_reads_reveal_the_timestamps_of_unknown_writes() -> None:
    assert HISTORY.timestamps[5] == 6
    twice = KeyHistory("k", (write("a", 5, repeated=True), read(7, seen("a", 3))))
    assert twice.timestamps == [3], "the other try's"


def test_a_missing_version_is_neither_present_nor_replaced_nor_older() -> None:
    owed = 0b11111
    assert HISTORY.find_missing(owed, (seen("e", 5),), lww=False) == 0
    assert names(HISTORY.find_missing(owed, (seen("b", 2), seen("c", 3)), lww=False)) == {"d", "e"}
    assert names(HISTORY.find_missing(owed, (seen("d", 4),), lww=False)) == {"c", "e"}
    assert names(HISTORY.find_missing(owed, (seen("d", 4),), lww=True)) == {"e"}


def test_the_versions_replaced_by_a_blind_delete_are_unknown() -> None:
    sweep = write("s", 3, 6, kind="sweep")
    history = KeyHistory("k", (write("a", 1), sweep, write("b", 5), write("c", 7)))
    assert history.must[1] == 0
    assert history.may[1] == 0b101, "what had begun by its end, but not itself"
    assert KeyHistory("k", (write("a", 1), unknown("u", 2))).may == [0, 0]


def test_versions_replaced_by_a_retried_blind_delete_may_vanish() -> None:
    for repeated in (False, True):
        sweep = write("s", 3, 6, kind="sweep", repeated=repeated)
        history = KeyHistory("k", (write("a", 1), sweep, write("b", 8), write("c", 12), write("d", 13)))
        assert history.find_missing(0b11101, (seen("d", 13),), lww=False) == (0b1000 if repeated else 0b1101)


def test_a_blind_delete_and_its_successor_may_replace_each_other() -> None:
    """Its second try found a write that had seen the first one (leaderless seed 13183)."""
    for repeated in (False, True):
        sweep = write("s", 3, 9, kind="sweep", repeated=repeated)
        history = KeyHistory("k", (sweep, write("b", 5, read=("s",)), write("c", 10)))
        assert history.find_missing(0b111, (seen("c", 10),), lww=False) == (0 if repeated else 0b11)


def test_a_version_is_not_seen_before_it_is_written() -> None:
    history = KeyHistory("k", (write("a", 1, read=("b", "z"), after="b"), write("b", 2)))
    assert history.must == [0, 0] == history.may


def test_each_key_has_its_own_history() -> None:
    other = Operation("c", "read", "other", 1, (), 1, 2, Outcome.OK)
    assert [history.key for history in key_histories([write("a", 1), other, write("b", 2)])] == ["k", "other"]


@pytest.mark.parametrize(
    "operation",
    (
        Operation("c", "put", "k", "v", None, 1, 2, Outcome.OK),
        Operation("c", "write", "k", ("a",), None, 1, 2, Outcome.OK),
        Operation("c", "read", "k", None, (), 1, 2, Outcome.OK),
    ),
)
def test_operations_of_another_workload_are_not_taken(operation: Operation) -> None:
    with pytest.raises(ValueError, match="causal register"):
        key_histories([operation])


def test_a_name_is_used_once() -> None:
    with pytest.raises(ValueError, match="two writes are named a"):
        key_histories([write("a", 1), write("a", 2)])


def test_a_forgotten_delete_that_was_repeated_may_have_a_later_timestamp() -> None:
    """Where the last writer wins, its second attempt may have replaced any value."""
    delete = write("d", 2, kind="delete", repeated=True)
    history = KeyHistory("k", (write("a", 1), delete, write("b", 3)), forgets_after=0)
    assert history.find_missing(0b100, (), lww=True) == 0
    once = KeyHistory("k", (write("a", 1), write("d", 2, kind="delete"), write("b", 3)), forgets_after=0)
    assert once.find_missing(0b100, (), lww=True) == 0b100


def test_a_repeated_write_that_expires_may_be_replaced_by_either_expiry() -> None:
    def missing(*, repeated: bool) -> int:
        expiring = write("a", 1, ttl_ms=1_000_000, repeated=repeated)
        return KeyHistory("k", (expiring, write("b", 2))).find_missing(0b11, (seen("b", 2),), lww=False)

    assert missing(repeated=False) == 0b1
    assert missing(repeated=True) == 0
