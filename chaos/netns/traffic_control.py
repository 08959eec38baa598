"""Translates network faults to rules and impairments for the router of `layout.py`.

A cut is a blackhole rule for one direction between two nodes: packets vanish without a reset or an ICMP error. The
packets of a direction with other faults are routed through `packet_queue.py`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import permutations
from typing import Final

from chaos.netns.layout import CLIENTS, NetworkLayout
from chaos.netns.packet_queue import DEVICE, Impairment
from kvstore.faults import Link, NetworkFaults
from kvstore.faults.units import SECOND
from kvstore.local.injected_faults import REAL_DELAY_US, InjectedFaults

QUEUE_TABLE: Final = 7
QUEUE_COMMANDS: Final = (
    f"link set {DEVICE} txqueuelen 10000 up",
    f"route add default dev {DEVICE} table {QUEUE_TABLE}",
)


def rule_commands(layout: NetworkLayout, before: InjectedFaults, after: InjectedFaults) -> Sequence[str]:
    """Return the lines of `ip -batch` that change the routing from `before` to `after`."""
    old = _rules(layout, before)
    new = _rules(layout, after)
    return [f"rule add {rule}" for rule in sorted(new - old)] + [f"rule del {rule}" for rule in sorted(old - new)]


def _rules(layout: NetworkLayout, conditions: InjectedFaults) -> set[str]:
    actions = dict.fromkeys(impairments(layout, conditions), f"table {QUEUE_TABLE}")
    actions |= {link: "blackhole" for partition in conditions.partitions for link in partition.links}
    return {f"{action} iif {sender} to {layout.address(receiver)}" for (sender, receiver), action in actions.items()}


def impairments(layout: NetworkLayout, conditions: InjectedFaults) -> Mapping[Link, Impairment]:
    """Return the directions whose packets are delayed, lost or throttled."""
    links = permutations((*layout.nodes, CLIENTS), 2)
    found = {link: impairment_of(_between(conditions, link)) for link in links}
    return {link: impairment for link, impairment in found.items() if impairment != Impairment()}


def _between(conditions: InjectedFaults, link: Link) -> NetworkFaults:
    if CLIENTS in link:
        (node,) = (end for end in link if end != CLIENTS)
        return conditions.nodes[node].clients
    return dict(conditions.links).get(link, conditions.weather)


def impairment_of(network: NetworkFaults) -> Impairment:
    is_delayed = network.delay_us_max > REAL_DELAY_US
    return Impairment(
        delay_s_min=network.delay_us_min / SECOND if is_delayed else 0.0,
        delay_s_max=network.delay_us_max / SECOND if is_delayed else 0.0,
        loss=network.loss_per_mille / 1_000,
        in_order=network.in_order,
        bytes_per_s=network.bytes_per_s,
    )


def remaining_faults(network: NetworkFaults) -> NetworkFaults:
    """Return the faults of whole messages, which TCP would hide; the nodes apply these themselves."""
    no_faults = NetworkFaults()
    return replace(
        network,
        delay_us_min=no_faults.delay_us_min,
        delay_us_max=no_faults.delay_us_max,
        loss_per_mille=0,
        in_order=True,
        bytes_per_s=0,
        below_tcp=False,
    )
