"""Lost and returned keys, on histories made by hand."""

from chaos.checkers.excuses import Reason
from chaos.history import Instant, Operation, Outcome
from chaos.workloads.unique_keys import check_deleted, check_kept


def done(kind: str, at: Instant, output: object = None, *, is_final: bool = False) -> Operation:
    return Operation("c1", kind, "k", "v" if kind == "put" else None, output, at, at + 1, Outcome.OK, None, is_final)


def find_returned(history, is_fresh, is_led):
    return iter(check_deleted(history, is_fresh, is_led).findings)


PUT, DELETE = done("put", 1, False), done("delete", 3)


def test_a_deleted_key_that_reappears_is_found() -> None:
    early, late = done("get", 2, "v"), done("get", 5, "v")
    assert not list(find_returned([PUT, DELETE, early], is_fresh=True, is_led=False))
    assert "deleted value returned" in next(find_returned([PUT, DELETE, late], is_fresh=True, is_led=False))
    assert not list(find_returned([PUT, DELETE, late], is_fresh=False, is_led=False)), "only the last reads are fresh"
    last = done("get", 5, "v", is_final=True)
    assert list(find_returned([PUT, DELETE, last], is_fresh=False, is_led=False))


def test_a_repeated_put_may_reappear_without_a_leader() -> None:
    twice, late = done("put", 1, True), done("get", 5, "v")
    assert not list(find_returned([twice, DELETE, late], is_fresh=True, is_led=False))
    assert list(find_returned([twice, DELETE, late], is_fresh=True, is_led=True))
    (excused,) = check_deleted([twice, DELETE, late, late], is_fresh=True, is_led=False).excused
    assert excused.reason is Reason.RETRIED_WRITE


def test_a_key_that_was_not_deleted_exists_in_the_end() -> None:
    nothing = done("get", 9, None, is_final=True)
    assert check_kept([PUT, nothing]).findings == (f"lost: {PUT}",)
    assert check_kept([PUT, DELETE, nothing]).is_unchecked
