"""The checker of locks, and the resource that a lock protects."""

from chaos.checkers.locks import FENCES, LATE_WRITES, ONE_HOLDER, Grant, LockChecker, Resource
from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.ids import Millis


def grant(holder: str, begins: int, ends: int) -> Grant:
    return Grant(holder, timestamp_at(Millis(begins)), Millis(ends))


def test_a_resource_refuses_a_smaller_fence_than_it_has_seen() -> None:
    resource = Resource()
    assert [resource.write(number) for number in (5, 5, 7, 5, 7)] == [True, True, True, False, True]


def test_fences_grow_in_the_order_of_grants() -> None:
    checker = LockChecker()
    checker.granted(grant("a", 200, 300), latest=0)
    checker.granted(grant("b", 100, 200), latest=0)  # requested at the same time, and answered later
    assert checker.latest == timestamp_at(Millis(200)) and not checker.findings[FENCES]
    checker.granted(grant("c", 150, 160), checker.latest)
    assert len(checker.findings[FENCES]) == 1


def test_a_lock_has_one_holder_until_it_expires_or_is_released() -> None:
    checker, first = LockChecker(), grant("a", 100, 200)
    checker.granted(first, 0)
    checker.renewed(first, Millis(300))
    first.release_requested = True
    second = grant("b", 250, 350)
    checker.granted(second, checker.latest)
    checker.granted(grant("c", 350, 450), checker.latest)
    assert not checker.findings[ONE_HOLDER]
    checker.renewed(second, Millis(360))
    checker.granted(grant("d", 449, 549), checker.latest)
    assert checker.findings[ONE_HOLDER] == [
        "c gets the lock 10 ms before b loses it",
        "d gets the lock 1 ms before c loses it",
    ]


def test_late_writes_are_found() -> None:
    checker = LockChecker()
    for fence in (5, 5, 7, 5):
        checker.wrote("a", fence)
    assert len(checker.findings[LATE_WRITES]) == 1
