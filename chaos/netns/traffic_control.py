"""Translates network faults to `ip rule` and `tc` commands for the router of `layout.py`.

A cut is a blackhole rule for one direction between two nodes: packets vanish without a reset or an ICMP error. Delay
and loss use netem, with a queue for each direction: at the receiver's interface, selected by the sender's address.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from chaos.netns.layout import CLIENTS, NetworkLayout
from kvstore.core.ids import NodeId
from kvstore.faults import Link, NetworkFaults
from kvstore.local.injected_faults import REAL_DELAY_US, InjectedFaults

DEFAULT_BAND: Final = 1
"""The queue at an interface for all senders without network faults."""


def cut_links(conditions: InjectedFaults) -> frozenset[Link]:
    """Return the directions in which no packet passes."""
    return frozenset(link for partition in conditions.partitions for link in partition.links)


def rule_commands(layout: NetworkLayout, before: frozenset[Link], after: frozenset[Link]) -> Sequence[str]:
    """Return the lines of `ip -batch` that change the cuts from `before` to `after`."""
    changes = [("add", link) for link in sorted(after - before)] + [("del", link) for link in sorted(before - after)]
    return [f"rule {do} blackhole iif {sender} to {layout.address(receiver)}" for do, (sender, receiver) in changes]


def queue_commands(layout: NetworkLayout, conditions: InjectedFaults) -> Mapping[NodeId, Sequence[str]]:
    """Return the lines of `tc -batch` for each interface that receives over an impaired link."""
    ends = (*layout.nodes, CLIENTS)
    found: dict[NodeId, Sequence[str]] = {}
    for receiver in ends:
        options = {
            sender: netem_options(_between(conditions, (sender, receiver))) for sender in ends if sender != receiver
        }
        bad = [(layout.address(sender), setting) for sender, setting in options.items() if setting]
        if bad:
            found[receiver] = _queues_at(receiver, bad)
    return found


def _between(conditions: InjectedFaults, link: Link) -> NetworkFaults:
    if CLIENTS in link:
        (node,) = (end for end in link if end != CLIENTS)
        return conditions.nodes[node].clients
    return dict(conditions.links).get(link, conditions.weather)


def _queues_at(interface: NodeId, bad: Sequence[tuple[str, str]]) -> Sequence[str]:
    bands = len(bad) + DEFAULT_BAND
    lines = [f"qdisc add dev {interface} root handle 1: prio bands {max(2, bands)} priomap {' '.join('0' * 16)}"]
    for band, (address, setting) in enumerate(bad, DEFAULT_BAND + 1):
        lines += [
            f"qdisc add dev {interface} parent 1:{band} netem {setting}",
            f"filter add dev {interface} parent 1: protocol ip u32 match ip src {address} flowid 1:{band}",
        ]
    return lines


def netem_options(network: NetworkFaults) -> str:
    """Return the options of netem; empty without faults."""
    options = []
    if network.delay_us_max > REAL_DELAY_US:
        low = network.delay_us_min
        high = network.delay_us_max
        options += [f"delay {(low + high) // 2}us {(high - low) // 2}us"]
    if network.loss_per_mille:
        options += [f"loss {network.loss_per_mille / 10:g}%"]
    if network.bytes_per_s:
        options += [f"rate {8 * network.bytes_per_s}bit"]
    elif options and network.in_order:
        options += ["rate 10gbit"]  # with a rate limit packets stay in order, otherwise they overtake each other
    return " ".join(options)


def remaining_faults(network: NetworkFaults) -> NetworkFaults:
    """Return the faults that netem cannot simulate, or that TCP would hide; the nodes apply these themselves."""
    no_faults = NetworkFaults()
    return replace(
        network,
        delay_us_min=no_faults.delay_us_min,
        delay_us_max=no_faults.delay_us_max,
        loss_per_mille=0,
        in_order=True,
        bytes_per_s=0,
    )
