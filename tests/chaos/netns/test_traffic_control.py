"""The commands of `ip` and `tc` for each fault."""

import pytest

from chaos.netns.layout import CLIENTS, NetworkLayout
from chaos.netns.traffic_control import cut_links, netem_options, queue_commands, remaining_faults, rule_commands
from kvstore.core.ids import NodeId
from kvstore.faults import ClientWeather, Mend, NetworkFaults, Partition, Weather, isolated
from kvstore.local.injected_faults import InjectedFaults

N1, N2, N3 = NODES = [NodeId(f"n{number}") for number in (1, 2, 3)]
LAYOUT = NetworkLayout("198.18.7", tuple(NODES))
SLOW = NetworkFaults(delay_us_min=20_000, delay_us_max=100_000)


def test_a_cut_makes_black_holes_one_way_at_a_time() -> None:
    conditions = InjectedFaults.none(NODES)
    whole = cut_links(conditions)
    deaf, alone = Partition("one-way", ((N2, N1),)), isolated(N1, [N1, N2])
    conditions.change(deaf)
    one_way = cut_links(conditions)
    assert rule_commands(LAYOUT, whole, one_way) == ["rule add blackhole iif n2 to 198.18.7.1"]
    conditions.change(alone)
    both_ways = cut_links(conditions)
    assert rule_commands(LAYOUT, one_way, both_ways) == ["rule add blackhole iif n1 to 198.18.7.2"]
    conditions.change(Mend(alone))
    assert cut_links(conditions) == one_way, "the other cut is still there"
    assert rule_commands(LAYOUT, both_ways, whole) == [
        "rule del blackhole iif n1 to 198.18.7.2",
        "rule del blackhole iif n2 to 198.18.7.1",
    ]


def test_network_faults_are_applied_at_the_receiver_for_each_sender() -> None:
    conditions = InjectedFaults.none(NODES)
    assert queue_commands(LAYOUT, conditions) == {}
    conditions.change(Weather(SLOW, ((N1, N3),)))
    assert queue_commands(LAYOUT, conditions) == {
        N3: [
            "qdisc add dev n3 root handle 1: prio bands 2 priomap 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0",
            "qdisc add dev n3 parent 1:2 netem delay 60000us 40000us rate 10gbit",
            "filter add dev n3 parent 1: protocol ip u32 match ip src 198.18.7.1 flowid 1:2",
        ]
    }
    conditions.change(ClientWeather(SLOW, (N2,)))
    assert queue_commands(LAYOUT, conditions).keys() == {N2, N3, CLIENTS}


@pytest.mark.parametrize(
    "network, words",
    [
        (NetworkFaults(), ""),
        (NetworkFaults(loss_per_mille=25), "loss 2.5% rate 10gbit"),
        (NetworkFaults(delay_us_min=0, delay_us_max=30_000, in_order=False), "delay 15000us 15000us"),
        (NetworkFaults(bytes_per_s=125_000), "rate 1000000bit"),
        (NetworkFaults(repeat_per_mille=200, corrupt_per_mille=50, reset_per_mille=20), ""),
    ],
)
def test_netem(network: NetworkFaults, words: str) -> None:
    assert netem_options(network) == words
    assert netem_options(remaining_faults(network)) == "", "what is done below TCP is not done again above"
    assert (remaining_faults(network) == NetworkFaults()) == (words != "" or network == NetworkFaults())
