"""Faults and their counterparts become intervals."""

from chaos.fault_intervals import intervals_of
from chaos.schedules import ScheduledFault
from kvstore.core.ids import NodeId, ReplicaSetId
from kvstore.faults import (
    ClientWeather,
    Crash,
    Heal,
    LeaderTransfer,
    Mend,
    NetworkFaults,
    Partition,
    Pause,
    Restart,
    between,
    isolated,
)
from kvstore.faults.conditions import NO_NETWORK_FAULTS

N1, N2, N3 = (NodeId(name) for name in ("n1", "n2", "n3"))
ISOLATED = isolated(N1, [N1, N2, N3])


def test_each_fault_lasts_until_it_is_undone() -> None:
    intervals = intervals_of(
        [
            ScheduledFault(1.0, ISOLATED),
            ScheduledFault(2.0, Crash((N2,))),
            ScheduledFault(2.5, LeaderTransfer(ReplicaSetId(1))),
            ScheduledFault(3.0, Mend(ISOLATED)),
            ScheduledFault(4.0, Pause(N3)),
            ScheduledFault(5.0, Restart((N2,))),
            ScheduledFault(6.0, Heal()),
            ScheduledFault(7.0, Pause(N1)),
        ]
    )
    assert [(interval.what, interval.nodes, interval.began, interval.ended) for interval in intervals] == [
        ("Partition isolated", ("n1",), 1.0, 3.0),
        ("Crash", ("n2",), 2.0, 5.0),
        ("LeaderTransfer", (), 2.5, 2.5),
        ("Pause", ("n3",), 4.0, 6.0),
        ("Pause", ("n1",), 7.0, None),
    ]


def test_a_symmetric_partition_names_no_node() -> None:
    (interval,) = intervals_of([ScheduledFault(1.0, Partition("halves", between([N1, N2], [N3, NodeId("n4")])))])
    assert interval.nodes == ()


def test_network_faults_are_named_by_their_kinds() -> None:
    bad = NetworkFaults(loss_per_mille=9, in_order=False)
    (interval,) = intervals_of(
        [ScheduledFault(1.0, ClientWeather(bad)), ScheduledFault(2.0, ClientWeather(NO_NETWORK_FAULTS))]
    )
    assert (interval.what, interval.ended) == ("ClientNetwork loss reorder", 2.0)
