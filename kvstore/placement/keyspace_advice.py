"""Finds the keyspaces that a cluster has outgrown, and says what changes them (pure).

A keyspace keeps the partitions and replicas with which it was created. The status and the plan show this advice; it
does not make a cluster unhealthy.
"""

from typing import Final

from kvstore.core.limits import PARTITIONS_DEFAULT, REPLICAS_DEFAULT
from kvstore.core.rights import BACKUP_SCHEDULE
from kvstore.core.text_format import format_count, format_names
from kvstore.core.watch_groups import WATCH_GROUPS
from kvstore.placement.cluster_plan import Advice
from kvstore.placement.keyspaces import REDIS_CHANNELS, Keyspace
from kvstore.placement.ring import Ring

NAMES_MAX: Final = 5
INTERNAL: Final = (BACKUP_SCHEDULE, REDIS_CHANNELS, WATCH_GROUPS)
"""These keyspaces have one partition on purpose."""


def keyspace_advice(ring: Ring) -> tuple[Advice, ...]:
    """Return at most one piece of advice of each kind. Its command is for the first keyspace that it names."""
    nodes = sum(node.may_hold_replicas for node in ring.nodes.values())
    if nodes < REPLICAS_DEFAULT:  # a second replica alone would tolerate no failure either
        return ()
    advice = []
    if fragile := [each for each in ring.keyspaces if each.settings.replicas < REPLICAS_DEFAULT]:
        advice.append(_more_replicas(fragile, nodes))
    if narrow := [each for each in ring.keyspaces if _needs_partitions(each, nodes)]:
        advice.append(_more_partitions(narrow, nodes))
    return tuple(advice)


def _needs_partitions(keyspace: Keyspace, nodes: int) -> bool:
    replicas = max(REPLICAS_DEFAULT, keyspace.settings.replicas)
    return len(keyspace.partitions) * replicas < nodes and keyspace.name not in INTERNAL


def _more_replicas(keyspaces: list[Keyspace], nodes: int) -> Advice:
    first, *others = keyspaces
    replicas = format_count(first.settings.replicas, "replica")
    return Advice(
        f"keyspace {first.name} has only {replicas}, although the cluster has {nodes} nodes{_likewise(others)}",
        "Raise their number:",
        f"kvstore keyspace alter {first.name} -n {REPLICAS_DEFAULT}",
    )


def _more_partitions(keyspaces: list[Keyspace], nodes: int) -> Advice:
    first, *others = keyspaces
    partitions = format_count(len(first.partitions), "partition")
    usable = len(first.partitions) * first.settings.replicas
    wanted = max(PARTITIONS_DEFAULT, 1 << (nodes - 1).bit_length())
    return Advice(
        f"keyspace {first.name} has {partitions}, and can use only {usable} of {nodes} nodes{_likewise(others)}",
        f"Create a keyspace NEW with the same settings and --partitions {wanted}, stop the writers, and copy the keys:",
        f"kvstore -k {first.name} export | kvstore -k NEW import -",
    )


def _likewise(others: list[Keyspace]) -> str:
    return f" (likewise {format_names((each.name for each in others), NAMES_MAX)})" if others else ""
