"""Descriptions of faults."""

from random import Random

import pytest

from chaos import schedules
from chaos.nemesis.descriptions import describe
from kvstore import faults
from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults import (
    BitRot,
    ClockDrift,
    ClockJump,
    Crash,
    Heal,
    LeaderTransfer,
    Mend,
    Partition,
    Restart,
    Resume,
    RoomyDisk,
    SlowDisk,
    between,
)
from kvstore.faults.catalog import FAULTS, ClusterState
from kvstore.faults.conditions import counterpart

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


def test_partitions_are_described_by_their_sides() -> None:
    cut = Partition("halves", between([N1], [N2, N3]))
    assert describe(cut) == "the network is cut: n1 | n2 n3"
    bridge = Partition("bridge", between([N1], [N3]))
    assert describe(bridge) == "the network is cut: n1 | n3, and one node is connected to both"
    assert describe(Partition("one-way", ((N1, N2), (N1, N3)))) == "the network is cut: one-way n1"
    assert [describe(fault) for fault in (Mend(cut), Crash((N1, N2)), Restart((N1,)))] == [
        "the network is healed", "kill -9 n1 n2", "n1 restarted"
    ]  # fmt: skip


@pytest.mark.parametrize("name", FAULTS)
def test_every_fault_of_the_catalog_is_described_with_its_node(name: str) -> None:
    fault = FAULTS[name].draw_action(ClusterState([N1, N2, N3], {ReplicaSetId(1): N2}, Random(name))).faults[0]
    result, undo = describe(fault), counterpart(fault)
    assert type(fault).__name__ not in result and len(result) < 80
    assert getattr(fault, "node", "") in result
    assert undo is None or describe(undo) != result


def test_changes_of_members_are_described_and_kept_in_schedules():
    changes = (
        faults.MoveReplicas(ReplicaSetId(3), ("n2", "n4")), faults.MoveReplicas(ReplicaSetId(3)), faults.AddNode("n4"),
        faults.Drain(N1), faults.Undrain(N1), faults.RemoveNode(N1), faults.LoseNode("n2", "n5"),
        faults.SplitKeyspace("carts", 4), faults.SplitKeyspace("carts", 4, hash_tags=True), faults.CancelSplit("carts"),
        faults.ReplaceNode("n2", "n5"),
    )  # fmt: skip
    assert len(set(map(describe, changes))) == len(changes)
    assert describe(changes[-1]) == "cluster replace n2 n5"
    schedule = schedules.Schedule(tuple(schedules.ScheduledFault(float(at), each) for at, each in enumerate(changes)))
    assert schedules.parse(schedules.to_toml(schedule)) == schedule


def test_every_fault_type_has_a_description() -> None:
    result = {
        describe(fault)
        for fault in (
            Heal(), RoomyDisk(N1), BitRot(N1, b"v"), ClockJump(N1, -500), Resume(N1),
            ClockDrift(N1, 1_040_000), LeaderTransfer(ReplicaSetId(3), "n2"), SlowDisk(N1, 0, 500_000),
        )
    }  # fmt: skip
    assert result == {
        "all healed", "the disk of n1 has free space again", "a bit flips on the disk of n1", "kill -CONT n1",
        "the clock of n1 jumps by -0.5 s", "the clock of n1 runs at 104 %",
        "the leader of group 3 transfers its leadership to n2",
        "each fsync of n1 takes up to 500 ms",
    }  # fmt: skip
