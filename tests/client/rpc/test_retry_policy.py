"""The retry policy: which errors are retried, and when."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.rpc.retry_policy import (
    ATTEMPT_S_MIN,
    DELAY_S_FIRST,
    DELAY_S_MAX,
    Fail,
    Retry,
    as_unknown_outcome,
    expired_error,
    for_caller,
    interrupted_error,
    more_informative,
    retry_decision,
)
from kvstore.core.errors import (
    BY_CODE,
    Corruption,
    DeadlineExceeded,
    InvalidRequest,
    KeyTooLarge,
    KvError,
    NoLeader,
    NotConnected,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    QuorumUnreachable,
    StorageFull,
    TransactionConflict,
    Unavailable,
)

KINDS = [BY_CODE[code] for code in sorted(BY_CODE)]
FINAL = (DeadlineExceeded, TransactionConflict)
"""Errors that are final because time is up, or because what was read has changed."""


def verdict(
    error: KvError,
    tries: int = 1,
    maybe_applied: bool = False,
    left_s: float = 5.0,
    requested: str = "n1",
    seed: int = 0,
) -> Retry | Fail:
    return retry_decision(
        error, attempts=tries, maybe_applied=maybe_applied, left_s=left_s, node=requested, rng=Random(seed)
    )


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind.retryable and kind not in FINAL])
def test_retryable_errors_are_retried(kind: type[KvError]) -> None:
    assert isinstance(verdict(kind()), Retry)


@pytest.mark.parametrize("kind", [*FINAL, *(kind for kind in KINDS if not kind.retryable)])
def test_other_errors_are_raised_at_once(kind: type[KvError]) -> None:
    error = kind("words")
    assert verdict(error) == Fail(error)


@given(st.integers(1, 1000), st.floats(0.02, 100), st.integers(0, 2**32), st.sampled_from([NoLeader, QuorumNotMet]))
def test_waiting_is_bounded_and_leaves_time_for_a_last_try(
    tries: int, left_s: float, seed: int, kind: type[KvError]
) -> None:
    again = verdict(kind(), tries=tries, left_s=left_s, seed=seed)
    assert isinstance(again, Retry)
    assert 0 <= again.wait_s <= min(DELAY_S_MAX, DELAY_S_FIRST * 2 ** (tries - 1), left_s / 2)


def test_waiting_grows() -> None:
    mean = [
        sum(again.wait_s for seed in range(300) if isinstance(again := verdict(NoLeader(), tries, seed=seed), Retry))
        / 300
        for tries in (1, 4, 7, 30)
    ]
    assert mean == sorted(mean) and mean[-1] == pytest.approx(DELAY_S_MAX / 2, rel=0.2)


def test_nothing_is_retried_without_time_left() -> None:
    error = NoLeader()
    assert verdict(error, left_s=DELAY_S_FIRST / 2) == Fail(error)


def test_a_definite_failure_is_not_retried_if_no_answer_can_arrive_in_time() -> None:
    error = QuorumUnreachable(needed=2, got=1, replicas="n1")
    assert isinstance(verdict(error, left_s=ATTEMPT_S_MIN), Retry)
    assert verdict(error, left_s=ATTEMPT_S_MIN * 0.99) == Fail(error)


def test_the_error_that_names_missing_replicas_is_preferred_to_a_connection_error() -> None:
    missing, refused = QuorumUnreachable(needed=2, got=1, replicas="n1"), NotConnected("connection refused")
    assert more_informative(missing, refused) is missing
    assert more_informative(refused, missing) is missing
    assert more_informative(None, refused) is refused
    changed = NoLeader()
    assert more_informative(missing, changed) is changed and more_informative(changed, refused) is changed


def test_overloaded_waits_for_the_time_that_the_node_names() -> None:
    for seed in range(50):
        again = verdict(Overloaded(retry_after_ms=200), seed=seed)
        assert isinstance(again, Retry) and 0.2 <= again.wait_s <= 0.25


def test_overloaded_beyond_the_deadline_is_raised_at_once() -> None:
    error = Overloaded(retry_after_ms=200)
    assert verdict(error, left_s=0.1) == Fail(error)


def test_a_redirection_is_followed_at_once_but_not_for_ever() -> None:
    moved = NotLeader(leader="n2")
    assert [verdict(moved, tries=tries) for tries in (1, 2, 3)] == [Retry(0.0)] * 3
    looping = verdict(moved, tries=4)
    assert isinstance(looping, Retry) and looping.wait_s > 0


def test_a_redirection_to_the_same_node_or_to_none_waits() -> None:
    for leader in ("n1", "", None):
        again = verdict(NotLeader(leader=leader), requested="n1")
        assert isinstance(again, Retry) and again.wait_s > 0


@pytest.mark.parametrize("kind", [StorageFull, Corruption])
def test_persistent_errors_are_tried_three_times(kind: type[KvError]) -> None:
    error = kind()
    assert isinstance(verdict(error, tries=2), Retry)
    assert verdict(error, tries=3) == Fail(error)


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind.definite])
def test_a_definite_error_does_not_cover_an_earlier_lost_attempt(kind: type[KvError]) -> None:
    error = kind("words", key=b"k", operation="1-1")
    reported = as_unknown_outcome(error, maybe_applied=True)
    assert isinstance(reported, OutcomeUnknown) and reported.__cause__ is error
    assert reported.facts == error.facts
    assert as_unknown_outcome(error, maybe_applied=False) is error


def test_giving_up_reports_whether_the_write_may_have_been_applied() -> None:
    ended = verdict(KeyTooLarge(size=1, limit=1), maybe_applied=True)
    assert isinstance(ended, Fail) and ended.error.maybe_applied


def test_a_lost_answer_gives_an_unknown_outcome_only_for_writes() -> None:
    assert interrupted_error(True, "words", "n1").maybe_applied and interrupted_error(True, "words", "n1").retryable
    assert (
        not interrupted_error(False, "words", "n1").maybe_applied and interrupted_error(False, "words", "n1").retryable
    )


def test_the_error_at_the_deadline() -> None:
    refused = NoLeader("no leader")
    assert isinstance(expired_error(sent=True, maybe_applied=False, is_connected=True, last=None), DeadlineExceeded)
    assert isinstance(expired_error(sent=True, maybe_applied=False, is_connected=True, last=refused), DeadlineExceeded)
    assert isinstance(expired_error(sent=False, maybe_applied=True, is_connected=True, last=refused), DeadlineExceeded)
    assert expired_error(sent=False, maybe_applied=False, is_connected=True, last=refused) is refused
    assert isinstance(expired_error(sent=False, maybe_applied=False, is_connected=False, last=None), NotConnected)
    assert isinstance(expired_error(sent=False, maybe_applied=False, is_connected=True, last=None), DeadlineExceeded)
    assert isinstance(
        expired_error(sent=False, maybe_applied=False, is_connected=True, last=InvalidRequest("odd")), InvalidRequest
    )


def test_a_redirection_that_ends_a_call_is_reported_as_unavailable():
    error = for_caller(NotLeader("n2 is the leader", leader="n2"))
    assert isinstance(error, Unavailable) and error.definite and "n2" in str(error)
