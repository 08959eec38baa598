"""Offline leaders: admission under a name, and the detection of the second of two copies."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import ClonedLeader, ForgottenLeader, InvalidRequest, KvError
from kvstore.core.ids import Millis, NodeId
from kvstore.partitioning.nodes import OFFLINE_LEADERS_MAX, NodeInfo, OfflineLeader, with_session

NODES = (NodeInfo(NodeId("n1")),)


def leader(session: int, name: str = "laptop", seen_ms: int = 0) -> OfflineLeader:
    return OfflineLeader(NodeId(name), session, b"ada:", Millis(1), Millis(seen_ms))


def test_a_new_leader_is_admitted_again_and_after_a_restart() -> None:
    first = with_session((), leader(7), (), NODES)
    assert first == (leader(7),)
    assert with_session(first, leader(7, seen_ms=5), (), NODES) is first, (
        "the other node has committed the session already"
    )
    assert with_session(first, leader(8, seen_ms=9), (6, 7), NODES) == (leader(8, seen_ms=9),)


def test_leaders_that_are_not_admitted() -> None:
    there = (leader(7),)
    many = tuple(leader(1, f"l{i}") for i in range(OFFLINE_LEADERS_MAX))
    cases: list[tuple[tuple[OfflineLeader, ...], OfflineLeader, tuple[int, ...], type[KvError]]] = [
        ((), leader(8), (7,), ForgottenLeader),
        (there, leader(8), (6,), ClonedLeader),
        (there, leader(8), (), InvalidRequest),
        ((), leader(8, "n1"), (), InvalidRequest),
        ((), leader(8, "a b"), (), InvalidRequest),
        (many, leader(8), (), InvalidRequest),
    ]
    for leaders, wish, before, kind in cases:
        with pytest.raises(kind) as caught:
            with_session(leaders, wish, before, NODES)
        assert type(caught.value) is kind


@given(st.lists(st.tuples(st.integers(0, 2), st.booleans()), max_size=20))
def test_only_one_of_several_copies_stays_admitted(lives: list[tuple[int, bool]]) -> None:
    """Copies of one folder open repeatedly; the answer of the cluster may be lost. A refused copy stays refused."""
    leaders = with_session((), leader(1), (), NODES)
    before: dict[int, tuple[int, ...]] = dict.fromkeys(range(3), (1,))
    offered: dict[int, int] = {}
    going_on, out = None, set[int]()
    for number, (copy, is_heard) in enumerate(lives, 2):
        session = offered.get(copy, number)  # the last one is offered again until it was agreed to
        try:
            leaders = with_session(leaders, leader(session), before[copy], NODES)
        except ClonedLeader:
            assert copy != going_on
            out.add(copy)
            continue
        assert copy not in out and going_on in (None, copy)
        going_on = copy
        offered[copy] = session
        if is_heard:
            before[copy] = (session,)
            del offered[copy]
