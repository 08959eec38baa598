"""The checker of counters and sets, on valid and invalid histories."""

from typing import Any

import pytest

from chaos.checkers import crdt
from chaos.checkers.verdict import Answer
from chaos.history import HistoryRecorder
from chaos.models.crdt import KeyHistory, Value, key_histories

N = 3
ALWAYS = (2, False)
"""Two disks, strictly."""


class HistoryBuilder:
    """A history of one key, one operation after the other; each takes two instants."""

    def __init__(self) -> None:
        self.recorder, self.now = HistoryRecorder(), 0

    def __call__(self, kind: str, asked: Any, output: Any = None, *, outcome: str = "ok") -> "HistoryBuilder":
        handle = self.recorder.invoke("c", kind, "k", asked, self.now)
        self.now += 1
        if outcome == "ok":
            self.recorder.ok(handle, self.now, output)
        elif outcome == "failed":
            self.recorder.failed(handle, self.now)
        self.now += 1
        return self

    @property
    def histories(self) -> list[KeyHistory]:
        return key_histories(self.recorder.operations())


def counted() -> HistoryBuilder:
    result = HistoryBuilder()("count", (5, *ALWAYS))("count", (-100, *ALWAYS), outcome="unknown")
    return result("count", (1000, *ALWAYS), outcome="failed")("count", (30, *ALWAYS), outcome="unknown")


@pytest.mark.parametrize("value", [5, 35, -95, -65])
def test_a_counter_is_what_was_acknowledged_and_some_of_what_was_not(value: int) -> None:
    assert crdt.check_final(counted().histories, {"k": value}).answer is Answer.VALID


@pytest.mark.parametrize("value", [0, None, 10, 30, 65, 1005, -200])
def test_a_counter_is_nothing_else(value: int | None) -> None:
    verdict = crdt.check_final(counted().histories, {"k": value})
    assert verdict.answer is Answer.INVALID and "no subset of 2 more adds" in str(verdict)


def test_a_taken_element_may_not_return_however_long_its_list_is() -> None:
    elements = tuple(map(str, range(100)))
    history = HistoryBuilder()
    for element in elements:
        history = history("include", (element, *ALWAYS), False)
    verdict = crdt.check_final(history("take", (("0",), *ALWAYS)).histories, {"k": elements})
    assert (verdict.answer, len(verdict.excused)) == (Answer.INVALID, 0)


def shopped(*, again: bool = False) -> HistoryBuilder:
    result = HistoryBuilder()("include", ("milk", *ALWAYS), again)("include", ("tea", *ALWAYS), False)
    return result("exclude", (("milk",), *ALWAYS), False)("include", ("salt", *ALWAYS), outcome="unknown")


@pytest.mark.parametrize("value", [("tea",), ("salt", "tea")])
def test_a_set_is_what_was_included_and_not_removed(value: Value) -> None:
    assert crdt.check_final(shopped().histories, {"k": value}).answer is Answer.VALID


WRONG_SETS = [
    ((), "tea is missing"),
    (None, "tea is missing"),
    (("milk", "tea"), "milk is back"),
    (("tea", "wine"), "wine was never added"),
]


@pytest.mark.parametrize(("value", "words"), WRONG_SETS)
def test_a_set_is_nothing_else(value: Value | None, words: str) -> None:
    verdict = crdt.check_final(shopped().histories, {"k": value})
    assert verdict.answer is Answer.INVALID and words in str(verdict)


def test_a_retried_include_may_reappear() -> None:
    assert crdt.check_final(shopped(again=True).histories, {"k": ("milk", "tea")}).answer is Answer.VALID


@pytest.mark.parametrize(
    ("asked", "quorum", "fresh"), [((2, False), 2, True), ((1, False), 2, False), ((2, True), 2, False)]
)
def test_a_read_must_be_fresh_if_the_quorums_meet(asked: tuple[int, bool], quorum: int, fresh: bool) -> None:
    stale = HistoryBuilder()("count", (5, *asked))("read", quorum, 0)
    verdict = crdt.check_reads(stale.histories, N)
    assert (verdict.answer is Answer.INVALID) == fresh
    assert (
        crdt.check_reads(HistoryBuilder()("count", (5, *asked))("read", quorum, 5).histories, N).answer is Answer.VALID
    )


@pytest.mark.parametrize(("copies", "stale"), [(1, Answer.VALID), (3, Answer.INVALID)])
def test_an_element_in_a_later_value_is_as_old_as_that(copies: int, stale: Answer) -> None:
    """A client replaces what is on all disks by a value on `copies` disks, and a reader of one may miss that one."""
    result = HistoryBuilder()("include", ("milk", 3, False), False)("include", ("tea", copies, False, ("milk",)), False)
    assert crdt.check_reads(result("read", 1, ()).histories, N).answer is stale
    assert crdt.check_final(result.histories, {"k": ("tea",)}).answer is Answer.INVALID


def test_a_read_does_not_see_the_future() -> None:
    verdict = crdt.check_reads(HistoryBuilder()("read", 2, ("milk",))("include", ("milk", *ALWAYS), False).histories, N)
    assert "milk was added later" in str(verdict)


def test_operations_of_another_workload() -> None:
    with pytest.raises(ValueError, match="not an operation on a counter or set"):
        assert HistoryBuilder()("write", "v").histories
    with pytest.raises(ValueError, match="included twice"):
        assert HistoryBuilder()("include", ("a", *ALWAYS))("include", ("a", *ALWAYS)).histories
