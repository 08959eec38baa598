"""What nodes report about the sizes of their replicas, and how that adds up to the size of a keyspace (pure)."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from statistics import median_high
from typing import Final

import msgspec

from kvstore.core.ids import KeyspaceId, PartitionId

REQUESTED_KEYSPACES_MAX: Final = 1_000


class ReplicaSizes(msgspec.Struct, frozen=True):
    """The replicas of one keyspace on one node."""

    partitions: dict[PartitionId, int | None]
    """The bytes of each; None if it is not measured yet."""
    age_ms: int
    """The time since these figures were right; 0 if they still are."""
    is_pending: bool
    """Whether newer figures are being measured."""


class SizeReport(msgspec.Struct, frozen=True):
    """A node's answer to a request for sizes. Any other answer reads as an empty one."""

    sizes: dict[KeyspaceId, ReplicaSizes] = {}


@dataclass(frozen=True, slots=True)
class KeyspaceBytes:
    """The size of one copy of a keyspace's current keys and values, as they are stored."""

    bytes: int | None
    """None if it is unknown: some partition is not measured yet, or none of its replicas has reported it."""
    age_ms: int | None
    """How old the figure is, if the keyspace has changed since; otherwise 0. None if `bytes` is."""
    is_being_measured: bool
    """Whether a newer figure will follow."""


def combine_sizes(answers: Iterable[bytes], partition_counts: Mapping[int, int]) -> dict[int, KeyspaceBytes]:
    """Return the size of each keyspace, by its id, from the answers of the nodes."""
    reported: defaultdict[int, list[ReplicaSizes]] = defaultdict(list)
    for answer in answers:
        for keyspace, sizes in msgspec.json.decode(answer, type=SizeReport).sizes.items():
            reported[keyspace].append(sizes)
    return {keyspace: _add_up(reported[keyspace], count) for keyspace, count in partition_counts.items()}


def _add_up(of_nodes: list[ReplicaSizes], partition_count: int) -> KeyspaceBytes:
    of_replicas: defaultdict[PartitionId, list[int | None]] = defaultdict(list)
    for sizes in of_nodes:
        for partition, size_bytes in sizes.partitions.items():
            of_replicas[partition].append(size_bytes)
    if len(of_replicas) < partition_count:
        return KeyspaceBytes(None, None, is_being_measured=False)

    total = 0
    for figures in of_replicas.values():
        measured = [each for each in figures if each is not None]
        # A replica that has missed many writes is measured first. So it takes a majority, whose median counts.
        if 2 * len(measured) <= len(figures):
            return KeyspaceBytes(None, None, is_being_measured=True)
        total += median_high(measured)

    counted = [sizes for sizes in of_nodes if any(each is not None for each in sizes.partitions.values())]
    return KeyspaceBytes(total, max(each.age_ms for each in counted), any(each.is_pending for each in counted))
