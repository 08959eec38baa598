"""Leaderless partitions while the ring changes under them, and with a clock that is wrong."""

import msgspec
import pytest

from kvstore.clocks.causality import EMPTY_VERSIONS, Sibling, Versions
from kvstore.clocks.encoding import encode
from kvstore.clocks.held_jump import WRITE_WAIT_MS
from kvstore.core.ids import Instant, Millis, NodeId, PartitionId
from kvstore.node.step.effects import Event, FrameArrived
from kvstore.node.step.requests import (
    AdminResult,
    ComparedPeer,
    CreateKeyspaceRequest,
    DropKeyspaceRequest,
    Failure,
    RepairRequest,
    Written,
)
from kvstore.partitioning.keyspaces import Settings
from kvstore.replication.leaderless.messages import (
    CompareTrees,
    FetchHashes,
    HashesFetched,
    LeavesListed,
    ListLeaves,
    Message,
    Pull,
    Pulled,
    Repair,
    Repaired,
    Store,
    TreesCompared,
)
from tests.support.node.carts import N1, N2, N3, Carts

OLD = encode(Versions({5: 1}, (Sibling(5, 1, 9, b"old"),)))
FROM_BEFORE: list[Message] = [
    CompareTrees(1, 8, 5),
    TreesCompared(1, 8, hashes=[1, 2, 3, 4]),
    FetchHashes(1, 2, [0], 4),
    HashesFetched(1, [1, 2]),
    ListLeaves(1, [], b"", 100),
    LeavesListed(1, [b"k"], [7], b""),
    Pull(1, [b"k"], [7]),
    Pulled(1, [OLD]),
    Repair(1, [(b"k", OLD)]),
    Repaired(1, 1),
    Store(1, [(b"k", OLD)], NodeId("")),
]


def again(carts: Carts) -> PartitionId:
    """Drop the keyspace and make one of the same name; returns the group that its keys were in before."""
    before = carts.partition_id()
    assert isinstance(carts.answer(N1, DropKeyspaceRequest("carts")), AdminResult)
    assert isinstance(carts.answer(N1, CreateKeyspaceRequest(Settings("carts", "leaderless", 3, 1))), AdminResult)
    carts.run(500)
    return before


@pytest.mark.parametrize("message", FROM_BEFORE, ids=lambda message: type(message).__name__)
def test_messages_sent_under_another_ring_change_nothing(message: Message) -> None:
    """A tree, or records, of a keyspace that was dropped: the one that has its name now is another one."""
    carts = Carts()
    carts.write(N1, b"k", b"old")
    before = again(carts)
    assert before != carts.partition_id()
    for name in (N2, N3):
        carts.step(name, [FrameArrived(N1, carts.incarnations[N1], [(before, message)])])
    carts.run(3_000)
    assert all(carts.read(name, b"k", read_quorum=3) == EMPTY_VERSIONS for name in carts.names)
    assert not carts.failures
    carts.write(N2, b"k", b"new")
    assert carts.read(N3, b"k").values == [b"new"]


def test_a_repair_continues_while_other_keyspaces_are_created_and_dropped() -> None:
    carts = Carts(exchange_ms=3_600_000)
    for number in range(200):
        carts.write(N1, b"k%d" % number, b"v")
    request_id = carts.request(N2, RepairRequest(carts.partition_id(), N1, [N2, N3]))
    made = carts.request(N3, CreateKeyspaceRequest(Settings("other", "leaderless", 3, 4)))
    carts.run(1_000)
    reported, other = carts.answers[request_id], carts.answers[made]
    assert isinstance(reported, AdminResult) and isinstance(other, AdminResult)
    assert [one.failed for one in msgspec.json.decode(reported.json, type=list[ComparedPeer])] == ["", ""]


def test_a_repair_reports_a_keyspace_that_is_dropped_meanwhile() -> None:
    carts = Carts(exchange_ms=3_600_000)
    carts.write(N1, b"k", b"v")
    carts.run(1_000)
    carts.cut = {N3}  # whose answer is waited for
    request_id = carts.request(N1, RepairRequest(carts.partition_id(), N1, [N3]), 4_000)
    assert isinstance(carts.answer(N2, DropKeyspaceRequest("carts")), AdminResult)
    carts.run(300)
    failure = carts.answers[request_id]
    assert isinstance(failure, Failure) and "the keyspace was dropped" in failure.message
    carts.cut = set()
    carts.run(3_000)
    assert not carts.failures


class CartsWithFastClock(Carts):
    """N1's wall clock is ahead."""

    ahead_ms = 0

    def step(self, name: NodeId, events: list[Event]) -> None:
        now = self.instant()
        ahead = self.ahead_ms if name == N1 else 0
        self._execute_effects(name, self.nodes[name].step(Instant(now.monotonic, Millis(now.wall + ahead)), events))


@pytest.mark.parametrize("conflicts", ("siblings", "lww"))
def test_a_node_whose_clock_is_ahead_of_the_only_known_one_takes_no_writes(conflicts: str) -> None:
    carts = CartsWithFastClock(conflicts=conflicts)
    clocks = carts.nodes[N1].liveness.clocks
    del clocks._offsets[N3], clocks._last_heartbeats[N3]
    carts.cut, carts.ahead_ms = {N3}, 60_000
    carts.run(500)
    refused = carts.try_to_write(N1, b"k", b"v")
    assert isinstance(refused, Failure) and refused.code == "ClockTooFarAhead" and refused.definite
    assert isinstance(carts.try_to_write(N2, b"k", b"v"), Written)
    assert carts.read(N1, b"k").values == [b"v"]
    carts.cut = set()  # a majority confirms the time now
    carts.run(500)
    assert isinstance(carts.try_to_write(N1, b"k", b"v"), Written)


def test_an_isolated_node_with_a_wrong_clock_is_not_the_last_writer_for_ever() -> None:
    """While isolated it cannot detect that it is ahead. Nodes that receive its write use larger timestamps from then
    on.
    """
    carts = CartsWithFastClock(conflicts="lww", exchange_ms=500)
    carts.cut, carts.ahead_ms = {N1}, 86_400_000
    carts.run(3_000 + WRITE_WAIT_MS)  # its peers count as down, and then a write without a time still has to wait
    assert isinstance(carts.try_to_write(N1, b"k", b"tomorrow", write_quorum=1), Written)
    carts.cut = set()
    carts.run(3_000)
    assert carts.read(N2, b"k").values == [b"tomorrow"]
    carts.write(N2, b"k", b"later")
    assert all(carts.read(name, b"k", read_quorum=3).values == [b"later"] for name in carts.names)
