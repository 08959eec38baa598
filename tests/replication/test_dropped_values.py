"""Which values are reported as lost when the newest of concurrent values stays."""

from kvstore.clocks.causality import Sibling, Versions
from kvstore.core.ids import ClientId, OperationId
from kvstore.replication.dropped_values import DroppedValue, Reason, dropped_by_merge, keep_newest

OLD = Sibling(1, 5, 100, b"old", 77, 3)
NEW = Sibling(2, 9, 200, b"new", 88, 4)


def lost_of(*siblings: Sibling) -> list[DroppedValue]:
    lost: list[DroppedValue] = []
    keep_newest(b"k", Versions({1: 9, 2: 9, 3: 9}, siblings), lost)
    return lost


def test_the_newest_value_stays_and_the_others_are_reported_with_it() -> None:
    lost: list[DroppedValue] = []
    left = keep_newest(b"k", Versions({1: 5, 2: 9}, (OLD, NEW)), lost)
    assert left == Versions({1: 5, 2: 9}, (NEW,))
    assert lost == [DroppedValue(b"k", Reason.LAST_WRITER_WINS, OLD, NEW)]
    assert lost[0].id == OperationId(ClientId(77), 3)


def test_a_single_value_is_not_lost() -> None:
    assert lost_of(OLD) == lost_of() == []


def test_a_lost_delete_is_reported_unless_it_lost_to_another_delete() -> None:
    delete = Sibling(1, 5, 100, None, 77, 3)
    assert [each.loser for each in lost_of(delete, NEW)] == [delete]
    assert lost_of(delete, Sibling(2, 9, 200, None, 88, 4)) == []


def test_neither_the_first_attempt_of_the_winner_nor_an_equal_value_is_lost() -> None:
    assert lost_of(Sibling(1, 5, 100, b"new", 99, 1), NEW) == []
    assert lost_of(Sibling(1, 5, 100, b"earlier", 88, 4), NEW) == []


def test_a_write_without_a_client_is_identified_by_its_dot() -> None:
    assert [each.id for each in lost_of(Sibling(1, 5, 100, b"old"), NEW)] == [OperationId(ClientId(1), 5)]
    assert len(lost_of(Sibling(1, 5, 100, b"old"), Sibling(2, 5, 101, b"older"), NEW)) == 2


def test_a_value_that_a_merge_replaced_is_lost_to_it() -> None:
    both, merged = Versions({1: 5, 2: 9}, (OLD, NEW)), Sibling(3, 1, 300, b"old and new")
    after = Versions({1: 5, 2: 9, 3: 1}, (merged,))
    assert dropped_by_merge(b"k", both, after) == [
        DroppedValue(b"k", Reason.MERGED, each, merged) for each in (OLD, NEW)
    ]
    assert not Reason.MERGED.is_refusal


def test_nothing_is_lost_without_a_merge() -> None:
    both, alone = Versions({1: 5, 2: 9}, (OLD, NEW)), Versions({1: 5}, (OLD,))
    for value in (b"new", None):  # in the place of one; or gone, as their reader wants it
        after = Versions({1: 5, 2: 9, 3: 1}, (Sibling(3, 1, 300, value),))
        assert dropped_by_merge(b"k", alone, after) == []
    assert dropped_by_merge(b"k", both, Versions({1: 5, 2: 9, 3: 1}, (Sibling(3, 1, 300, None),))) == []
    assert dropped_by_merge(b"k", both, both) == []
