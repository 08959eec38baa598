"""Describes the network faults of a local cluster in words, for `kvstore local status` and the page."""

from collections.abc import Iterator, Sequence
from itertools import permutations
from math import ceil

from kvstore.core.ids import NodeId
from kvstore.faults import Link, NetworkFaults
from kvstore.faults.units import MILLI
from kvstore.local.injected_faults import REAL_DELAY_US, InjectedFaults


def network_faults(faults: InjectedFaults, nodes: Sequence[NodeId]) -> list[str]:
    """Return a line for each fault in force between these nodes, such as `loss 10% on the links of n3`."""
    links_by_fault: dict[str, set[Link]] = {}
    for link in permutations(nodes, 2):
        for name in condition_names(faults.conditions_of(link)):
            links_by_fault.setdefault(name, set()).add(link)
    lines = [f"{name} on {_links_in_words(links, nodes)}" for name, links in links_by_fault.items()]
    for node in nodes:
        lines += [f"{name} between clients and {node}" for name in condition_names(faults.nodes[node].clients)]
    if cut := cut_links(faults, nodes):
        lines.insert(0, _partition_in_words(cut, nodes))
    return lines


def cut_off_nodes(faults: InjectedFaults, nodes: Sequence[NodeId]) -> set[NodeId]:
    """Return the nodes that a network partition separates from the majority."""
    cut = cut_links(faults, nodes)
    return {node for node in nodes if 2 * len(_side_of(node, cut, nodes)) <= len(nodes)}


def cut_links(faults: InjectedFaults, nodes: Sequence[NodeId]) -> set[Link]:
    return {link for partition in faults.partitions for link in partition.links if set(link) <= set(nodes)}


def _side_of(node: NodeId, cut: set[Link], nodes: Sequence[NodeId]) -> tuple[NodeId, ...]:
    """Return the node and the nodes with which it exchanges messages in both directions."""
    return tuple(peer for peer in nodes if (node, peer) not in cut and (peer, node) not in cut)


def _partition_in_words(cut: set[Link], nodes: Sequence[NodeId]) -> str:
    sides = dict.fromkeys(_side_of(node, cut, nodes) for node in nodes)
    sides_overlap = sum(map(len, sides)) > len(nodes)
    is_one_way = any((receiver, sender) not in cut for sender, receiver in cut)
    if sides_overlap or is_one_way:
        return f"cut {_links_in_words(cut, nodes)}"
    return "partition " + " | ".join(" ".join(side) for side in sides)


def _links_in_words(links: set[Link], nodes: Sequence[NodeId]) -> str:
    all_links = list(permutations(nodes, 2))
    if len(links) == len(all_links):
        return "all links"

    # A node all of whose links are affected is named once. Two directions of another link are named together.
    affected = [node for node in nodes if all(link in links for link in all_links if node in link)]
    parts = [f"the links of {' '.join(affected)}"] if affected else []
    for sender, receiver in sorted(links):
        if sender in affected or receiver in affected:
            continue
        if (receiver, sender) not in links:
            parts.append(f"{sender} → {receiver}")
        elif sender < receiver:
            parts.append(f"{sender} ↔ {receiver}")
    return ", ".join(parts)


def condition_names(conditions: NetworkFaults) -> Iterator[str]:
    shares = {
        "loss": conditions.loss_per_mille,
        "duplicate": conditions.repeat_per_mille,
        "corrupt": conditions.corrupt_per_mille,
        "slow": conditions.slow_per_mille,
        "reset": conditions.reset_per_mille,
    }
    yield from (f"{name} {per_mille / 10:g}%" for name, per_mille in shares.items() if per_mille)
    if conditions.delay_us_min >= REAL_DELAY_US:
        yield f"delay {conditions.delay_us_min / MILLI:g} ms"
    jitter_us = conditions.delay_us_max - conditions.delay_us_min
    if not conditions.in_order:
        yield f"reorder within {ceil(jitter_us / MILLI)} ms"
    elif jitter_us > REAL_DELAY_US:
        yield f"jitter {jitter_us / MILLI:g} ms"
    if conditions.bytes_per_s:
        yield f"bandwidth {conditions.bytes_per_s / 1000:g} kB/s"
