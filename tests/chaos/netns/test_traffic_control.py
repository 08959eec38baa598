"""The rules of `ip` for each fault, and what happens to packets."""

from copy import deepcopy
from random import Random
from socket import inet_aton

import pytest

from chaos.netns.layout import CLIENTS, NetworkLayout
from chaos.netns.packet_queue import Impairment, PacketQueue
from chaos.netns.traffic_control import impairment_of, impairments, remaining_faults, rule_commands
from kvstore.core.ids import NodeId
from kvstore.faults import ClientWeather, Mend, NetworkFaults, Partition, Weather, isolated
from kvstore.local.injected_faults import InjectedFaults

N1, N2, N3 = NODES = [NodeId(f"n{number}") for number in (1, 2, 3)]
LAYOUT = NetworkLayout("198.18.7", tuple(NODES))
SLOW = NetworkFaults(delay_us_min=20_000, delay_us_max=100_000)


def test_a_cut_makes_black_holes_one_way_at_a_time() -> None:
    conditions = InjectedFaults.none(NODES)
    whole = deepcopy(conditions)
    deaf, alone = Partition("one-way", ((N2, N1),)), isolated(N1, [N1, N2])
    conditions.change(deaf)
    one_way = deepcopy(conditions)
    assert rule_commands(LAYOUT, whole, one_way) == ["rule add blackhole iif n2 to 198.18.7.1"]
    conditions.change(alone)
    both_ways = deepcopy(conditions)
    assert rule_commands(LAYOUT, one_way, both_ways) == ["rule add blackhole iif n1 to 198.18.7.2"]
    conditions.change(Mend(alone))
    assert not rule_commands(LAYOUT, conditions, one_way), "the other cut is still there"
    assert rule_commands(LAYOUT, both_ways, whole) == [
        "rule del blackhole iif n1 to 198.18.7.2",
        "rule del blackhole iif n2 to 198.18.7.1",
    ]


def test_only_impaired_directions_pass_the_queue_and_a_cut_overrides_that():
    healthy, slow = InjectedFaults.none(NODES), InjectedFaults.none(NODES)
    slow.change(Weather(SLOW, ((N1, N3),)))
    assert rule_commands(LAYOUT, healthy, slow) == ["rule add table 7 iif n1 to 198.18.7.3"]

    cut = deepcopy(slow)
    cut.change(Partition("one-way", ((N1, N3),)))
    assert rule_commands(LAYOUT, slow, cut) == [
        "rule add blackhole iif n1 to 198.18.7.3",
        "rule del table 7 iif n1 to 198.18.7.3",
    ]

    slow.change(ClientWeather(SLOW, (N2,)))
    assert impairments(LAYOUT, slow).keys() == {(N1, N3), (N2, CLIENTS), (CLIENTS, N2)}


@pytest.mark.parametrize(
    ("network", "by_s", "arrived", "in_order"),
    [
        (SLOW, 0.019, 0, True),
        (SLOW, 0.1, 1_000, True),
        (NetworkFaults(loss_per_mille=200), 0, 800, True),
        (NetworkFaults(delay_us_max=30_000, in_order=False), 0.03, 1_000, False),
        (NetworkFaults(bytes_per_s=1_000_000), 0.05, 50, True),
        (NetworkFaults(bytes_per_s=1_000_000), 9, 100, True),
    ],
)
def test_a_burst_of_packets_meets_the_faults_of_its_link(network, by_s, arrived, in_order):
    ends = LAYOUT.address(N1), LAYOUT.address(N2)
    queue = PacketQueue(Random(1))
    queue.set_links({ends: impairment_of(network)})
    for number in range(1_000):
        queue.put(0.0, bytes(12) + b"".join(map(inet_aton, ends)) + number.to_bytes(980))

    packets = list(queue.pop_due(by_s))
    assert len(packets) == pytest.approx(arrived, rel=0.05)
    assert (packets == sorted(packets)) == in_order
    assert remaining_faults(network) == NetworkFaults(), "what is done below TCP is not done again above"


def test_faults_that_tcp_would_hide_are_left_to_the_nodes():
    network = NetworkFaults(repeat_per_mille=200, corrupt_per_mille=50, reset_per_mille=20)
    assert (impairment_of(network), remaining_faults(network)) == (Impairment(), network)
