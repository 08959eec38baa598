"""Operation ids of writes."""

import sys
from dataclasses import dataclass
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.rpc.write_requests import OperationIdAllocator
from kvstore.core.ids import ClientId


@dataclass(eq=False)
class Waiting:
    first: int
    finished: bool = False


def test_clients_differ_and_fit_into_63_bits() -> None:
    clients = {OperationIdAllocator().client for _ in range(100)}
    assert len(clients) == 100 and max(clients) < 1 << 63


def test_numbers_begin_with_one() -> None:
    names = OperationIdAllocator(ClientId(1))
    assert names.answered_below() == 1
    assert names.allocate(1) == 1


@given(st.lists(st.one_of(st.integers(1, 5), st.none()), max_size=60), st.randoms(use_true_random=False))
def test_answered_below_is_the_smallest_open_number(steps: list[int | None], rng: object) -> None:
    names, waiting = OperationIdAllocator(ClientId(1)), []
    for step in steps:
        if step is None and waiting:
            rng.choice(waiting).finished = True
        elif step is not None:
            one, first = Waiting(0), names.last + 1
            names.allocate(step, one)
            assert (one.first, names.last) == (first, first + step - 1)
            waiting.append(one)
        waiting = [one for one in waiting if not one.finished]
        assert names.answered_below() == min((one.first for one in waiting), default=names.last + 1)


def interleaved_writes(outer_is_direct, switch_at):
    """Let one thread number a write, and the other one do so before a line of that. Return the number and
    `answered_below` of each write.
    """
    threads, lines, writes = [], count(), []
    ids = OperationIdAllocator(ClientId(1), lambda: threads[-1])

    def write(is_direct):
        threads.append(is_direct)
        writes.append((ids.allocate(1, Waiting(0)), ids.answered_below()))
        threads.pop()

    def trace(frame, event, _):
        if event == "line" and frame.f_locals.get("self") is ids and next(lines) == switch_at:
            write(not outer_is_direct)
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        write(outer_is_direct)
    finally:
        sys.settrace(previous)
    return writes


@pytest.mark.detects("direct-calls-count-as-unanswered")
@pytest.mark.parametrize("outer_is_direct", [False, True])
def test_two_threads_share_no_number_and_answer_none_of_the_other(outer_is_direct):
    switch_at = 0
    while len(writes := interleaved_writes(outer_is_direct, switch_at)) == 2:
        assert sorted(writes) == [(1, 1), (2, 1)]
        switch_at += 1
    assert switch_at > 8
