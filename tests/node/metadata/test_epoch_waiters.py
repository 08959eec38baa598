"""Whoever asks a node to say when it knows a ring is told then, and not before."""

from kvstore.core.ids import NodeId
from kvstore.node.requests import AdminResult, CreateKeyspaceRequest, Failure, RingRequest
from kvstore.placement.keyspaces import Settings
from tests.node.three_nodes import Trio

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def epoch(trio: Trio, name: NodeId) -> int:
    ring = trio.nodes[name].ring
    return ring.epoch if ring is not None else 0


def test_what_a_node_knows_already_is_told_at_once() -> None:
    trio = Trio()
    trio.run(3_000)
    handles = [trio.ask(asked, RingRequest(N2, epoch(trio, N2))) for asked in (N1, N2)]
    trio.settle()
    assert [trio.answers[handle] for handle in handles] == [AdminResult(), AdminResult()]


def test_a_node_tells_when_it_has_heard_of_a_new_keyspace() -> None:
    trio = Trio()
    trio.run(3_000)
    assert isinstance(trio.answer(N1, CreateKeyspaceRequest(Settings("carts"))), AdminResult)
    wanted = max(epoch(trio, name) for name in trio.names)
    handles = {name: trio.ask(N1, RingRequest(name, wanted)) for name in trio.names}
    for _ in range(50):
        trio.run(10)
        for name, handle in handles.items():
            assert (handle in trio.answers) is (epoch(trio, name) >= wanted)
    assert all(trio.answers[handle] == AdminResult() for handle in handles.values())


def test_a_ring_that_never_comes_is_waited_for_until_the_deadline() -> None:
    trio = Trio()
    trio.run(3_000)
    handle = trio.ask(N1, RingRequest(N2, 1_000), deadline_ms=500)
    trio.run(400)
    assert handle not in trio.answers
    trio.run(300)
    assert isinstance(trio.answers[handle], Failure)
    assert isinstance(trio.answer(N1, CreateKeyspaceRequest(Settings("carts"))), AdminResult), "and nobody minds"


def test_of_a_node_that_is_down_nothing_is_awaited() -> None:
    trio = Trio()
    trio.run(3_000)
    trio.crash(N3)
    trio.run(3_000)
    assert isinstance(trio.answers[trio.ask(N1, RingRequest(N3, 1))], Failure)
