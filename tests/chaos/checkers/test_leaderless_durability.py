"""What must be left of a key in the end."""

import pytest

from chaos.checkers.leaderless_durability import check
from chaos.checkers.verdict import Answer
from chaos.history import Operation, Outcome
from chaos.models.causal_register import Version
from tests.support.chaos.leaderless_histories import delete, histories_of, seen, unknown, write

A, B, C = write("a", 1), write("b", 3, read=("a",)), write("c", 3)
D = delete("d", 5, read=("b",))
U = unknown("u", 4, read=("a",))
REFUSED = write("f", 1, outcome=Outcome.FAILED)


@pytest.mark.parametrize(
    ("operations", "final"),
    (
        ((), ()),
        ((REFUSED,), ()),
        ((A,), (seen("a", 1),)),
        ((A, B, C), (seen("b", 3), seen("c", 3))),
        ((A, B, D), (seen("d", 5, True),)),
        ((A, C, D), (seen("a", 1), seen("c", 3), seen("d", 5, True))),
        ((A, U), (seen("a", 1),)),
        ((A, U), (seen("u", 4),)),
        ((A, B, U), (seen("b", 3), seen("u", 4))),
        ((A, write("x", 3, after="a")), (seen("x", 3),)),
        ((A, write("x", 3, after="a", quorum=1)), (seen("a", 1), seen("x", 3))),
        ((A, U, write("x", 6, read=("u",))), (seen("x", 6),)),
    ),
)
def test_a_version_that_was_not_replaced_remains(operations: tuple[Operation, ...], final: tuple[Version, ...]) -> None:
    assert check(histories_of(*operations), {"k": final}).answer is Answer.VALID


@pytest.mark.parametrize(
    ("operations", "final", "because"),
    (
        ((A,), (), "lost: "),
        ((A, B, C), (seen("b", 3),), "lost: "),
        ((A, B), (seen("a", 1),), "replaced by"),
        ((A, B, D), (seen("b", 3),), "returned after it was deleted"),
        ((A, B, D), (seen("b", 3),), "deleted by"),
        ((A, B, D), (seen("a", 1), seen("d", 5, True)), "returned after it was replaced"),
        ((A, B, D), (), "lost: "),
        ((A, U), (), "lost: "),
        ((A, B), (seen("a", 1), seen("b", 3)), "beside its replacement"),
        ((A, B, U), (seen("u", 4),), "lost: "),  # it had not seen b
        ((REFUSED,), (seen("f", 1),), "refused"),
        ((A,), (seen("a", 1), seen("z", 1)), "never written"),
    ),
)
def test_lost_and_resurrected_versions_are_found(
    operations: tuple[Operation, ...], final: tuple[Version, ...], because: str
) -> None:
    verdict = check(histories_of(*operations), {"k": final})
    assert verdict.answer is Answer.INVALID
    assert because in "; ".join(verdict.findings)


def test_a_write_that_was_tried_twice_may_come_back_but_not_go_missing() -> None:
    twice = write("a", 1, repeated=True)
    assert check(histories_of(twice, B), {"k": (seen("a", 1), seen("b", 3))}).answer is Answer.VALID
    assert check(histories_of(twice), {"k": ()}).answer is Answer.INVALID


def test_with_lww_a_larger_timestamp_will_do() -> None:
    both = histories_of(A, C)
    assert check(both, {"k": (seen("c", 3),)}, lww=True).answer is Answer.VALID
    assert check(both, {"k": (seen("c", 3),)}).answer is Answer.INVALID
    assert check(both, {"k": (seen("a", 1),)}, lww=True).answer is Answer.INVALID
    assert check(both, {"k": (seen("a", 1), seen("c", 3))}, lww=True).answer is Answer.INVALID


def test_with_lww_a_delete_is_undone_only_by_a_larger_timestamp() -> None:
    ahead = (write("a", 1, timestamp=90), delete("d", 3, read=("a",)))
    assert check(histories_of(*ahead), {"k": (seen("a", 90),)}, lww=True).answer is Answer.VALID
    assert check(histories_of(*ahead), {"k": (seen("d", 3, True),)}, lww=True).answer is Answer.VALID
    assert (
        check(histories_of(A, delete("d", 3, read=("a",))), {"k": (seen("a", 1),)}, lww=True).answer is Answer.INVALID
    )


def test_an_unwritten_key_is_absent() -> None:
    verdict = check(histories_of(A), {"k": (seen("a", 1),), "other": (seen("a", 1),)})
    assert verdict.answer is Answer.INVALID and "'other'" in verdict.findings[0]


def test_an_expired_version_may_be_replaced_by_any_write() -> None:
    """With all that it had replaced itself; but not before its time."""
    first, brief = write("a", 1, timestamp=1 << 16), write("b", 2, read=["a"], timestamp=2 << 16, ttl_ms=5)
    for at, lost in ((6, True), (7, False)):
        later = write("c", 3, timestamp=at << 16)
        verdict = check(histories_of(first, brief, later), {"k": (seen("c", at << 16),)})
        assert (verdict.answer is Answer.INVALID) is lost
        assert not lost or "lost" in verdict.findings[0]


def test_a_value_that_expires_may_be_seen_as_a_tombstone_and_no_other() -> None:
    for ttl_ms, answer in ((5, Answer.VALID), (0, Answer.INVALID)):
        written = write("a", 1, timestamp=1 << 16, ttl_ms=ttl_ms)
        assert check(histories_of(written), {"k": (seen("a", 1 << 16, tombstone=True),)}).answer is answer
