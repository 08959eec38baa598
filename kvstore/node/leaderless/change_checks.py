"""Keeps a change of a partition's replicas from losing acknowledged writes. The metadata group calls these checks.

A replica change has several steps, each of which the replicas confirm. The data of a node that was declared dead is
lost. In leaderless mode a write is on W replicas and a read asks R, so reads find all writes only while R + W exceeds
the number of replicas.

The `check_` functions refuse a change before it begins. The others judge one in progress, when nodes die during it.
"""

from collections.abc import Collection, Iterable

from kvstore.core.errors import InvalidRequest
from kvstore.core.ids import NodeId
from kvstore.core.text_format import format_names
from kvstore.node.leaderless.replica_changes import KNOWS_OF_DEAD
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.nodes import NodeInfo
from kvstore.partitioning.replica_change import Kind, Progress, ReplicaChange, ReplicaSet
from kvstore.replication.leaderless.configuration import ReplicaChangeStep, quorum_of


def check_quorums_overlap(settings: Settings, before: int, after: int) -> None:
    """Raise InvalidRequest if reads find every acknowledged write among `before` replicas, but not among `after`."""
    r = quorum_of(settings.read_quorum, after)
    w = quorum_of(settings.write_quorum, after)
    overlapped = quorum_of(settings.read_quorum, before) + quorum_of(settings.write_quorum, before) > before
    if overlapped and r + w <= after:
        raise InvalidRequest(
            f"{settings.name} has read quorum {r} and write quorum {w}: with {after} replicas, reads could miss "
            f"acknowledged writes; nothing was changed. Choose at most {r + w - 1} replicas, or first make both "
            f"quorums a majority with `keyspace alter {settings.name} --read-quorum 0 --write-quorum 0`"
        )


def must_cancel(change: ReplicaChange, nodes: Iterable[NodeInfo]) -> bool:
    """Return whether a causal partition's move would delete old replicas whose records reached only dead nodes.

    If all new replicas are dead, no read queries them, and so the change can be cancelled at any step.
    """
    if change.kind == Kind.RAFT or change.is_cancelled:
        return False
    dead = {node.id for node in nodes if not node.is_member}
    return dead.issuperset(change.after) or (change.present_step.can_cancel and not dead.isdisjoint(change.arriving))


def check_direct_move(settings: Settings, replicas: ReplicaSet, after: int) -> None:
    """Check a change to `after` replicas that is no part of a plan. Raises InvalidRequest."""
    if after > max(settings.replicas, len(replicas.replicas)):
        raise InvalidRequest(
            f"clients compute quorums from the {settings.replicas} replicas of {settings.name}: for more, use "
            f"`keyspace alter {settings.name} -n {after}`; nothing was changed"
        )
    if len(replicas.dead) >= quorum_of(settings.write_quorum, len(replicas.replicas)):
        names = format_names(sorted(replicas.dead))
        raise InvalidRequest(
            f"acknowledged writes of {settings.name} may be only on dead replicas ({names}): "
            f"to accept their loss, use `cluster replace {min(replicas.dead)} NEW` and `cluster commit --force`; "
            "nothing was changed"
        )


def is_outdated(change: ReplicaChange, progress: Progress, members: Collection[NodeId]) -> bool:
    """Return whether a replica confirmed the last step without the comparisons that a dead replica requires."""
    is_retiring = change.kind == Kind.LEADERLESS and change.step == ReplicaChangeStep.RETIRING
    return is_retiring and progress.value != KNOWS_OF_DEAD and any(node not in members for node in change.after)
