"""Faults and their counterparts become intervals."""

from chaos.fault_intervals import intervals_of
from chaos.schedules import NO_NETWORK_FAULTS, Planned
from kvstore.core.ids import GroupId, NodeId
from kvstore.sim.faults import (
    ClientWeather,
    Crash,
    Heal,
    LeaderTransfer,
    Mend,
    NetworkFaults,
    NetworkPartition,
    Pause,
    Restart,
    between,
    isolated,
)

N1, N2, N3 = (NodeId(name) for name in ("n1", "n2", "n3"))
ISOLATED = isolated(N1, [N1, N2, N3])


def test_each_fault_lasts_until_it_is_undone() -> None:
    intervals = intervals_of(
        [
            Planned(1.0, ISOLATED),
            Planned(2.0, Crash((N2,))),
            Planned(2.5, LeaderTransfer(GroupId(1))),
            Planned(3.0, Mend(ISOLATED)),
            Planned(4.0, Pause(N3)),
            Planned(5.0, Restart((N2,))),
            Planned(6.0, Heal()),
            Planned(7.0, Pause(N1)),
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
    (interval,) = intervals_of([Planned(1.0, NetworkPartition("halves", between([N1, N2], [N3, NodeId("n4")])))])
    assert interval.nodes == ()


def test_network_faults_are_named_by_their_kinds() -> None:
    bad = NetworkFaults(loss_per_mille=9, in_order=False)
    (interval,) = intervals_of([Planned(1.0, ClientWeather(bad)), Planned(2.0, ClientWeather(NO_NETWORK_FAULTS))])
    assert (interval.what, interval.ended) == ("ClientWeather loss reorder", 2.0)
