"""Operation ids of writes."""

from dataclasses import dataclass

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
